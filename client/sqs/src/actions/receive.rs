//! `ReceiveMessage`.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use qute_client::raw::{self, Leased};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};

use super::{Call, nothing, to_json, within};
use crate::attributes::{VISIBILITY, WAIT};
use crate::error::{self, Error, Result, quoted};
use crate::handle;
use crate::member::Received;
use crate::message::{self, Attributes, TRACE_ATTRIBUTE, WireAttribute};
use crate::queue::{ACCOUNT, Queue, name_in};
use crate::shared::{Reserved, Shared};

/// A short poll looks whether the queue is empty after this time, which doubles with each look.
const FIRST_LOOK_AFTER: Duration = Duration::from_millis(10);
/// It waits no longer for messages that exist, but that it cannot get.
const SHORT_POLL_MAX: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Request {
    queue_url: Option<String>,
    attribute_names: Option<Vec<String>>,
    message_system_attribute_names: Option<Vec<String>>,
    message_attribute_names: Option<Vec<String>>,
    max_number_of_messages: Option<i64>,
    visibility_timeout: Option<i64>,
    wait_time_seconds: Option<i64>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Answer<'a> {
    messages: Vec<Message<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Message<'a> {
    message_id: String,
    receipt_handle: String,
    #[serde(rename = "MD5OfBody")]
    md5_of_body: String,
    body: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    attributes: BTreeMap<&'static str, String>,
    #[serde(
        rename = "MD5OfMessageAttributes",
        skip_serializing_if = "Option::is_none"
    )]
    md5_of_message_attributes: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    message_attributes: BTreeMap<String, WireAttribute>,
}

/// An answer, which keeps its memory reserved until it is written.
struct Body(
    Bytes,
    #[expect(dead_code, reason = "it is only dropped")] Reserved,
);

impl AsRef<[u8]> for Body {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

pub(super) async fn receive(call: &Call<'_>, request: Request) -> Result<Bytes> {
    let began = Instant::now();
    let queue = match call.cached(request.queue_url.as_deref()).await {
        Ok(queue) => queue,
        Err(error) => return request.fail(call.shared, began, None, error).await,
    };
    let messages = within(
        "MaxNumberOfMessages",
        request.max_number_of_messages,
        1..=10,
    )?;
    let messages = messages
        .and_then(|it| usize::try_from(it).ok())
        .unwrap_or(1);
    let visibility = within(
        VISIBILITY.name,
        request.visibility_timeout,
        VISIBILITY.range,
    )?;
    let wait = request.wait(Some(&queue))?;

    match poll(call, queue.clone(), (messages, visibility), wait).await {
        Ok(None) => nothing(),
        Ok(Some(Received { leased, mut memory })) => {
            let messages = leased.iter().map(|it| to_wire(call, &request, it));
            let messages = messages.collect();
            let json = to_json(&Answer { messages })?;
            memory.shrink_to(json.len());
            Ok(Bytes::from_owner(Body(json, memory)))
        }
        Err(error) => request.fail(call.shared, began, Some(&queue), error).await,
    }
}

impl Request {
    fn wait(&self, queue: Option<&Queue>) -> Result<Duration> {
        let given = within("WaitTimeSeconds", self.wait_time_seconds, WAIT.range)?;
        let usual = || queue.map_or(0, |it| WAIT.of(&it.settings));
        Ok(Duration::from_secs(given.unwrap_or_else(usual)))
    }

