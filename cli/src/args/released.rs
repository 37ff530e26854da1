//! [`Cli`] and [`Command`], which are released and exhaustive. They take their definition from the [tree], read the part of it that
//! they can hold, and convert into it. A new command or flag changes nothing here.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{ArgMatches, Args, CommandFactory, Error, FromArgMatches, Id, Parser, Subcommand};
use clap_complete::Shell;

use super::dry_run::DryRun;
use super::tree::{self, CommandLine};
use super::{
    AclCommand, BenchCommand, CertCommand, ClusterCommand, Console, Consume, ContextCommand, Dev,
    Exporter, Global, GroupCommand, Man, Mirror, PartitionCommand, PartitionOf, Produce,
    QuotaCommand, Redrive, Top, TopicCommand, UserCommand, Work,
};

/// A command line.
#[derive(Debug)]
pub struct Cli {
    /// Flags of every command.
    pub global: Global,
    /// What to do.
    pub command: Command,
}

impl Cli {
    /// Reads the command line, the program's name first.
    ///
    /// # Errors
    /// It is wrong, or asks for help or the version.
    pub fn read<T>(args: impl IntoIterator<Item = T>) -> Result<Self, clap::Error>
    where
        T: Into<OsString> + Clone,
    {
        Self::try_parse_from(args)
    }
}

impl Parser for Cli {}

impl CommandFactory for Cli {
    fn command() -> clap::Command {
        CommandLine::command()
    }

    fn command_for_update() -> clap::Command {
        CommandLine::command_for_update()
    }
}

impl Args for Cli {
    fn group_id() -> Option<Id> {
        CommandLine::group_id()
    }

    fn augment_args(command: clap::Command) -> clap::Command {
        CommandLine::augment_args(command)
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        CommandLine::augment_args_for_update(command)
    }
}

impl FromArgMatches for Cli {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let cli = Self {
            global: Global::from_arg_matches(matches)?,
            command: Command::from_arg_matches(matches)?,
        };
        check_dry_run(&cli.command, matches)?;
        Ok(cli)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        self.global.update_from_arg_matches(matches)?;
        self.command.update_from_arg_matches(matches)?;
        check_dry_run(&self.command, matches)
    }
}

/// Refuses a `--dry-run` that the command has no field for: whoever runs that command would make the change.
fn check_dry_run(command: &Command, matches: &ArgMatches) -> Result<(), Error> {
    let has_field = matches!(
        command,
        Command::Topic(TopicCommand::Trim { .. }) | Command::Cluster(ClusterCommand::Restore(_))
    );
    if DryRun::from_arg_matches(matches)?.0 && !has_field {
        let message = "`Cli` cannot hold --dry-run for this command";
        return Err(Error::raw(ErrorKind::UnknownArgument, message));
    }
    Ok(())
}

impl From<Cli> for CommandLine {
    fn from(cli: Cli) -> Self {
        Self {
            global: cli.global,
            dry_run: DryRun::default(),
            command: cli.command.into(),
        }
    }
}

/// The commands.
#[derive(Debug)]
pub enum Command {
    /// `qute dev`
    Dev(Dev),
    /// `qute topic`
    Topic(TopicCommand),
    /// `qute partition`
    Partition(PartitionCommand),
    /// `qute produce`
    Produce(Produce),
    /// `qute consume`
    Consume(Consume),
    /// `qute work`
    Work(Work),
    /// `qute redrive`
    Redrive(Redrive),
    /// `qute mirror`
    Mirror(Mirror),
    /// `qute cluster`
    Cluster(ClusterCommand),
    /// `qute group`
    Group(GroupCommand),
    /// `qute top`
    Top(Top),
    /// `qute console`
    Console(Console),
    /// `qute exporter`
    Exporter(Exporter),
    /// `qute bench`
    Bench(BenchCommand),
    /// `qute context`
    Context(ContextCommand),
    /// `qute user`
    User(UserCommand),
    /// `qute acl`
    Acl(AclCommand),
    /// `qute quota`
    Quota(QuotaCommand),
    /// `qute cert`
    Cert(CertCommand),
    /// `qute partition-of`
    PartitionOf(PartitionOf),
    /// `qute doctor`
    Doctor,
    /// `qute completion`
    Completion {
        /// The shell
        shell: Shell,
    },
    /// `qute man`
    Man(Man),
}

impl From<Command> for tree::Command {
    fn from(command: Command) -> Self {
        match command {
            Command::Dev(args) => Self::Dev(args.into()),
            Command::Topic(command) => Self::Topic(tree::Topic::Released(command.into())),
            Command::Partition(command) => Self::Partition(tree::Partition::Released(command)),
            Command::Produce(args) => Self::Produce(args.into()),
            Command::Consume(args) => Self::Consume(args.into()),
            Command::Work(args) => Self::Work(args.into()),
            Command::Redrive(args) => Self::Redrive(args.into()),
            Command::Mirror(args) => Self::Mirror(args.into()),
            Command::Cluster(command) => Self::Cluster(command.into()),
            Command::Group(command) => Self::Group(command.into()),
            Command::Top(args) => Self::Top(args),
            Command::Console(args) => Self::Console(args),
            Command::Exporter(args) => Self::Exporter(args),
            Command::Bench(command) => Self::Bench(command),
            Command::Context(command) => Self::Context(command),
            Command::User(command) => Self::User(command),
            Command::Acl(command) => Self::Acl(tree::Acl::Released(command)),
            Command::Quota(command) => Self::Quota(command),
            Command::Cert(command) => Self::Cert(command),
            Command::PartitionOf(args) => Self::PartitionOf(args.into()),
            Command::Man(args) => Self::Man(args),
            Command::Doctor => Self::Doctor,
            Command::Completion { shell } => Self::Completion { shell },
        }
    }
}

