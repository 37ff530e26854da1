//! Manual pages and completion scripts, made from the flags.

use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;

use clap::Command;
use clap_complete::Shell;

/// Prints the program's page, or writes those of all its commands into `dir`.
pub(crate) fn man(command: Command, dir: Option<&Path>) -> ExitCode {
    let Some(dir) = dir else {
        let page = clap_mangen::Man::new(command);
        return exit_code("standard output", page.render(&mut io::stdout()));
    };
    let written =
        std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(command, dir));
    exit_code(dir.display(), written)
}

pub(crate) fn completion(mut command: Command, shell: Shell) -> ExitCode {
    // `generate` panics if it cannot write.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "qute-broker", &mut script);
    exit_code("standard output", io::stdout().write_all(&script))
}

fn exit_code(place: impl std::fmt::Display, written: io::Result<()>) -> ExitCode {
    match written {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            eprintln!("qute-broker: cannot write to {place}: {error}");
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}