    /// Celery never polls again after a failed receive. So an outage during a long poll only goes to the log and the metrics.
    pub(super) async fn fail(
        &self,
        shared: &Shared,
        began: Instant,
        queue: Option<&Queue>,
        error: Error,
    ) -> Result<Bytes> {
        let wait = self.wait(queue).unwrap_or_default();
        if error.kind != error::UNAVAILABLE || wait.is_zero() {
            return Err(error);
        }
        shared.metrics.count_error(error.kind);
        if shared.may_warn("long poll") {
            tracing::warn!(
                queue = name_in(self.queue_url.as_deref()).map_or("", quoted),
                cause = error.message,
                "a long poll ends without messages"
            );
        }
        let rest = sleep_until(began + wait);
        shared.stopping.run_until_cancelled(rest).await;
        nothing()
    }
}

async fn poll(
    call: &Call<'_>,
    mut queue: Queue,
    (messages, visibility_s): (usize, Option<u64>),
    wait: Duration,
) -> Result<Option<Received>> {
    let member = call.caller.member(queue.name())?;
    member.joined().await?;
    let until = Instant::now() + if wait.is_zero() { SHORT_POLL_MAX } else { wait };
    loop {
        let give_up = async {
            tokio::select! {
                biased;
                () = call.shared.stopping.cancelled() => Ok(()),
                () = sleep_until(until) => Ok(()),
                empty = until_empty(&queue), if wait.is_zero() => empty,
            }
        };
        let visibility_s = visibility_s.unwrap_or_else(|| VISIBILITY.of(&queue.settings));
        let wish = (messages, Duration::from_secs(visibility_s));
        match member.receive(&queue, wish, give_up).await? {
            Some(received) if received.leased.is_empty() => {}
            received => return Ok(received),
        }
        queue = Queue::cached(call.client(), queue.name()).await?;
    }
}

/// A short poll finds a message that was sent before it, although the member may not have heard of that yet.
async fn until_empty(queue: &Queue) -> Result<()> {
    let mut pause = FIRST_LOOK_AFTER;
    loop {
        sleep(pause).await;
        pause *= 2;
        let counts = Box::pin(queue.topic.count_leases()).await?;
        // A full queue still repeats attempts, which takes a moment.
        if counts.is_full && counts.available > 0 && pause > SHORT_POLL_MAX / 4 {
            return Err(error::OVER_LIMIT.because(
                "The queue has too many unfinished messages: delete those that were received.",
            ));
        }
        if counts.available == 0 || counts.is_paused {
            return Ok(());
        }
    }
}

fn to_wire<'a>(call: &Call<'_>, request: &Request, leased: &'a Leased) -> Message<'a> {
    let record = &leased.record;
    let filters = request.message_attribute_names.as_deref();
    let attributes = Attributes::of(record, filters.unwrap_or_default());
    let body = message::body_of(record).unwrap_or_default();
    Message {
        message_id: raw::given_id(record).to_string(),
        receipt_handle: handle::encode(&record.topic, &leased.lease),
        md5_of_body: message::md5(body),
        body,
        attributes: system_attributes(call, request, leased),
        md5_of_message_attributes: attributes.md5(),
        message_attributes: attributes.into_wire(),
    }
}

fn system_attributes(
    call: &Call<'_>,
    request: &Request,
    leased: &Leased,
) -> BTreeMap<&'static str, String> {
    let names = [
        &request.attribute_names,
        &request.message_system_attribute_names,
    ];
    let names = names.into_iter().flatten().flatten();
    if names.clone().next().is_none() {
        return BTreeMap::new();
    }
    let record = &leased.record;
    let header = |name| Some(String::from_utf8_lossy(record.header(name)?).into_owned());
    let origin = record.dead_letter_origin().filter(|it| !it.is_copy);
    let earlier = origin.as_ref().map_or(0, |it| it.attempts);
    let all = [
        ("SenderId", Some(ACCOUNT.to_owned())),
        ("SentTimestamp", Some(record.timestamp_ms.to_string())),
        (
            "ApproximateReceiveCount",
            Some(record.attempt.saturating_add(earlier).to_string()),
        ),
        (
            "ApproximateFirstReceiveTimestamp",
            Some(leased.first_ms.to_string()),
        ),
        (TRACE_ATTRIBUTE, header(message::TRACE)),
        ("MessageGroupId", header(message::GROUP)),
        (
            "DeadLetterQueueSourceArn",
            origin.map(|it| call.arn_of(&it.topic)),
        ),
    ];
    let is_asked = |name: &str| names.clone().any(|it| it == name || it == "All");
    let asked = all.into_iter().filter(|(name, _)| is_asked(name));
    asked
        .filter_map(|(name, value)| Some((name, value?)))
        .collect()
}
