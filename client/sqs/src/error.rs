//! SQS's errors, and what Qute's are called there.

use std::fmt::Display;

use hyper::StatusCode;
use qute_client::ErrorKind;
use qute_client::raw::{self, Code};
use qute_gateway::LoginError;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// Messages quote what clients have sent, up to this length.
const QUOTED_BYTES_MAX: usize = 1024;

/// One of SQS's errors. SDKs choose their exception by the type, and most programs compare the code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Kind {
    pub(crate) status: StatusCode,
    pub(crate) type_name: &'static str,
    /// Its name in the Query protocol.
    pub(crate) code: &'static str,
}

macro_rules! kinds {
    ($($name:ident = $status:ident, $namespace:literal, $type_name:literal, $code:literal;)+) => {
        $(pub(crate) const $name: Kind = Kind {
            status: StatusCode::$status,
            type_name: concat!($namespace, "#", $type_name),
            code: $code,
        };)+
    };
}

kinds! {
    NO_QUEUE = BAD_REQUEST, "com.amazonaws.sqs", "QueueDoesNotExist", "AWS.SimpleQueueService.NonExistentQueue";
    QUEUE_EXISTS = BAD_REQUEST, "com.amazonaws.sqs", "QueueNameExists", "QueueAlreadyExists";
    ATTRIBUTE_NAME = BAD_REQUEST, "com.amazonaws.sqs", "InvalidAttributeName", "InvalidAttributeName";
    ATTRIBUTE_VALUE = BAD_REQUEST, "com.amazonaws.sqs", "InvalidAttributeValue", "InvalidAttributeValue";
    CONTENTS = BAD_REQUEST, "com.amazonaws.sqs", "InvalidMessageContents", "InvalidMessageContents";
    HANDLE = BAD_REQUEST, "com.amazonaws.sqs", "ReceiptHandleIsInvalid", "ReceiptHandleIsInvalid";
    EMPTY_BATCH = BAD_REQUEST, "com.amazonaws.sqs", "EmptyBatchRequest", "AWS.SimpleQueueService.EmptyBatchRequest";
    MANY_ENTRIES = BAD_REQUEST, "com.amazonaws.sqs", "TooManyEntriesInBatchRequest", "AWS.SimpleQueueService.TooManyEntriesInBatchRequest";
    ENTRY_ID = BAD_REQUEST, "com.amazonaws.sqs", "InvalidBatchEntryId", "AWS.SimpleQueueService.InvalidBatchEntryId";
    SAME_IDS = BAD_REQUEST, "com.amazonaws.sqs", "BatchEntryIdsNotDistinct", "AWS.SimpleQueueService.BatchEntryIdsNotDistinct";
    LONG_BATCH = BAD_REQUEST, "com.amazonaws.sqs", "BatchRequestTooLong", "AWS.SimpleQueueService.BatchRequestTooLong";
    UNSUPPORTED = BAD_REQUEST, "com.amazonaws.sqs", "UnsupportedOperation", "AWS.SimpleQueueService.UnsupportedOperation";
    OVER_LIMIT = FORBIDDEN, "com.amazonaws.sqs", "OverLimit", "OverLimit";
    THROTTLED = FORBIDDEN, "com.amazonaws.sqs", "RequestThrottled", "RequestThrottled";
    PARAMETER = BAD_REQUEST, "com.amazon.coral.service", "InvalidParameterValueException", "InvalidParameterValue";
    MISSING = BAD_REQUEST, "com.amazon.coral.service", "MissingRequiredParameterException", "MissingParameter";
    MALFORMED = BAD_REQUEST, "com.amazon.coral.service", "SerializationException", "MalformedInput";
    ACTION = BAD_REQUEST, "com.amazon.coral.service", "UnknownOperationException", "InvalidAction";
    SLOW = REQUEST_TIMEOUT, "com.amazon.coral.service", "RequestTimeoutException", "RequestTimeout";
    DENIED = FORBIDDEN, "com.amazon.coral.service", "AccessDeniedException", "AccessDenied";
    UNSIGNED = FORBIDDEN, "com.amazon.coral.service", "MissingAuthenticationTokenException", "MissingAuthenticationToken";
    INCOMPLETE = BAD_REQUEST, "com.amazon.coral.service", "IncompleteSignatureException", "IncompleteSignature";
    UNKNOWN_KEY = FORBIDDEN, "com.amazon.coral.service", "UnrecognizedClientException", "InvalidClientTokenId";
    SIGNATURE = FORBIDDEN, "com.amazon.coral.service", "InvalidSignatureException", "SignatureDoesNotMatch";
    UNAVAILABLE = SERVICE_UNAVAILABLE, "com.amazon.coral.service", "ServiceUnavailableException", "ServiceUnavailable";
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Error {
    pub(crate) kind: Kind,
    pub(crate) message: String,
}

impl Kind {
    pub(crate) fn because(self, message: impl Into<String>) -> Error {
        Error {
            kind: self,
            message: message.into(),
        }
    }

    /// Otherwise SDKs repeat the request.
    pub(crate) fn is_senders_fault(self) -> bool {
        self != UNAVAILABLE && self != THROTTLED
    }
}

impl Error {
    pub(crate) fn no_queue() -> Self {
        NO_QUEUE.because("The specified queue does not exist.")
    }

    pub(crate) fn not_adopted() -> Self {
        NO_QUEUE.because(
            "The specified queue does not exist. A topic has its name, and CreateQueue adopts it.",
        )
    }

    pub(crate) fn no_memory() -> Self {
        UNAVAILABLE.because("The gateway's --memory is in use.")
    }

    pub(crate) fn missing(parameter: &str) -> Self {
        MISSING.because(format!(
            "The request must contain the parameter {parameter}."
        ))
    }

    pub(crate) fn invalid(parameter: &str, value: impl Display, reason: impl Display) -> Self {
        let value = value.to_string();
        PARAMETER.because(format!(
            "Value {} for parameter {parameter} is invalid. Reason: {reason}",
            quoted(&value)
        ))
    }

    /// For a feature of SQS that Qute lacks.
    pub(crate) fn unsupported(feature: &str, remedy: &str) -> Self {
        UNSUPPORTED.because(format!("Qute has no {feature}: {remedy}."))
    }
}

pub(crate) fn quoted(text: &str) -> &str {
    text.split_at(text.floor_char_boundary(QUOTED_BYTES_MAX)).0
}

impl From<&qute_client::Error> for Error {
    fn from(error: &qute_client::Error) -> Self {
        let kind = match (raw::code(error), error.kind()) {
            (Code::UnknownTopic, _) | (_, ErrorKind::Recreated) => return Self::no_queue(),
            (Code::Throttled, _) => THROTTLED,
            (_, ErrorKind::Denied) => DENIED,
            (_, ErrorKind::Invalid | ErrorKind::TooLarge) => PARAMETER,
            _ => UNAVAILABLE,
        };
        kind.because(error.to_string())
    }
}

impl From<qute_client::Error> for Error {
    fn from(error: qute_client::Error) -> Self {
        Self::from(&error)
    }
}

impl From<LoginError> for Error {
    fn from(error: LoginError) -> Self {
        match error {
            LoginError::Refused(cause) => UNKNOWN_KEY.because(format!(
                "The brokers refuse the token of this key pair: {cause}"
            )),
            error => UNAVAILABLE.because(format!("The login has failed: {error}")),
        }
    }
}
