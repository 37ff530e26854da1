//! Keeps the layers of the broker and of the client: each module may use only those of lower layers.
//!
//! Reads the sources as text: `crate::name` and `crate::{a, b}` outside comments and tests. Facts travel up
//! by channels and traits that the lower layer defines, so the text shows every dependency.

use std::path::{Path, PathBuf};

/// The lowest layer first. Modules of one layer do not know each other.
const BROKER: &[&[&str]] = &[
    &["clock", "net", "wait"],
    &["directory", "replicas"],
    &["gossip", "records"],
    &["cluster"],
    &["consumer_groups", "retention"],
    &["api", "http"],
    &["config"],
    &["broker"],
    &["fuzz"],
    &["lib"],
];

const CLIENT: &[&[&str]] = &[
    &["env"],
    &["retry", "trace"],
    &["record"],
    &["dead_letter", "error"],
    &["interceptor", "stats"],
    &["config", "partitions", "trace_context"],
    &["net"],
    &["routing"],
    &["client"],
    &["admin"],
    &["fetch", "member", "producer"],
    &["consumer"],
    &["group"],
    &["testing"],
    &["fuzz"],
    &["lib"],
];

/// Delete an entry when its file keeps the layers or goes.
const KNOWN_FAULTS: &[&str] = &[];

/// The first path segments after each `crate::` of a source text.
fn crate_uses(source: &str) -> Vec<String> {
    let code: String = source
        .lines()
        .map(|line| line.split("//").next().unwrap_or(line))
        .collect::<Vec<_>>()
        .join("\n");
    let mut uses = Vec::new();
    for (at, found) in code.match_indices("crate::") {
        let before = code[..at].chars().next_back();
        if before.is_some_and(|c| c.is_alphanumeric() || c == '_') {
            continue;
        }
        let rest = &code[at + found.len()..];
        match rest.strip_prefix('{') {
            Some(list) => uses.extend(top_names(list)),
            None => uses.push(identifier(rest)),
        }
    }
    uses
}

/// The first segments of the items of a brace list that has been opened.
fn top_names(list: &str) -> Vec<String> {
    let (mut depth, mut names, mut item) = (0_usize, Vec::new(), String::new());
    for c in list.chars() {
        match c {
            '}' if depth == 0 => break,
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => names.push(identifier(std::mem::take(&mut item).trim())),
            _ => {}
        }
        if !(c == ',' && depth == 0) {
            item.push(c);
        }
    }
    names.push(identifier(item.trim()));
    names.retain(|name| !name.is_empty());
    names
}

fn identifier(text: &str) -> String {
    text.chars()
        .take_while(|c| c.is_alphanumeric() || *c == '_')
        .collect()
}

pub(crate) fn rust_files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(rust_files(&path));
        } else if path.extension().is_some_and(|ext| ext == "rs") {
            files.push(path);
        }
    }
    files
}

pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// Tests and models are compiled for tests alone, and may use every layer.
fn is_test(file: &Path) -> bool {
    let stem = file.file_stem().unwrap_or_default().to_string_lossy();
    stem.ends_with("model") || file.with_extension("").iter().any(|part| part == "tests")
}

/// What each file of a package uses beside lower layers.
fn faults(package: &str, layers: &[&[&str]]) -> Vec<String> {
    let rank = |module: &str| layers.iter().position(|layer| layer.contains(&module));
    let src = root().join(package).join("src");
    let mut faults = Vec::new();
    for file in rust_files(&src) {
        let relative = file.strip_prefix(&src).unwrap();
        if is_test(relative) {
            continue;
        }
        let first = relative.iter().next().unwrap().to_string_lossy();
        let module = first.trim_end_matches(".rs");
        let Some(own) = rank(module) else {
            faults.push(format!("{} belongs to no layer", relative.display()));
            continue;
        };
        let source = std::fs::read_to_string(&file).unwrap();
        let shipped = source.split("#[cfg(test)]\nmod tests {").next();
        for used in crate_uses(shipped.unwrap_or_default()) {
            let allowed = used == module || rank(&used).is_some_and(|rank| rank < own);
            if !allowed {
                faults.push(format!("{} uses crate::{used}", relative.display()));
            }
        }
    }
    faults.sort();
    faults
}

#[test]
fn module_uses_only_layers_below() {
    let faults = [faults("broker", BROKER), faults("client", CLIENT)].concat();
    assert_eq!(faults, KNOWN_FAULTS);
}

#[test]
fn layer_scan_finds_uses_in_every_form() {
    let source =
        "use crate::{storage::{Log, Store}, raft};\n// crate::api\nfn f(x: crate::http::X) {}";
    assert_eq!(crate_uses(source), ["storage", "raft", "http"]);
}

#[test]
fn client_and_proto_never_depend_on_the_broker() {
    for package in ["client", "proto"] {
        let manifest = std::fs::read_to_string(root().join(package).join("Cargo.toml")).unwrap();
        assert!(
            !manifest.contains("qute-broker"),
            "{package} depends on the broker"
        );
    }
}
