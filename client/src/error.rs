//! The one error type of the client.
//!
//! An [`Error`] says what happened ([`ErrorKind`], and exactly [`Error::code`]), where (topic, partition, offset,
//! endpoint) and whether trying again can help. [`SendError`] also says what became of the record.

mod code;
mod send;

use std::fmt;
use std::sync::Arc;

use qute_proto::batch::BatchError;
use qute_proto::topic::TopicNameError;
use qute_proto::v1::{self, ErrorCode};

use crate::record::ConsumedRecord;
use crate::retry::{CodecError, with_causes};
pub use code::{Code, ErrorKind};
pub use send::{AppendError, FailedWrites, SendError, Undelivered};

/// The result of the client's calls.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl From<CodecError> for Error {
    fn from(error: CodecError) -> Self {
        Self::new(Code::Codec, with_causes(&error)).with_boxed_source(Box::new(error))
    }
}

/// A half-open range of readable offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct OffsetBounds {
    /// First readable offset.
    pub log_start_offset: u64,
    /// One past the last readable offset.
    pub high_watermark: u64,
}

impl OffsetBounds {
    pub(crate) fn from_wire(bounds: v1::OffsetBounds) -> Self {
        Self {
            log_start_offset: bounds.log_start_offset,
            high_watermark: bounds.high_watermark,
        }
    }
}

/// Why an endpoint failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointFailure {
    /// `host:port`.
    pub endpoint: String,
    /// The cause, as text.
    pub cause: String,
}

/// An error of the client. Cheap to clone.
#[derive(Clone)]
pub struct Error(Arc<Inner>);

#[derive(Clone)]
struct Inner {
    code: Code,
    message: String,
    topic: Option<Arc<str>>,
    partition: Option<u32>,
    offset: Option<u64>,
    bounds: Option<OffsetBounds>,
    endpoints: Vec<EndpointFailure>,
    source: Option<Arc<dyn std::error::Error + Send + Sync>>,
    record: Option<Arc<ConsumedRecord>>,
}

impl Error {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        Self(Arc::new(Inner {
            code,
            message: message.into(),
            topic: None,
            partition: None,
            offset: None,
            bounds: None,
            endpoints: Vec::new(),
            source: None,
            record: None,
        }))
    }

    pub(crate) fn config(message: impl Into<String>) -> Self {
        Self::new(Code::Config, message)
    }

    pub(crate) fn closed(what: &str) -> Self {
        Self::new(Code::Closed, format!("the {what} is closed"))
    }

    /// Of a handle whose task is being dropped, though nobody has closed it. To be called while that
    /// happens.
    pub(crate) fn task_ended(what: &str) -> Self {
        let message = match std::thread::panicking() {
            true => format!("the {what}'s task panicked"),
            false => format!(
                "the {what}'s task ended with its runtime: create a new client in a live runtime"
            ),
        };
        Self::new(Code::Closed, message)
    }

    fn edit(mut self, edit: impl FnOnce(&mut Inner)) -> Self {
        edit(Arc::make_mut(&mut self.0));
        self
    }

    pub(crate) fn with_topic(self, topic: &Arc<str>) -> Self {
        self.edit(|inner| inner.topic = Some(Arc::clone(topic)))
    }

    pub(crate) fn at(self, topic: &Arc<str>, partition: u32) -> Self {
        self.with_topic(topic)
            .edit(|inner| inner.partition = Some(partition))
    }

    pub(crate) fn with_offset(self, offset: u64) -> Self {
        self.edit(|inner| inner.offset = Some(offset))
    }

    pub(crate) fn with_bounds(self, bounds: Option<OffsetBounds>) -> Self {
        self.edit(|inner| inner.bounds = bounds)
    }

    pub(crate) fn with_endpoints(self, endpoints: Vec<EndpointFailure>) -> Self {
        self.edit(|inner| inner.endpoints = endpoints)
    }

    /// Keeps a foreign error as what it says, cause by cause: its type is no part of this API.
    pub(crate) fn with_cause(self, error: &dyn std::error::Error) -> Self {
        let cause = Cause::of(error);
        self.edit(|inner| inner.source = Some(Arc::new(cause)))
    }

    /// Keeps an error of the program's own (of a hook, of a codec) as it is.
    pub(crate) fn with_boxed_source(
        self,
        source: Box<dyn std::error::Error + Send + Sync>,
    ) -> Self {
        self.edit(|inner| inner.source = Some(source.into()))
    }

    pub(crate) fn with_record(self, record: ConsumedRecord) -> Self {
        self.edit(|inner| inner.record = Some(Arc::new(record)))
    }

    /// Returns the kind, for matching.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.code.kind()
    }

    /// Returns the exact cause as stable text, such as `unknown_topic`. `docs/CLIENT.md` lists all of them.
    #[must_use]
    pub fn code(&self) -> &'static str {
        self.0.code.text()
    }

    pub(crate) fn exact(&self) -> Code {
        self.0.code
    }

    /// A broker has refused the caller. All of them would say the same, so the error names no endpoint.
    pub(crate) fn is_denial(&self) -> bool {
        self.kind() == ErrorKind::Denied
    }

    /// Whether a later retry can succeed.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        self.0.code.is_retriable()
    }

    /// The affected topic.
    #[must_use]
    pub fn topic(&self) -> Option<&str> {
        self.0.topic.as_deref()
    }

    /// The affected partition.
    #[must_use]
    pub fn partition(&self) -> Option<u32> {
        self.0.partition
    }

    /// The affected offset.
    #[must_use]
    pub fn offset(&self) -> Option<u64> {
        self.0.offset
    }

    /// With [`ErrorKind::OutOfRange`]: the valid range.
    #[must_use]
    pub fn bounds(&self) -> Option<OffsetBounds> {
        self.0.bounds
    }

    /// The endpoints that were tried, each with its cause.
    #[must_use]
    pub fn endpoints(&self) -> &[EndpointFailure] {
        &self.0.endpoints
    }

    /// The received record that an interceptor refused or whose value does not decode, to inspect or to send to a dead-letter topic.
    #[must_use]
    pub fn record(&self) -> Option<&ConsumedRecord> {
        self.0.record.as_deref()
    }

    /// The message, without location and endpoints.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.0.message
    }
}

