//! Records that name and verify themselves.
//!
//! ```text
//!  value: producer (4) | sequence (4) | length of the filler (2) | key (0 or 1) | filler: these fields, repeated
//! ```

use bytes::{Buf as _, BufMut as _};
use qute_client::{ConsumedRecord, Record};
use qute_proto::batch::RecordHeader;

use crate::history::{RecordId, Sent};

pub(super) fn record(id: RecordId, sent: &Sent) -> Record {
    let mut record =
        Record::to(&sent.topic).value(value(id, sent.key.as_slice(), sent.filler_bytes));
    record.partition = sent.partition;
    record.key = sent.key.map(|key| vec![key].into());
    match id.delay() {
        Some(delay) => record.deliver_at(qute_env::time::wall_clock() + delay),
        None => record,
    }
}

pub(super) fn identify(record: &ConsumedRecord) -> Option<RecordId> {
    identify_parts(
        record.key.as_deref(),
        record.value.as_deref(),
        &record.headers,
    )
}

/// A dead letter has an id of its own.
pub(super) fn identify_parts(
    key: Option<&[u8]>,
    stored: Option<&[u8]>,
    headers: &[RecordHeader],
) -> Option<RecordId> {
    let is_dead_letter = headers.iter().any(|it| it.name == "qute-dead-letter-topic");
    parse(key, stored).map(|id| {
        if is_dead_letter {
            id.to_dead_letter()
        } else {
            id
        }
    })
}

/// `None` unless [`record`] makes exactly this key and this value.
fn parse(key: Option<&[u8]>, stored: Option<&[u8]>) -> Option<RecordId> {
    let mut header = stored?;
    let id = RecordId {
        producer: header.try_get_u32().ok()?,
        sequence: header.try_get_u32().ok()?,
    };
    let filler_bytes = header.try_get_u16().ok()?;
    (stored? == value(id, key.unwrap_or_default(), filler_bytes)).then_some(id)
}

fn value(id: RecordId, key: &[u8], filler_bytes: u16) -> Vec<u8> {
    let mut value = Vec::new();
    value.put_u32(id.producer);
    value.put_u32(id.sequence);
    value.put_u16(filler_bytes);
    value.put_slice(key);
    let length = value.len() + usize::from(filler_bytes);
    let mut value = value.repeat(length.div_ceil(value.len()));
    value.truncate(length);
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identify_refuses_a_changed_key_byte_or_length() {
        let id = RecordId {
            producer: 3,
            sequence: 9,
        };
        let (key, whole) = (Some(&[7][..]), value(id, &[7], 30));
        assert_eq!(parse(key, Some(&whole)), Some(id));
        assert_eq!(parse(None, Some(&whole)), None);
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            assert_eq!(parse(key, Some(&changed)), None);
            assert_eq!(parse(key, Some(&whole[..at])), None);
        }
    }
}
