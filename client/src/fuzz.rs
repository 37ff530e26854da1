//! What `tests/fuzz` calls with arbitrary bytes. Nothing here may panic.

use qute_proto::internal::CommitMetadata;

use crate::trace_context::TraceContext;

/// Texts that other programs have written: metadata of a committed offset, and headers of records.
pub fn texts(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let _ = CommitMetadata::new(&text).finished(u64::from(data.first().copied().unwrap_or(0)));
    let (parent, state) = text.split_once('\n').unwrap_or((&text, ""));
    let _ = TraceContext::parse(parent, Some(state));
}

#[cfg(test)]
mod tests {
    include!("../../tests/fuzz/replay.rs");

    #[test]
    fn corpus_is_read_without_a_panic() {
        replay("texts", super::texts);
    }
}
