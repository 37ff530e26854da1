//! `SendMessage` and its batch form.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use qute_client::{Producer, Record, raw};
use qute_proto::batch::RECORD_BYTES_MAX;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::batch::Batch;
use super::{Call, to_json, within};
use crate::attributes::{DELAY, NO_FIFO, SIZE};
use crate::caller::DELIVERY_TIMEOUT;
use crate::error::{self, Error, Result, quoted};
use crate::message::{self, Attributes, Message, TRACE_ATTRIBUTE, WireAttribute};
use crate::metrics::Event;
use crate::queue::Queue;

pub(super) const BATCH_BYTES_MAX: usize = 1 << 20;
/// While the producer's buffer is full, each entry waits in turn. The margin lets the producer's own error come first, which has the cause.
const BATCH_TIMEOUT: Duration = DELIVERY_TIMEOUT.saturating_add(Duration::from_secs(2));
/// It leaves room for the headers of a dead letter.
const STORED_BYTES_MAX: usize = RECORD_BYTES_MAX - 768;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Fields {
    /// Not in an entry.
    queue_url: Option<String>,
    message_body: Option<String>,
    delay_seconds: Option<i64>,
    message_attributes: Option<BTreeMap<String, WireAttribute>>,
    message_system_attributes: Option<BTreeMap<String, WireAttribute>>,
    message_deduplication_id: Option<String>,
    message_group_id: Option<String>,
}

#[derive(Serialize)]
struct Sent {
    #[serde(rename = "MessageId")]
    id: String,
    #[serde(rename = "MD5OfMessageBody")]
    body: String,
    #[serde(
        rename = "MD5OfMessageAttributes",
        skip_serializing_if = "Option::is_none"
    )]
    attributes: Option<String>,
    #[serde(
        rename = "MD5OfMessageSystemAttributes",
        skip_serializing_if = "Option::is_none"
    )]
    system_attributes: Option<String>,
}

/// SQS words the refusal of a large message differently for a call and for an entry of a batch.
pub(super) const OF_CALL: &str = "are invalid";
const OF_ENTRY: &str = "cannot be validated";

pub(super) fn too_large(verdict: &str, bytes_max: usize) -> Error {
    error::PARAMETER.because(format!(
        "One or more parameters {verdict}. Reason: Message must be shorter than {bytes_max} bytes."
    ))
}

pub(super) fn batch_too_large(bytes: Option<usize>) -> Error {
    let sent = bytes.map_or_else(String::new, |it| format!(" You have sent {it} bytes."));
    error::LONG_BATCH.because(format!(
        "Batch requests cannot be longer than {BATCH_BYTES_MAX} bytes.{sent}"
    ))
}

/// Also returns the digest of the system attributes.
fn read(call: &Call<'_>, queue: &Queue, fields: Fields) -> Result<(Message, Option<String>)> {
    if let Some(id) = &fields.message_deduplication_id {
        let (feature, remedy) = NO_FIFO;
        let reason =
            format!("It is not valid for this queue type. Qute has no {feature}: {remedy}.");
        return Err(Error::invalid("MessageDeduplicationId", id, reason));
    }
    let system = Attributes::check(fields.message_system_attributes.unwrap_or_default())?;
    if let Some(name) = system.names().find(|it| *it != TRACE_ATTRIBUTE) {
        let text = format!(
            "Message system attribute name '{}' is invalid.",
            quoted(name)
        );
        return Err(error::PARAMETER.because(text));
    }
    let delay = within(DELAY.name, fields.delay_seconds, DELAY.range)?;
    let message = Message {
        body: fields.message_body.unwrap_or_default(),
        attributes: Attributes::check(fields.message_attributes.unwrap_or_default())?,
        group: fields.message_group_id,
        trace: system
            .text(TRACE_ATTRIBUTE)
            .or(call.trace)
            .map(str::to_owned),
        delay: Duration::from_secs(delay.unwrap_or_else(|| DELAY.of(&queue.settings))),
    };
    message.check()?;
    Ok((message, system.md5()))
}

fn prepare(
    queue: &Queue,
    verdict: &str,
    (message, system_attributes): (Message, Option<String>),
) -> Result<(Record, Sent)> {
    let bytes_max = usize::try_from(SIZE.of(&queue.settings)).unwrap_or(BATCH_BYTES_MAX);
    if message.size_bytes() > bytes_max {
        return Err(too_large(verdict, bytes_max));
    }
    let (body, attributes) = (message::md5(&message.body), message.attributes.md5());
    let mut record = message.into_record(queue.name());
    let id = raw::identify(&mut record).to_string();
    if raw::size_bytes(&record) > STORED_BYTES_MAX {
        return Err(error::PARAMETER.because(
            "Qute stores messages of up to 1,023 KiB, because a record of 1 MiB includes its headers.",
        ));
    }
    let sent = Sent {
        id,
        body,
        attributes,
        system_attributes,
    };
    Ok((record, sent))
}

pub(super) async fn one(call: &Call<'_>, fields: Fields) -> Result<Bytes> {
    let queue = call.cached(fields.queue_url.as_deref()).await?;
    let (record, sent) = prepare(&queue, OF_CALL, read(call, &queue, fields)?)?;
    let written = call.caller.producer()?.send(record).await;
    written.map_err(qute_client::Error::from)?;
    call.shared.metrics.count_messages(Event::Sent, 1);
    to_json(&sent)
}

pub(super) async fn batch(call: &Call<'_>, batch: Batch<Fields>) -> Result<Bytes> {
    let queue = call.cached(batch.queue_url.as_deref()).await?;
    let (ids, entries) = batch.check("SendMessageBatch")?;
    let messages = Vec::from_iter(entries.into_iter().map(|it| read(call, &queue, it)));
    let bytes = messages.iter().flatten().map(|it| it.0.size_bytes()).sum();
    if bytes > BATCH_BYTES_MAX {
        return Err(batch_too_large(Some(bytes)));
    }
    let prepared = (messages.into_iter()).map(|it| prepare(&queue, OF_ENTRY, it?));
    let results = write_all(call.caller.producer()?, prepared.collect());
    let results = (timeout(BATCH_TIMEOUT, results).await).map_err(|_| {
        error::UNAVAILABLE.because("The brokers have not stored the batch in time.")
    })?;
    let sent = results.iter().flatten().count();
    call.shared.metrics.count_messages(Event::Sent, sent);
    ids.answer(call, results)
}

/// The entries that are errors stay so.
async fn write_all<T>(producer: &Producer, entries: Vec<Result<(Record, T)>>) -> Vec<Result<T>> {
    let mut tickets = Vec::new();
    for entry in entries {
        tickets.push(match entry {
            Ok((record, sent)) => Ok((producer.enqueue(record).await, sent)),
            Err(error) => Err(error),
        });
    }
    let mut results = Vec::new();
    for ticket in tickets {
        let written = async {
            let (ticket, sent) = ticket?;
            let written = async { ticket?.await }.await;
            written.map_err(qute_client::Error::from)?;
            Ok(sent)
        };
        results.push(written.await);
    }
    results
}
