//! SQS's calls, from the JSON of a request to that of its answer.
//!
//! | file | holds |
//! | --- | --- |
//! | `queues.rs` | creating, finding, purging and deleting queues |
//! | `settings.rs` | their attributes and tags |
//! | `send.rs`, `receive.rs` | messages |
//! | `leases.rs` | deleting messages, and changing their visibility |
//! | `batch.rs` | what the batch forms share |

mod batch;
mod leases;
mod queues;
mod receive;
mod send;
mod settings;

use std::ops::RangeInclusive;

use bytes::Bytes;
use futures::future::BoxFuture;
use qute_client::Client;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::caller::Caller;
use crate::error::{self, Error, Result, quoted};
use crate::queue::{ACCOUNT, Queue, name_in};
use crate::shared::Shared;

/// JSON can take six bytes for each byte of a message.
const SEND_BYTES_MAX: usize = (6 << 20) + OTHER_BYTES_MAX;
const OTHER_BYTES_MAX: usize = 128 << 10;
/// An element of three bytes can take hundreds once it is parsed.
const ELEMENTS_MAX: usize = 2048;

/// The circumstances of one request.
pub(crate) struct Call<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) caller: &'a Caller,
    /// The scheme and the host by which the client has reached the gateway.
    pub(crate) origin: (&'a str, &'a str),
    pub(crate) region: &'a str,
    /// The header `X-Amzn-Trace-Id`.
    pub(crate) trace: Option<&'a str>,
}

impl Call<'_> {
    fn client(&self) -> &Client {
        &self.caller.client
    }

    fn url_of(&self, queue: &str) -> String {
        let (scheme, host) = self.origin;
        format!("{scheme}://{host}/{ACCOUNT}/{queue}")
    }

    fn arn_of(&self, queue: &str) -> String {
        format!("arn:aws:sqs:{}:{ACCOUNT}:{queue}", self.region)
    }

    async fn cached(&self, url: Option<&str>) -> Result<Queue> {
        Queue::cached(self.client(), name_in(url)?).await
    }

    async fn current(&self, url: Option<&str>) -> Result<Queue> {
        Queue::current(self.client(), name_in(url)?).await
    }
}

/// A request that only names its queue.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct OfQueue {
    queue_url: Option<String>,
}

type Handler = for<'a> fn(&'a Call<'a>, Bytes) -> BoxFuture<'a, Result<Bytes>>;

#[derive(Clone, Copy)]
pub(crate) struct Action {
    pub(crate) name: &'static str,
    handler: Handler,
}

macro_rules! actions {
    ($($name:literal => $handler:path,)+) => {
        const ACTIONS: &[Action] = &[$(Action {
            name: $name,
            handler: |call, body| Box::pin(async move { $handler(call, parse(body)?).await }),
        },)+];
    };
}

actions! {
    "SendMessage" => send::one,
    "SendMessageBatch" => send::batch,
    "ReceiveMessage" => receive::receive,
    "DeleteMessage" => leases::delete,
    "DeleteMessageBatch" => leases::delete_batch,
    "ChangeMessageVisibility" => leases::change_visibility,
    "ChangeMessageVisibilityBatch" => leases::change_visibility_batch,
    "CreateQueue" => queues::create,
    "GetQueueUrl" => queues::url,
    "ListQueues" => queues::list,
    "ListDeadLetterSourceQueues" => queues::list_sources,
    "PurgeQueue" => queues::purge,
    "DeleteQueue" => queues::delete,
    "GetQueueAttributes" => settings::attributes,
    "SetQueueAttributes" => settings::set_attributes,
    "ListQueueTags" => settings::tags,
    "TagQueue" => settings::tag,
    "UntagQueue" => settings::untag,
}

