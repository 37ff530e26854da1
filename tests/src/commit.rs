//! Builds a small program with `qute_commit::commit!` in scratch repositories: it names the right commit or none.

use std::path::Path;

use crate::command::Qute;
use crate::layers::root;

const SCRIPT: &str = r#"
unset BUILD_QUTE_COMMIT $(git rev-parse --local-env-vars)
export GIT_CONFIG_GLOBAL="$PWD/gitconfig" GIT_CONFIG_NOSYSTEM=1 CARGO_TARGET_DIR=target CARGO_INCREMENTAL=0
printf '[user]\nname = test\nemail = test@example.org\n' >gitconfig
rustc --edition 2024 --crate-type proc-macro --extern proc_macro "$SOURCE" -o libmacro.so
export RUSTFLAGS="--extern qute_commit=$PWD/libmacro.so"
names() { named=$(cargo run --verbose --offline --color never 2>log) || { cat log >&2; exit 1; }; test "$named" = "$1"; }
compiled() { test "$(grep -o 'crate-type [a-z]*' log)" = "$1"; }
commit() { git commit -q --allow-empty -m "$@"; }
tip() { git rev-parse HEAD | cut -c -10; }

mkdir -p outer/qute/cli/src; cd outer/qute/cli
printf '[package]\nname = "program"\nedition = "2024"\n[workspace]\n' >Cargo.toml
echo 'fn main() { print!("{}", qute_commit::commit!()) }' >src/main.rs
touch src/lib.rs

: An archive, and a packaged crate, in a foreign repository.
git init -q ../..; git add .; commit foreign; names ''
(export BUILD_QUTE_COMMIT=abcdef0; names abcdef0)
BUILD_QUTE_COMMIT=main cargo check --offline 2>&1 | grep 'hexadecimal digits'
echo '{"git": {"sha1": "0123456789abcdef"}, "path_in_vcs": "cli"}' >.cargo_vcs_info.json
names 0123456789; rm .cargo_vcs_info.json

: A checkout, and its worktree, whose branch is in the common directory.
git init -q ..; git add Cargo.toml src; commit first; names "$(tip)"
git worktree add -q ../../tree; cd ../../tree/cli; names "$(tip)"
commit amended --amend; names "$(tip)"; compiled 'crate-type bin'
names "$(tip)"; compiled ''
git pack-refs --all; names "$(tip)"
commit packed; names "$(tip)"
git checkout -q HEAD~; names "$(tip)"
echo >>src/lib.rs; names "$(tip)-dirty"
git checkout -q tree; git pack-refs --all; rm -r ../../qute/.git/logs; names ''
"#;

#[test]
fn commit_is_never_stale_or_foreign_and_rebuilds_only_the_program() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let source = root().join("cli/commit/src/lib.rs");
    let shell = Qute::new(Path::new("env")).args([Path::new("-C"), dir.path()]);
    let shell = shell.args(["timeout", "55", "sh", "-exc", SCRIPT]);
    shell.env("SOURCE", &source.to_string_lossy()).run()?.ok()?;
    Ok(())
}
