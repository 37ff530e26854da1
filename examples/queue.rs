//! A worker of a queue. Start as many as you like, even for a topic with one partition.
//!
//! ```sh
//! qute topic create mails --config retention_groups=mailer --config batch_bytes=1KiB
//! qute topic create mails-failed
//! cargo run --example queue
//! echo '{"to": "ann@example.org"}' | qute produce mails
//! ```

use std::time::Duration;

use qute_client::{Client, Message, Producer, ProducerConfig, Topic, shutdown_signal};

#[derive(serde::Deserialize, serde::Serialize)]
struct Mail {
    to: String,
    #[serde(default)]
    is_reminder: bool,
}

const MAILS: Topic<Mail> = Topic::json("mails");

async fn send(mail: Message<Mail>, producer: Producer) -> anyhow::Result<()> {
    if mail.is_reminder {
        println!("reminded {}", mail.to);
        return Ok(());
    }
    println!("welcomed {} in attempt {}", mail.to, mail.attempt());
    let reminder = MAILS.record(&Mail {
        is_reminder: true,
        ..mail.into_value()
    })?;
    // Until it is due, the reminder takes no worker's slot.
    let delay = Duration::from_secs(2);
    producer.send(reminder.deliver_after(delay)).await?;
    Ok(())
}

#[tokio::main]
async fn main() -> qute_client::Result<()> {
    tracing_subscriber::fmt().init();
    let client = Client::from_env().await?;
    let report = client
        .queue(MAILS, "mailer")
        .state(client.producer(ProducerConfig::default())?)
        .concurrency(4)
        .attempts_max(20)
        .backoff(Duration::from_secs(1), Duration::from_secs(300))
        .keep_going(true)
        .dead_letters("mails-failed")
        .run(send, shutdown_signal())
        .await?;
    println!("{report:?}");
    Ok(())
}
