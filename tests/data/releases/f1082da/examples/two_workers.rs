//! Runs two workers in one process. They share a database pool, and one signal stops both.
//!
//! ```sh
//! qute topic create orders
//! cargo run --example two_workers
//! ```

use std::sync::Arc;

use qute_client::{Client, ConsumedRecord, HandlerError, RunPolicy, shutdown_signal};

/// Stands for the connections to a database.
struct Pool;

impl Pool {
    async fn execute(&self, statement: &str, id: &str) -> std::io::Result<()> {
        println!("{statement}: {id}");
        Ok(())
    }
}

struct Shop {
    pool: Pool,
}

impl Shop {
    async fn charge(self: Arc<Self>, order: ConsumedRecord) -> Result<(), HandlerError> {
        let customer = order.key_str()?;
        Ok(self.pool.execute("insert into charges", customer).await?)
    }

    async fn ship(self: Arc<Self>, order: ConsumedRecord) -> Result<(), HandlerError> {
        let customer = order.key_str()?;
        Ok(self.pool.execute("insert into parcels", customer).await?)
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Client::from_env().await?;
    let shop = Arc::new(Shop { pool: Pool });
    let charging = client.consumer("orders").group("charging").open().await?;
    let shipping = client.consumer("orders").group("shipping").open().await?;
    let charge = {
        let shop = Arc::clone(&shop);
        move |order| Arc::clone(&shop).charge(order)
    };
    let ship = move |order| Arc::clone(&shop).ship(order);
    let charging = charging.run(RunPolicy::default(), charge, shutdown_signal());
    let shipping = shipping.run(RunPolicy::default(), ship, shutdown_signal());
    let (charged, shipped) = tokio::try_join!(charging, shipping)?;
    println!("{} charged, {} shipped", charged.handled, shipped.handled);
    Ok(())
}
