//! Keys the flights anew by their carrier. Each one is stored exactly once, however often this program is killed.
//!
//! ```sh
//! qute topic create flights
//! qute topic create flights-by-carrier
//! xz -dc tests/data/flights.tsv.xz | qute produce flights -K '\t'
//! cargo run --example transform
//! ```

use std::time::Duration;

use qute_client::{Client, Failure, Message, Record, Topic, shutdown_signal};

/// Each value is a line of CSV.
const FLIGHTS: Topic<String> = Topic::text("flights");
const BY_CARRIER: Topic<String> = Topic::text("flights-by-carrier");

async fn by_carrier(flight: Message<String>) -> anyhow::Result<Option<Record>> {
    let carrier = flight.split(',').nth(9);
    let carrier = carrier.ok_or_else(|| Failure::never_retry("a flight without a carrier"))?;
    Ok(Some(BY_CARRIER.record(&flight)?.key(carrier)))
}

#[tokio::main]
async fn main() -> qute_client::Result<()> {
    let client = Client::from_env().await?;
    let report = client
        .group(FLIGHTS, "by-carrier")
        // The partitions of a member that is killed wait for so long.
        .session_timeout(Duration::from_secs(3))
        .transform(by_carrier, shutdown_signal())
        .await?;
    println!("{report:?}");
    Ok(())
}
