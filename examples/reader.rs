//! Prints what a topic has got within the last hour, and ends. Without `until`, it would wait for new records.
//!
//! ```sh
//! cargo run --example producer
//! cargo run --example reader
//! ```

use std::time::{Duration, SystemTime};

use qute_client::{Client, Position, Topic};

const GREETINGS: Topic<String> = Topic::text("greetings");

#[tokio::main]
async fn main() -> qute_client::Result<()> {
    let client = Client::from_env().await?;
    let hour_ago = SystemTime::now() - Duration::from_secs(3600);
    let reader = client.reader(GREETINGS).start(Position::Time(hour_ago));
    let mut greetings = reader.until(Position::End).open().await?;
    while let Some(greeting) = greetings.next().await {
        match greeting {
            Ok(greeting) => println!("{} = {}", greeting.key_str()?, *greeting),
            // The value is no text. The reader continues after it.
            Err(error) if error.record().is_some() => eprintln!("{error}"),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
