//! Warns of missing rights. Brokers leave out what a caller may not see, so an agent without any would seem to have no work.

use std::time::Duration;

use futures::future::LocalBoxFuture;
use qute_client::raw::tasks::AGENT_GROUP;
use qute_client::raw::{self, Group};
use tokio::time::sleep;

use super::context::Context;
use super::problems::of_cluster;
use crate::error::Error;

const SUBJECT: &str = "rights";
/// Each refusal is a line in the audit log.
const CHECK_EVERY: Duration = Duration::from_secs(300);
/// Only rules for all names cover this one.
const ANY_NAME: &str = "any-name-for-qute-agent";

pub(super) fn watch<'a>(context: &'a Context<'a>) -> LocalBoxFuture<'a, ()> {
    context.repeat(SUBJECT, move || context.until_stop(check(context)))
}

async fn check(context: &Context<'_>) -> Result<(), Error> {
    loop {
        if let Some(denial) = denial(context).await {
            context.problems.failed(SUBJECT, &of_cluster(denial));
        }
        sleep(CHECK_EVERY).await;
    }
}

async fn denial(context: &Context<'_>) -> Option<qute_client::Error> {
    let client = &context.client;
    client.greeting(None).await.ok()?.principal?;
    let mut answers = vec![
        client.describe_topic(ANY_NAME).await.map(drop),
        Group::new(client, ANY_NAME).check_describe().await,
        Group::new(client, AGENT_GROUP).check_read().await,
    ];
    for (_, group) in context.options.groups() {
        answers.push(Group::new(client, &group).check_read().await);
    }
    let mut errors = answers.into_iter().filter_map(Result::err);
    errors.find(|it| raw::code(it) == raw::Code::Denied)
}
