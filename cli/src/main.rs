//! The `qute` binary; all of it is in the library.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    qute_env::build::set_commit(qute_commit::commit!());
    qute_cli::main(std::env::args_os())
}