impl Subcommand for Command {
    fn augment_subcommands(parent: clap::Command) -> clap::Command {
        add_released(parent, tree::Command::augment_subcommands)
    }

    fn augment_subcommands_for_update(parent: clap::Command) -> clap::Command {
        add_released(parent, tree::Command::augment_subcommands_for_update)
    }

    fn has_subcommand(name: &str) -> bool {
        NAMES.contains(&name)
    }
}

/// The tree's other commands are left out, because `parent` may have its own ones with their names.
fn add_released(
    parent: clap::Command,
    add_all: fn(clap::Command) -> clap::Command,
) -> clap::Command {
    let all = add_all(clap::Command::new("").next_display_order(None));
    let released = all
        .get_subcommands()
        .filter(|command| Command::has_subcommand(command.get_name()));
    parent.subcommands(released.cloned())
}

/// Reads [`Command`] as `derive(Subcommand)` would, which cannot be had without a second copy of the help.
macro_rules! read_by_name {
    ($($name:literal => $variant:ident,)*) => {
        const NAMES: &[&str] = &[$($name,)* "doctor", "completion"];

        impl FromArgMatches for Command {
            fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
                match matches.subcommand() {
                    $(Some(($name, own)) => Ok(Self::$variant(FromArgMatches::from_arg_matches(own)?)),)*
                    _ => read_other(matches),
                }
            }

            fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
                match (self, matches.subcommand()) {
                    $((Self::$variant(args), Some(($name, own))) => args.update_from_arg_matches(own)?,)*
                    (Self::Completion { .. }, Some(("completion", own))) if !own.contains_id("shell") => {}
                    (_, None) => {}
                    (command, Some(_)) => *command = Self::from_arg_matches(matches)?,
                }
                Ok(())
            }
        }
    };
}

read_by_name! {
    "dev" => Dev,
    "topic" => Topic,
    "partition" => Partition,
    "produce" => Produce,
    "consume" => Consume,
    "work" => Work,
    "redrive" => Redrive,
    "mirror" => Mirror,
    "cluster" => Cluster,
    "group" => Group,
    "top" => Top,
    "console" => Console,
    "exporter" => Exporter,
    "bench" => Bench,
    "context" => Context,
    "user" => User,
    "acl" => Acl,
    "quota" => Quota,
    "cert" => Cert,
    "partition-of" => PartitionOf,
    "man" => Man,
}

/// Reads the variants whose arguments have no type of their own, and refuses all other commands.
fn read_other(matches: &ArgMatches) -> Result<Command, Error> {
    let unknown = || {
        let name = matches.subcommand_name().unwrap_or_default();
        let message = format!("the subcommand '{name}' wasn't recognized");
        Error::raw(ErrorKind::InvalidSubcommand, message)
    };
    match matches.subcommand_name() {
        Some("doctor") => Ok(Command::Doctor),
        Some("completion") | None => match tree::Command::from_arg_matches(matches)? {
            tree::Command::Completion { shell } => Ok(Command::Completion { shell }),
            _ => Err(unknown()),
        },
        Some(_) => Err(unknown()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_command_converts_into_what_the_tree_reads() {
        for line in [
            "qute -v topic list",
            "qute partition lead t 0 --on b",
            "qute produce t -k x",
            "qute cluster brokers",
            "qute partition-of k -n 3",
            "qute doctor",
            "qute completion zsh",
        ] {
            let converted = CommandLine::from(Cli::read(line.split(' ')).unwrap());
            let read = CommandLine::try_parse_from(line.split(' ')).unwrap();
            assert_eq!(format!("{converted:?}"), format!("{read:?}"));
        }
    }

    #[test]
    fn command_without_a_released_variant_is_refused() {
        for line in ["qute queue pause q", "qute topic compact t"] {
            let error = Cli::read(line.split(' ')).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidSubcommand, "{line}");
        }
    }

    #[test]
    fn another_program_gets_the_released_commands_only() {
        let program = Command::augment_subcommands(clap::Command::new("program"));
        assert_eq!(program.get_subcommands().count(), NAMES.len());
        program.debug_assert();
    }

    #[test]
    fn update_keeps_the_flags_of_the_same_command() {
        let mut cli = Cli::read(["qute", "consume", "a", "-n", "3"]).unwrap();
        cli.try_update_from(["qute", "consume", "b"]).unwrap();
        let Command::Consume(args) = &cli.command else {
            panic!("another command");
        };
        assert_eq!((args.topic.as_str(), args.count), ("b", Some(3)));
        cli.try_update_from(["qute", "doctor"]).unwrap();
        assert!(matches!(cli.command, Command::Doctor));
    }
}
