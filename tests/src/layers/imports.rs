//! Which modules of a crate use which, read from the text of its sources.

use std::collections::{BTreeMap, BTreeSet};

/// The segments of a path below the root of the crate.
pub(super) type Module = Vec<String>;

pub(super) struct Imports {
    /// For each module, its paths into the crate, from the root on.
    paths: BTreeMap<Module, Vec<Module>>,
}

impl Imports {
    /// `files` are pairs of a path below `src` and its text.
    pub(super) fn read(files: &[(String, String)]) -> Self {
        let modules: BTreeSet<_> = files.iter().map(|(file, _)| module_of(file)).collect();
        let paths = files.iter().map(|(file, source)| {
            let module = module_of(file);
            let paths = paths_in(source).into_iter();
            let paths = paths
                .filter_map(|path| absolute(&module, &path, &modules))
                .collect();
            (module, paths)
        });
        Self {
            paths: paths.collect(),
        }
    }

    pub(super) fn modules(&self) -> impl Iterator<Item = &Module> {
        self.paths.keys()
    }

    /// Pairs of a module and one whose items it uses, also through re-exports.
    pub(super) fn uses(&self) -> BTreeSet<(&Module, Module)> {
        let pairs = self.paths.iter();
        pairs
            .flat_map(|(user, paths)| paths.iter().map(move |path| (user, self.owner(path, 0))))
            .collect()
    }

    fn owner(&self, path: &[String], depth: usize) -> Module {
        let length = (0..=path.len()).rfind(|length| self.paths.contains_key(&path[..*length]));
        let (module, item) = path.split_at(length.unwrap());
        let mut imports = self.paths[module].iter().filter(|import| *import != path);
        match imports.find(|import| !item.is_empty() && import.last() == item.first()) {
            Some(import) if depth < 8 => self.owner(&[import, &item[1..]].concat(), depth + 1),
            _ => module.to_vec(),
        }
    }
}

fn module_of(file: &str) -> Module {
    let parts = file.trim_end_matches(".rs").split('/');
    parts
        .filter(|part| !["mod", "lib"].contains(part))
        .map(str::to_owned)
        .collect()
}

/// `None` for a path that does not begin at the crate, a parent or a child of `module`.
fn absolute(module: &[String], path: &[String], modules: &BTreeSet<Module>) -> Option<Module> {
    let supers = path.iter().take_while(|part| *part == "super").count();
    match path {
        [] | [_] => None,
        [first, rest @ ..] if first == "crate" => Some(rest.to_vec()),
        [first, rest @ ..] if first == "self" => Some([module, rest].concat()),
        _ if supers > 0 => Some(
            [
                &module[..module.len().checked_sub(supers)?],
                &path[supers..],
            ]
            .concat(),
        ),
        _ => modules
            .contains(&[module, &path[..1]].concat())
            .then(|| [module, path].concat()),
    }
}

/// All paths outside of comments and the module of tests, with lists in braces written out.
fn paths_in(source: &str) -> Vec<Vec<String>> {
    let shipped = source.split("mod tests {").next().unwrap();
    let lines: Vec<_> = shipped
        .lines()
        .filter_map(|line| line.split("//").next())
        .collect();
    // A visibility names a module without using it.
    let code = lines.join("\n").replace("pub(in ", "pub(in::");
    let (mut rest, mut paths) = (code.as_str(), Vec::new());
    while let Some(start) = rest.find(is_in_name) {
        rest = read_tree(&rest[start..], Vec::new(), &mut paths);
    }
    paths
}

/// Reads `a::b::{c, d::e}`, and returns the text behind it.
fn read_tree<'a>(text: &'a str, mut path: Vec<String>, paths: &mut Vec<Vec<String>>) -> &'a str {
    if let Some(mut rest) = text.strip_prefix('{') {
        loop {
            rest = read_tree(rest.trim_start(), path.clone(), paths);
            let Some(end) = rest.find([',', '}']) else {
                return "";
            };
            let (separator, behind) = rest[end..].split_at(1);
            if separator == "}" {
                return behind;
            }
            rest = behind;
        }
    }
    let (name, rest) = text.split_at(text.find(|c| !is_in_name(c)).unwrap_or(text.len()));
    if name.is_empty() && rest.starts_with('}') {
        return rest;
    }
    path.push(name.to_owned());
    if let Some(rest) = rest.strip_prefix("::") {
        return read_tree(rest, path, paths);
    }
    paths.push(path);
    rest
}

fn is_in_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}
