//! Refusals by the state machine. They are part of the reply, so they do not fail the command's entry.

use crate::internal::GroupsReply;
use crate::v1::{self, ErrorCode};

pub(super) fn refuse<T>(code: ErrorCode, message: impl Into<String>) -> Result<T, v1::Error> {
    Err(v1::Error::new(code, message))
}

/// The reply to a command that was refused as a whole.
pub(super) fn refused_reply(refused: v1::Error) -> GroupsReply {
    GroupsReply {
        code: refused.code,
        message: refused.message,
        ..GroupsReply::default()
    }
}

/// The reply for one item, if the command's other items were not refused.
pub(super) fn refused_item(refused: v1::Error) -> v1::OffsetCommitted {
    v1::OffsetCommitted {
        offset: 0,
        error: Some(refused),
    }
}
