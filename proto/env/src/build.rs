//! Which build is running. The program sets the commit at its start, so that no library is compiled with it.

use std::sync::OnceLock;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit, and the version with it.
static BUILD: OnceLock<(&str, String)> = OnceLock::new();

/// Sets the commit of this process, once. An empty one is unknown.
pub fn set_commit(commit: &'static str) {
    if !commit.is_empty() {
        BUILD.get_or_init(|| (commit, format!("{VERSION} ({commit})")));
    }
}

/// The commit; empty if it is unknown.
pub fn commit() -> &'static str {
    BUILD.get().map_or("", |(commit, _)| commit)
}

/// What `--version` prints after the program's name.
pub fn long_version() -> &'static str {
    BUILD.get().map_or(VERSION, |(_, version)| version)
}