/// Of a topic's name, in what an error says.
const NAME_CHARS_MAX: usize = qute_proto::topic::NAME_BYTES_MAX;

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let inner = &*self.0;
        // Brokers name the topic themselves where they refuse to create or change it.
        let is_named = |topic: &str| inner.message.starts_with(&format!("topic `{topic}`"));
        if let Some(topic) = inner.topic.as_ref().filter(|topic| !is_named(topic)) {
            // No topic has a longer name: whatever this is, its beginning tells.
            match topic.char_indices().nth(NAME_CHARS_MAX) {
                None => write!(f, "topic {topic}")?,
                Some((end, _)) => write!(f, "topic {}...", topic.get(..end).unwrap_or_default())?,
            }
            if let Some(partition) = inner.partition {
                write!(f, " partition {partition}")?;
            }
            if let Some(offset) = inner.offset {
                write!(f, " offset {offset}")?;
            }
            f.write_str(": ")?;
        }
        f.write_str(&inner.message)?;
        if let Some(bounds) = inner.bounds {
            write!(
                f,
                " (readable: {} up to, not including, {})",
                bounds.log_start_offset, bounds.high_watermark
            )?;
        }
        for (number, failure) in inner.endpoints.iter().enumerate() {
            let separator = if number == 0 { ": " } else { "; " };
            write!(f, "{separator}{}: {}", failure.endpoint, failure.cause)?;
        }
        Ok(())
    }
}

/// `main` prints errors with `Debug`, so it is the same text.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0
            .source
            .as_deref()
            .map(|source| source as &(dyn std::error::Error + 'static))
    }
}

/// What a foreign error said.
#[derive(Debug)]
struct Cause {
    text: String,
    source: Option<Box<Cause>>,
}

/// Longer chains of causes are cut.
const CAUSES_MAX: usize = 16;

