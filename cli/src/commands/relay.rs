//! `qute relay`: the relay of `qute-postgres` as a program. Nothing here prints the database's URL.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use qute_postgres::outbox;
use sqlx::postgres::{PgConnectOptions, PgPool};
use sqlx::{ConnectOptions as _, Connection as _};
use tokio::time::timeout;

use crate::args::{Global, Relay};
use crate::connection::connect;
use crate::exit::{CommandError, Exit};
use crate::interrupt::Listen;
use crate::output::{print_text, say};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until a signal comes. Only at the start is an outage an error.
pub(crate) async fn run(
    args: Relay,
    global: &Global,
    listen: impl Listen,
) -> Result<Exit, CommandError> {
    let Some(url) = args.database.filter(|_| !args.print_schema) else {
        return print_text(outbox::SCHEMA);
    };
    let options = parse(&url.0)?;
    check(&options).await?;
    let client = connect(global).await?;
    let interrupt = listen()?;
    let relay = outbox::relay(
        &client,
        PgPool::connect_lazy_with(options),
        interrupt.wait(),
    );
    (relay.await).map_err(|error| CommandError::error(error.to_string()))?;
    Ok(Exit::Done)
}

fn parse(url: &str) -> Result<PgConnectOptions, CommandError> {
    // sqlx logs the values of unknown parameters, and malformed lines of the password file.
    let has_warned = Arc::new(AtomicBool::new(false));
    let warns = Arc::clone(&has_warned);
    let silent = tracing_subscriber::fmt().with_writer(move || {
        warns.store(true, Ordering::Relaxed);
        std::io::sink()
    });
    let parsed = tracing::subscriber::with_default(silent.finish(), || url.parse().ok());
    let rest = (url.strip_prefix("postgres://")).or_else(|| url.strip_prefix("postgresql://"));
    // A password with one of these characters would be taken for the port or the name, which errors print.
    let is_cut = |it: &str| {
        it.split_once(['/', '?', '#'])
            .is_some_and(|(_, tail)| tail.contains('@'))
    };
    let options: Option<PgConnectOptions> = parsed.filter(|_| rest.is_some_and(|it| !is_cut(it)));
    let options = options.ok_or_else(|| {
        CommandError::usage("the database's URL is not valid").hint(
            "write postgres://USER:PASSWORD@HOST:PORT/NAME?sslmode=verify-full, with % escapes for special characters",
        )
    })?;
    if has_warned.load(Ordering::Relaxed) {
        say("warning: an unknown parameter of the URL, or a part of the password file, is ignored");
    }
    let name = options
        .get_application_name()
        .unwrap_or("qute relay")
        .to_owned();
    Ok(options.application_name(&name).disable_statement_logging())
}

/// A pool would keep trying, and then report only that it has timed out.
async fn check(options: &PgConnectOptions) -> Result<(), CommandError> {
    let server = format!("{}:{}", options.get_host(), options.get_port());
    match timeout(CONNECT_TIMEOUT, options.connect()).await {
        Ok(Ok(connection)) => {
            _ = connection.close().await;
            Ok(())
        }
        Ok(Err(error)) => Err(CommandError::error(format!(
            "cannot connect to {server}: {}",
            qute_postgres::Error::from(error)
        ))),
        Err(_) => Err(CommandError::timeout(format!(
            "PostgreSQL at {server} has not answered within {CONNECT_TIMEOUT:?}"
        ))),
    }
}
