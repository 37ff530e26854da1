//! Lists the topics whenever the metadata watch tells of a change.

use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use qute_client::raw::TopicWatch;
use tokio::time::{sleep, timeout};

use super::context::Context;
use super::problems::of_cluster;
use crate::error::Error;

const SUBJECT: &str = "finding topics";
/// Changes within this time share a list.
const PAUSE_MIN: Duration = Duration::from_millis(250);
/// The broker that is watched can be cut off from the others.
const PAUSE_MAX: Duration = Duration::from_secs(30);

pub(super) fn follow<'a>(context: &'a Context<'a>) -> LocalBoxFuture<'a, ()> {
    context.repeat(SUBJECT, move || context.until_stop(list(context)))
}

async fn list(context: &Context<'_>) -> Result<(), Error> {
    let mut watch = TopicWatch::new(&context.client);
    loop {
        let topics = context.client.list_topics().await.map_err(of_cluster)?;
        context.problems.solved(SUBJECT);
        context.topics.send_replace(Arc::new(topics));
        sleep(PAUSE_MIN).await;
        let _ = timeout(PAUSE_MAX, watch.changed()).await;
    }
}
