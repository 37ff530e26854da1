//! The flag `--yes` of the commands that destroy something without a confirmation.
//!
//! No command prompts, and only those whose loss is not evident from their names need `--yes`. People give it to the others out of
//! habit, so these accept it. It has no effect there, and the help leaves it out.

use clap::{Arg, ArgAction, Command};

/// A command with one of these flags has its own confirmation. Beside `--execute`, a `--yes` without effect would let a mere plan
/// pass for the change.
const CONFIRMATIONS: [&str; 3] = ["yes", "execute", "unsafe"];

/// Gives the flag to this command and to those below it. It knows the destroying ones by their `--dry-run`.
pub(super) fn add_flags(command: Command) -> Command {
    let has = |name: &str| {
        command
            .get_arguments()
            .any(|flag| flag.get_long() == Some(name))
    };
    if !has("dry-run") || CONFIRMATIONS.into_iter().any(has) {
        return command.mut_subcommands(add_flags);
    }
    command.arg(
        Arg::new("yes")
            .long("yes")
            .action(ArgAction::SetTrue)
            .hide(true),
    )
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use crate::args::tree::CommandLine;

    fn read(line: &str) -> Option<String> {
        let parsed = CommandLine::try_parse_from(line.split(' '));
        parsed.ok().map(|it| format!("{it:?}"))
    }

    #[test]
    fn command_that_acts_at_once_is_the_same_with_yes() {
        for line in [
            "qute topic delete t",
            "qute topic delete t --dry-run",
            "qute topic trim t --before 1",
            "qute group delete g",
            "qute user remove u",
        ] {
            assert_eq!(read(&format!("{line} --yes")), Some(read(line).unwrap()));
        }
    }

    #[test]
    fn yes_replaces_no_other_confirmation() {
        for line in [
            "qute group reset g --to end",
            "qute partition recreate t 0 --unsafe",
        ] {
            assert!(read(line).is_some(), "{line}");
            assert_eq!(read(&format!("{line} --yes")), None);
        }
    }
}
