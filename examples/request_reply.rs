//! Request and reply: a queue answers, and a caller has many requests in flight. Headers carry each request's id and the
//! topic for its reply. Both sides are in this one program, which also creates the topics.
//!
//! ```sh
//! cargo run --example request_reply
//! ```

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join_all;
use parking_lot::Mutex;
use qute_client::{
    Client, Failure, Message, Messages, Position, Producer, ProducerConfig, Topic, TopicSpec,
};
use tokio::sync::oneshot;
use tokio::time::timeout;
use uuid::Uuid;

const REQUESTS: Topic<u32> = Topic::json("squares");
const REPLIES: Topic<u64> = Topic::json("squares-replies");
const FAILED: &str = "squares-failed";

/// The server. Like any job, a request can be handled twice, and also after its caller has given up.
async fn square(number: Message<u32>, producer: Producer) -> Result<()> {
    let headers = number
        .header("correlation-id")
        .zip(number.header("reply-to"));
    let (id, topic) = headers.ok_or_else(|| Failure::never_retry("a header is missing"))?;
    let replies = REPLIES.named(str::from_utf8(topic)?);
    let reply = replies.record(&u64::from(*number).pow(2))?;
    producer.send(reply.header("correlation-id", id)).await?;
    Ok(())
}

struct Caller {
    producer: Producer,
    waiting: Mutex<HashMap<String, oneshot::Sender<u64>>>,
}

/// Removes a request's entry however its call ends: by a reply, an error, the timeout, or because it is dropped.
struct Entry<'a>(&'a Caller, &'a str);

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.0.waiting.lock().remove(self.1);
    }
}

impl Caller {
    async fn call(&self, number: u32, limit: Duration) -> Result<u64> {
        // The id is random, because other callers and earlier runs use the same topic.
        let id = Uuid::new_v4().to_string();
        let request = REQUESTS.record(&number)?.header("correlation-id", &id);
        let request = request.header("reply-to", REPLIES.name());
        // The entry comes first, since the reply can arrive before `send` returns.
        let (sender, reply) = oneshot::channel();
        self.waiting.lock().insert(id.clone(), sender);
        let _entry = Entry(self, &id);
        let exchange = async {
            self.producer.send(request).await?;
            Ok(reply.await?)
        };
        timeout(limit, exchange).await.context("no reply in time")?
    }

    /// Hands each reply to its call. Nobody waits for a reply that is late, repeated, or meant for another caller.
    async fn dispatch(&self, mut replies: Messages<u64>) -> Result<()> {
        while let Some(reply) = replies.next().await {
            match reply {
                Ok(reply) => {
                    let id = reply.header("correlation-id").unwrap_or_default();
                    let id = String::from_utf8_lossy(id);
                    if let Some(call) = self.waiting.lock().remove(&*id) {
                        let _ = call.send(*reply);
                    }
                }
                Err(error) if error.record().is_some() => eprintln!("skipped a reply: {error}"),
                Err(error) => return Err(error.into()),
            }
        }
        bail!("the reader of the replies has ended")
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .init();
    let client = Client::from_env().await?;
    for topic in [REQUESTS.name(), REPLIES.name(), FAILED] {
        client.admin().ensure_topic(TopicSpec::new(topic)).await?;
    }
    let caller = Caller {
        producer: client.producer(ProducerConfig::default())?,
        waiting: Mutex::default(),
    };
    // The reader is open before the first request is sent, so it misses no reply.
    let replies = client.reader(REPLIES).start(Position::End).open().await?;
    tokio::select! {
        failed = caller.dispatch(replies) => failed,
        done = try_it(&client, &caller) => done,
    }
}

async fn try_it(client: &Client, caller: &Caller) -> Result<()> {
    let (stop, stopped) = oneshot::channel::<()>();
    let server = client
        .queue(REQUESTS, "squaring")
        .state(caller.producer.clone())
        .retry_for(Duration::from_secs(30))
        .dead_letters(FAILED)
        .run(square, async { stopped.await.unwrap_or(()) });
    let server = tokio::spawn(server);

    let calls = (1..=100).map(|number| caller.call(number, Duration::from_secs(30)));
    let squares = try_join_all(calls).await?;
    ensure!(squares.iter().copied().eq((1..=100).map(|it| it * it)));
    println!("{} requests got their own replies", squares.len());

    drop(stop);
    server.await??;
    if let Err(error) = caller.call(7, Duration::from_millis(200)).await {
        let left = caller.waiting.lock().len();
        println!("without a server: {error}; {left} entries are left");
    }
    Ok(())
}