impl Action {
    /// Takes the header `X-Amz-Target`.
    pub(crate) fn named(target: &str) -> Result<Self> {
        let name = target.strip_prefix("AmazonSQS.").unwrap_or_default();
        if let Some(action) = ACTIONS.iter().find(|it| it.name == name) {
            return Ok(*action);
        }
        Err(match name {
            "AddPermission" | "RemovePermission" => {
                Error::unsupported("IAM policies", "grant rights with `qute acl`")
            }
            "StartMessageMoveTask" | "CancelMessageMoveTask" | "ListMessageMoveTasks" => {
                Error::unsupported("message move tasks", "use `qute redrive`")
            }
            _ => error::ACTION.because(format!("{} is no action of SQS.", quoted(target))),
        })
    }

    pub(crate) fn body_bytes_max(self) -> usize {
        match self.name {
            "SendMessage" | "SendMessageBatch" => SEND_BYTES_MAX,
            _ => OTHER_BYTES_MAX,
        }
    }

    /// For a body above [`Self::body_bytes_max`].
    pub(crate) fn too_large(self) -> Error {
        match self.name {
            "SendMessage" => send::too_large(send::OF_CALL, send::BATCH_BYTES_MAX),
            "SendMessageBatch" => send::batch_too_large(None),
            name => error::PARAMETER.because(format!(
                "A request of {name} cannot be longer than {OTHER_BYTES_MAX} bytes."
            )),
        }
    }

    pub(crate) async fn run(self, call: &Call<'_>, body: Bytes) -> Result<Bytes> {
        (self.handler)(call, body).await
    }

    /// Answers a request whose token the brokers could not check.
    pub(crate) async fn fail(
        self,
        shared: &Shared,
        body: Bytes,
        began: Instant,
        error: Error,
    ) -> Result<Bytes> {
        match (self.name == "ReceiveMessage").then(|| parse::<receive::Request>(body)) {
            Some(Ok(request)) => request.fail(shared, began, None, error).await,
            _ => Err(error),
        }
    }
}

fn parse<T: DeserializeOwned>(body: Bytes) -> Result<T> {
    let body = if body.is_empty() { b"{}" } else { &body[..] };
    // Most bodies have too few commas in all, which is far quicker to see.
    let commas = memchr::memchr_iter(b',', body).count();
    if commas > ELEMENTS_MAX && count_elements(body) > ELEMENTS_MAX {
        return Err(error::PARAMETER.because("The request has too many entries or attributes."));
    }
    serde_json::from_slice(body).map_err(|cause| {
        let cause = cause.to_string();
        error::MALFORMED.because(format!("The request is malformed: {}.", quoted(&cause)))
    })
}

/// Counts the commas between the values of a JSON text.
fn count_elements(json: &[u8]) -> usize {
    let (mut commas, mut is_in_text, mut bytes) = (0, false, json.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_text = !is_in_text,
            b'\\' => _ = bytes.next(),
            b',' if !is_in_text => commas += 1,
            _ => {}
        }
    }
    commas
}

fn to_json(answer: &impl Serialize) -> Result<Bytes> {
    let json = serde_json::to_vec(answer);
    let json = json.map_err(|cause| error::UNAVAILABLE.because(cause.to_string()))?;
    Ok(json.into())
}

/// The answer without fields. SQS also leaves out empty lists and maps, and some clients rely on that.
fn nothing() -> Result<Bytes> {
    Ok(Bytes::from_static(b"{}"))
}

/// Checks an optional parameter.
fn within(name: &str, value: Option<i64>, range: RangeInclusive<u64>) -> Result<Option<u64>> {
    let Some(value) = value else { return Ok(None) };
    let (min, max) = (range.start(), range.end());
    let reason = || match min {
        0 => format!("Must be >= 0 and <= {max}, if provided."),
        _ => format!("Must be between {min} and {max}, if provided."),
    };
    let valid = u64::try_from(value).ok().filter(|it| range.contains(it));
    valid
        .map(Some)
        .ok_or_else(|| Error::invalid(name, value, reason()))
}
