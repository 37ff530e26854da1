//! Stores results and offsets in one transaction of a database, and continues there after a restart.
//!
//! Each batch is stored before the next one is read. If a partition's records were stored out of order, as `Consumer::run`
//! does without `OrderBy::Partition`, the stored offset would pass records that are not stored.
//!
//! ```sh
//! qute topic create orders
//! cargo run --example offsets_in_database
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use qute_client::{Client, ConsumedRecord, Position, TopicPartition};

/// Stands for a database with a table of results and one of offsets.
#[derive(Default)]
struct Database {
    results: usize,
    offsets: BTreeMap<TopicPartition, u64>,
}

impl Database {
    /// Inserts the rows and updates the offsets in one transaction.
    async fn store(&mut self, rows: &[ConsumedRecord], next: BTreeMap<TopicPartition, u64>) {
        self.results += rows.len();
        self.offsets.extend(next);
    }
}

#[tokio::main]
async fn main() -> qute_client::Result<()> {
    let client = Client::from_env().await?;
    let mut database = Database::default();
    // The second run continues where the first one has ended.
    for _ in 0..2 {
        let mut orders = client.consumer("orders").until(Position::End);
        for (partition, next) in &database.offsets {
            orders = orders.start_at(partition.clone(), Position::Offset(*next));
        }
        let mut orders = orders.open().await?;
        while let Some(batch) = orders.next_batch(500, Duration::from_millis(100)).await {
            let batch = batch?;
            database.store(&batch, batch.next_offsets()).await;
        }
        println!("{} results", database.results);
    }
    Ok(())
}
