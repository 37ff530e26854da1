//! Further flags for released types, which can get no further fields.
//!
//! The flags are the fields of a private type, the options. The released type declares them to `clap`, so that it is complete in any
//! parser: its own flags can refer to them. [`Extended`] reads both types.
//!
//! | released type | its options | its attribute |
//! | --- | --- | --- |
//! | a struct | a struct | `args = flags_of::<Options>()` |
//! | an enum | an enum with a variant for each subcommand that has further flags | `mut_subcommands = add_flags_of::<Options>()` |

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args, Command, Error, FromArgMatches, Subcommand};

/// A released type `R` and its options `O`.
#[derive(Debug)]
pub(crate) struct Extended<R, O>(pub R, pub O);

/// The help lists these flags behind the released ones.
pub(super) fn flags_of<O: Args>() -> Vec<Arg> {
    let command = O::augment_args(Command::new("").next_display_order(100));
    command.get_arguments().cloned().collect()
}

/// Gives a subcommand the flags of the variant of `O` with its name, unless its struct has declared them.
pub(super) fn add_flags_of<O: Subcommand>() -> impl Fn(Command) -> Command {
    let options = O::augment_subcommands(Command::new(""));
    move |mut command| {
        let variant = options.find_subcommand(command.get_name());
        for flag in variant.into_iter().flat_map(Command::get_arguments) {
            if command
                .get_arguments()
                .all(|own| own.get_id() != flag.get_id())
            {
                command = command.arg(flag.clone().display_order(None));
            }
        }
        command
    }
}

impl<R, O: Default> From<R> for Extended<R, O> {
    fn from(released: R) -> Self {
        Self(released, O::default())
    }
}

impl<R: FromArgMatches, O: FromArgMatches + Default> FromArgMatches for Extended<R, O> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        Ok(Self(R::from_arg_matches(matches)?, read_options(matches)?))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        self.1 = read_options(matches)?;
        self.0.update_from_arg_matches(matches)
    }
}

fn read_options<O: FromArgMatches + Default>(matches: &ArgMatches) -> Result<O, Error> {
    match O::from_arg_matches(matches) {
        // This subcommand has no further flags.
        Err(error) if error.kind() == ErrorKind::InvalidSubcommand => Ok(O::default()),
        read => read,
    }
}

impl<R: Args, O: Args + Default> Args for Extended<R, O> {
    fn augment_args(command: Command) -> Command {
        R::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        R::augment_args_for_update(command)
    }
}

impl<R: Subcommand, O: Subcommand + Default> Subcommand for Extended<R, O> {
    fn augment_subcommands(command: Command) -> Command {
        R::augment_subcommands(command)
    }

    fn augment_subcommands_for_update(command: Command) -> Command {
        R::augment_subcommands_for_update(command)
    }

    fn has_subcommand(name: &str) -> bool {
        R::has_subcommand(name)
    }
}
