//! Finds the commit that `qute` and `qute-broker` are built from. It is an internal crate of Qute.
//!
//! It is a macro because a build script that runs again rebuilds the library and the tests of its package. The expansion includes
//! the files that a new commit changes, so cargo rebuilds only the calling program.

#![cfg_attr(not(qute_internal_docs), doc(hidden))]

use std::path::{Path, PathBuf};
use std::process::Command;

use proc_macro::TokenStream;

/// It does not begin with `QUTE_`, because a broker refuses such a variable as an unknown setting.
const VARIABLE: &str = "BUILD_QUTE_COMMIT";
/// Where Qute's repository has the packages of the programs. An enclosing repository has them deeper, or not at all.
const PACKAGES: [&str; 3] = ["cli", "broker/daemon", "tests"];

/// The abbreviated commit as a `&str`, which is empty if it is unknown. `-dirty` follows if tracked files differ from it.
#[proc_macro]
pub fn commit(_: TokenStream) -> TokenStream {
    let code = match find() {
        Ok((commit, inputs)) => {
            let include = |file| format!("const _: &[u8] = include_bytes!({file:?});");
            let inputs: String = inputs.iter().map(include).collect();
            format!("{{ const _: Option<&str> = option_env!({VARIABLE:?}); {inputs} {commit:?} }}")
        }
        Err(error) => format!("compile_error!({error:?})"),
    };
    code.parse().unwrap_or_default()
}

/// A commit, and the files of which at least one changes or goes when it is no longer the right one.
type Stamp = (String, Vec<PathBuf>);

fn find() -> Result<Stamp, String> {
    let given = std::env::var(VARIABLE).unwrap_or_default();
    if !given.is_empty() {
        let stamp = abbreviated(&given, false).map(|commit| (commit, Vec::new()));
        return stamp.ok_or(format!(
            "{VARIABLE} must have 7 or more hexadecimal digits, not `{given}`"
        ));
    }
    let package = std::env::var("CARGO_MANIFEST_DIR").ok().map(PathBuf::from);
    let stamp = package.and_then(|it| of_crate(&it).or_else(|| of_checkout(&it)));
    Ok(stamp.unwrap_or_default())
}

fn abbreviated(hash: &str, is_dirty: bool) -> Option<String> {
    let is_hash = hash.len() >= 7 && hash.bytes().all(|it| it.is_ascii_hexdigit());
    is_hash.then(|| format!("{hash:.10}{}", if is_dirty { "-dirty" } else { "" }))
}

/// Reads what `cargo package` has noted.
fn of_crate(package: &Path) -> Option<Stamp> {
    let file = package.join(".cargo_vcs_info.json");
    let json = std::fs::read_to_string(&file).ok()?;
    let field = |name| json.split('"').skip_while(|it| *it != name).nth(2);
    field("path_in_vcs").filter(|it| PACKAGES.contains(it))?;
    let commit = abbreviated(field("sha1")?, json.contains("\"dirty\": true"))?;
    Some((commit, vec![file]))
}

fn of_checkout(package: &Path) -> Option<Stamp> {
    let git = |words: &str| git(package, words);
    let manifest = git("ls-files --full-name Cargo.toml")?;
    manifest
        .strip_suffix("/Cargo.toml")
        .filter(|it| PACKAGES.contains(it))?;

    let own = package.join(git("rev-parse --git-dir")?);
    let common = package.join(git("rev-parse --git-common-dir")?);
    let mut inputs = vec![own.join("HEAD")];
    let tables = "reftable/tables.list";
    if common.join(tables).is_file() {
        inputs.extend([own.join(tables), common.join(tables)]);
    } else if let Some(branch) = git("symbolic-ref HEAD") {
        // A packed branch has no file. If it has no reflog either, cargo would miss the next commit, so none is named.
        let files = [common.join(&branch), common.join("logs").join(&branch)];
        inputs.push(files.into_iter().find(|it| it.is_file())?);
    }
    let is_dirty = !git("--no-optional-locks status --porcelain --untracked-files=no")?.is_empty();
    Some((abbreviated(&git("rev-parse HEAD")?, is_dirty)?, inputs))
}

fn git(package: &Path, words: &str) -> Option<String> {
    let mut git = Command::new("git");
    // In a hook, these point to the hook's repository.
    for name in ["DIR", "COMMON_DIR", "WORK_TREE", "INDEX_FILE"] {
        git.env_remove(format!("GIT_{name}"));
    }
    let output = git
        .current_dir(package)
        .args(words.split(' '))
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim_end().to_owned())
}
