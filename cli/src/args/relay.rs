//! `qute relay` as `clap` reads it.

use std::convert::Infallible;
use std::fmt;

use clap::Args;

/// Send the rows of a PostgreSQL outbox to their topics
#[derive(Debug, Args)]
#[command(
    after_help = "Run any number of relays: one is active. A row that is refused moves to the table qute_outbox_refused.\n\
                  Other users can see arguments, so give a password in DATABASE_URL, PGPASSWORD or ~/.pgpass.\n\
                  Where ACLs apply, it needs `write` for the topics, and `read` for 'group:qute-relay'."
)]
pub(crate) struct Relay {
    /// The database, as postgres://USER@HOST/NAME [env: DATABASE_URL]
    #[arg(
        value_name = "URL",
        env = "DATABASE_URL",
        hide_env = true,
        required_unless_present = "print_schema",
        value_parser = |text: &str| Ok::<_, Infallible>(DatabaseUrl(text.to_owned()))
    )]
    pub database: Option<DatabaseUrl>,
    /// Only print the SQL that creates the tables
    #[arg(long)]
    pub print_schema: bool,
}

/// It can contain a password. `clap` does not check it, because its errors repeat the value.
#[derive(Clone)]
pub(crate) struct DatabaseUrl(pub String);

impl fmt::Debug for DatabaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DatabaseUrl")
    }
}
