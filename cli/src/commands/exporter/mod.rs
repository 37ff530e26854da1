//! `qute exporter`: the lag of all consumer groups and the jobs of queues, for Prometheus.
//!
//! Lag needs the commits of a coordinator and the ends of many leaders, so no broker has it. Rounds run at their own interval,
//! and a scrape gets the last one at once, however the cluster fares.

mod queues;
pub(super) mod round;
pub(super) mod server;

use std::time::Duration;

use qute_client::Client;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use crate::args::{Exporter, Global};
use crate::connection::{config, failure};
use crate::exit::{CommandError, Exit};
use crate::interrupt::Interrupt;
use crate::output::say;

/// Runs until a signal comes.
///
/// # Errors
/// The address is in use, or the first round is refused for the caller's credentials. An outage is none.
pub async fn run(
    args: &Exporter,
    global: &Global,
    interrupt: &Interrupt,
) -> Result<Exit, CommandError> {
    let client = Client::lazy(config(global)?).map_err(|error| failure(&error))?;
    let listener = server::listen(&args.listen).await?;
    let (publish, published) = watch::channel(bytes::Bytes::from(round::before_the_first()));
    tokio::select! {
        () = interrupt.wait() => Ok(Exit::Done),
        never = server::serve(listener, published) => match never {},
        error = measure(&client, args.interval, &publish) => Err(error),
    }
}

async fn measure(
    client: &Client,
    interval: Duration,
    publish: &watch::Sender<bytes::Bytes>,
) -> CommandError {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut is_first, mut said, mut groups) = (true, None, Vec::new());
    loop {
        ticks.tick().await;
        let (text, error) = round::measure(client, &mut groups).await;
        publish.send_replace(text.into());
        match &error {
            Some(error) if is_first && error.code() == "denied" => {
                return failure(error)
                    .hint("the exporter needs `describe` for 'topic:*' and 'group:*'");
            }
            Some(error) if is_first && matches!(error.code(), "unauthenticated" | "tls") => {
                return failure(error);
            }
            Some(error) if said != Some(error.code()) => {
                say(format_args!("warning: some lag is unknown: {error}"))
            }
            None if said.is_some() => say("all lag is known again"),
            _ => {}
        }
        (is_first, said) = (false, error.map(|it| it.code()));
    }
}