impl Cause {
    fn of(error: &dyn std::error::Error) -> Self {
        let mut texts = vec![error.to_string()];
        let mut next = error.source();
        while let Some(error) = next
            && texts.len() < CAUSES_MAX
        {
            texts.push(error.to_string());
            next = error.source();
        }
        let last = Self {
            text: texts.pop().unwrap_or_default(),
            source: None,
        };
        texts.into_iter().rev().fold(last, |source, text| Self {
            text,
            source: Some(Box::new(source)),
        })
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Cause {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.source
            .as_deref()
            .map(|source| source as &(dyn std::error::Error + 'static))
    }
}

/// What other layers' errors mean. Functions instead of `From`: foreign types stay out of the
/// public API.
impl Error {
    pub(crate) fn topic_name(error: &TopicNameError) -> Self {
        Self::new(Code::InvalidTopicName, error.to_string()).with_cause(error)
    }

    pub(crate) fn batch(error: &BatchError) -> Self {
        let kind = match error {
            BatchError::RecordTooLarge { .. } | BatchError::TooManyHeaders { .. } => {
                Code::RecordTooLarge
            }
            BatchError::BatchTooLarge { .. } => Code::BatchTooLarge,
            BatchError::CodecDisabled { .. } => Code::Config,
            _ => Code::CorruptBatch,
        };
        Self::new(kind, error.to_string()).with_cause(error)
    }

    /// A call that failed as a whole.
    pub(crate) fn status(status: &tonic::Status) -> Self {
        use tonic::Code as Status;
        let kind = match status.code() {
            Status::DeadlineExceeded => Code::Timeout,
            Status::Unimplemented | Status::InvalidArgument | Status::OutOfRange => Code::Protocol,
            Status::ResourceExhausted => Code::Overloaded,
            Status::FailedPrecondition => Code::WrongCluster,
            Status::Unauthenticated => Code::Unauthenticated,
            Status::PermissionDenied => Code::Denied,
            Status::Internal | Status::DataLoss => Code::Internal,
            // `Unknown` and `Cancelled` can mean a dead connection as well.
            _ => Code::Unreachable,
        };
        Self::new(kind, cause_of(status)).with_cause(status)
    }

    /// The error of a call of feature level 3. Older brokers do not know the call at all.
    pub(crate) fn needing_upgrade(self, feature: &str) -> Self {
        if self.exact() != Code::Protocol {
            return self;
        }
        let message = format!(
            "{feature} needs feature level 3: upgrade all brokers, then run `qute cluster finalize`"
        );
        Self::new(Code::InvalidArgument, message).with_cause(&self)
    }

    /// A broker's typed refusal.
    pub(crate) fn from_wire(error: &v1::Error) -> Self {
        let kind = match error.code() {
            ErrorCode::NotLeader => Code::NoLeader,
            ErrorCode::UnknownTopic => Code::UnknownTopic,
            ErrorCode::UnknownPartition => Code::UnknownPartition,
            ErrorCode::OffsetOutOfRange => Code::OffsetOutOfRange,
            ErrorCode::RecordTooLarge => Code::RecordTooLarge,
            ErrorCode::BatchTooLarge => Code::BatchTooLarge,
            ErrorCode::CorruptBatch => Code::CorruptBatch,
            ErrorCode::StorageFull => Code::StorageFull,
            ErrorCode::InvalidTopicName => Code::InvalidTopicName,
            ErrorCode::TopicExists => Code::TopicExists,
            ErrorCode::InvalidArgument => Code::InvalidArgument,
            ErrorCode::UnknownProducer
            | ErrorCode::OutOfOrderSequence
            | ErrorCode::ProducerFenced => Code::ProducerReset,
            ErrorCode::NotReady => Code::NotReady,
            ErrorCode::OutcomeUnknown => Code::OutcomeUnknown,
            ErrorCode::WrongCluster => Code::WrongCluster,
            ErrorCode::ReplicaDamaged => Code::ReplicaDamaged,
            ErrorCode::NotEnoughBrokers => Code::NotEnoughBrokers,
            ErrorCode::Overloaded => Code::Overloaded,
            ErrorCode::DuplicateSequence => Code::Protocol,
            ErrorCode::UnknownGroup => Code::UnknownGroup,
            ErrorCode::UnknownMember => Code::UnknownMember,
            ErrorCode::ClaimFenced => Code::ClaimFenced,
            ErrorCode::InconsistentAssignor => Code::InconsistentAssignor,
            ErrorCode::GroupNotEmpty => Code::GroupNotEmpty,
            ErrorCode::GroupLimit => Code::GroupLimit,
            ErrorCode::StaleGeneration => Code::StaleGeneration,
            ErrorCode::InvalidGroupName => Code::InvalidGroupName,
            ErrorCode::ProtocolVersion => Code::Protocol,
            ErrorCode::Denied => Code::Denied,
            ErrorCode::Throttled => Code::Throttled,
            ErrorCode::StaleRanges => Code::StaleRanges,
            ErrorCode::Internal | ErrorCode::Unspecified => Code::Internal,
        };
        let message = if error.message.is_empty() {
            error.code().as_str_name().to_owned()
        } else {
            error.message.clone()
        };
        Self::new(kind, message).with_bounds(error.bounds.map(OffsetBounds::from_wire))
    }
}

/// What a status says, with the innermost cause (where "connection refused" stands).
pub(crate) fn cause_of(status: &tonic::Status) -> String {
    let mut text = status.message().to_owned();
    let mut cause: Option<&(dyn std::error::Error + 'static)> = std::error::Error::source(status);
    let mut innermost = None;
    while let Some(error) = cause {
        innermost = Some(error.to_string());
        cause = error.source();
    }
    if let Some(innermost) = innermost
        && !text.contains(&innermost)
    {
        if text.is_empty() || text == "transport error" || text == "tcp connect error" {
            text = innermost;
        } else {
            text = format!("{text}: {innermost}");
        }
    }
    if text.is_empty() {
        text = status.code().description().to_owned();
    }
    text
}

#[cfg(test)]
pub(crate) mod tests {
    use std::error::Error as _;

    use super::*;

    /// An error that is its own cause.
    #[derive(Debug)]
    pub(crate) struct Endless;

    impl fmt::Display for Endless {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("again")
        }
    }

    impl std::error::Error for Endless {
        fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
            Some(&Endless)
        }
    }

    #[test]
    fn error_of_a_foreign_kind_keeps_what_it_said_and_not_its_type() {
        let io = std::io::Error::new(std::io::ErrorKind::ConnectionRefused, "refused by the host");
        let mut status = tonic::Status::unavailable("tcp connect error");
        status.set_source(Arc::new(io));
        let error = Error::status(&status);
        assert_eq!(error.exact(), Code::Unreachable);
        assert_eq!(error.message(), "refused by the host");
        let source = error.source().unwrap();
        assert!(!source.is::<tonic::Status>());
        assert!(source.to_string().contains("tcp connect error"));
        let innermost = source.source().unwrap();
        assert!(!innermost.is::<std::io::Error>());
        assert_eq!(innermost.to_string(), "refused by the host");
    }

    #[test]
    fn error_about_a_topic_of_an_endless_name_shows_its_beginning() {
        let about = |name: String| {
            Error::new(Code::UnknownTopic, "no")
                .with_topic(&name.into())
                .to_string()
        };
        assert_eq!(
            about("x".repeat(249)),
            format!("topic {}: no", "x".repeat(249))
        );
        let long = about("\u{e9}".repeat(1 << 20));
        assert_eq!(long, format!("topic {}...: no", "\u{e9}".repeat(249)));
    }

    #[test]
    fn error_of_a_broker_that_names_the_topic_names_it_once() {
        let error = Error::new(Code::TopicExists, "topic `t` exists").with_topic(&"t".into());
        assert_eq!(error.to_string(), "topic `t` exists");
    }

    #[test]
    fn error_with_an_endless_chain_of_causes_is_cut() {
        let error = Error::config("x").with_cause(&Endless);
        let mut depth = 0;
        let mut next = error.source();
        while let Some(cause) = next {
            depth += 1;
            next = cause.source();
        }
        assert_eq!(depth, CAUSES_MAX);
    }

    #[test]
    fn error_says_place_endpoints_and_bounds() {
        let topic: Arc<str> = "t".into();
        let error = Error::new(Code::OffsetOutOfRange, "gone")
            .at(&topic, 3)
            .with_offset(7)
            .with_bounds(Some(OffsetBounds {
                log_start_offset: 10,
                high_watermark: 20,
            }))
            .with_endpoints(vec![EndpointFailure {
                endpoint: "a:1".to_owned(),
                cause: "refused".to_owned(),
            }]);
        assert_eq!(
            error.to_string(),
            "topic t partition 3 offset 7: gone (readable: 10 up to, not including, 20): a:1: \
             refused"
        );
        assert_eq!(
            (error.topic(), error.partition(), error.offset()),
            (Some("t"), Some(3), Some(7))
        );
    }

    #[test]
    fn error_codes_of_brokers_have_kinds_of_their_own_but_for_faults() {
        let mut faults = Vec::new();
        for code in 0..=64 {
            let Ok(code) = ErrorCode::try_from(code) else {
                continue;
            };
            let told = Error::from_wire(&v1::Error {
                code: code.into(),
                ..Default::default()
            });
            assert!(!told.message().is_empty());
            if told.exact() == Code::Internal {
                faults.push(code);
            }
        }
        assert_eq!(faults, [ErrorCode::Unspecified, ErrorCode::Internal]);
    }
}
