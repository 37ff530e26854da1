//! Archives a topic in a directory, and then prints all its records: those that the brokers have deleted come from the archive.
//!
//! ```sh
//! qute topic create orders --config retention_groups=qute-archive
//! cargo run --example archive -- orders /tmp/archive
//! ```

use anyhow::{Context, Result};
use qute_archive::{Archive, Archiver};
use qute_client::{Client, Position, Topic};

const LINES: Topic<String> = Topic::text("lines");

#[tokio::main]
async fn main() -> Result<()> {
    let mut words = std::env::args().skip(1);
    let (topic, url) = words
        .next()
        .zip(words.next())
        .context("usage: archive TOPIC DIRECTORY")?;
    let (client, archive) = (Client::from_env().await?, Archive::open(&url)?);

    let archiver =
        Archiver::new(&client, archive.clone(), [&topic]).on_warning(|it| eprintln!("{it}"));
    archiver.run_to_end().await?;
    eprintln!("archived {} new records", archiver.status().records);

    let reader = client.reader(LINES.named(topic)).archive(archive);
    let mut lines = reader.until(Position::End).open().await?;
    while let Some(line) = lines.next().await {
        println!("{}", *line?);
    }
    Ok(())
}
