//! Keys the flights anew by their carrier. Each one is stored exactly once, however often this program is killed.
//!
//! ```sh
//! qute topic create flights
//! qute topic create flights-by-carrier
//! xz -dc tests/data/flights.tsv.xz | qute produce flights -K '\t'
//! cargo run --example transform
//! ```

use std::time::Duration;

use qute_client::{
    Client, ConsumedRecord, Failure, HandlerError, Record, RunPolicy, shutdown_signal,
};

async fn by_carrier(flight: ConsumedRecord) -> Result<Option<Record>, HandlerError> {
    let carrier = flight.value_str()?.split(',').nth(9);
    let carrier = carrier.ok_or_else(|| Failure::never_retry("a flight without a carrier"))?;
    Ok(Some(
        flight.copy_to("flights-by-carrier").key(carrier.to_owned()),
    ))
}

#[tokio::main]
async fn main() -> qute_client::Result<()> {
    let client = Client::from_env().await?;
    let flights = client.consumer("flights").group("by-carrier");
    // The partitions of a member that is killed wait for so long.
    let flights = flights
        .session_timeout(Duration::from_secs(3))
        .open()
        .await?;
    let report = flights
        .transform(RunPolicy::default(), by_carrier, shutdown_signal())
        .await?;
    println!("{report:?}");
    Ok(())
}
