//! Records that name and verify themselves.
//!
//! ```text
//!  value: producer (4) | sequence (4) | length of the filler (2) | key (0 or 1) | filler: these fields, repeated
//! ```

use std::time::{Duration, UNIX_EPOCH};

use bytes::{Buf as _, BufMut as _};
use qute_client::{ConsumedRecord, Record};
use qute_proto::batch::RecordHeader;

use crate::history::{Event, History, RecordId, Sent};

/// Records that a record is sent, and then makes it: the checkers count its delay from that entry.
pub(super) fn announce(history: &History, id: RecordId, sent: &Sent) -> Record {
    history.record(Event::Sent(id, sent.clone()));
    record(id, sent)
}

pub(super) fn record(id: RecordId, sent: &Sent) -> Record {
    let mut record =
        Record::to(&sent.topic).value(value(id, sent.key.as_slice(), sent.filler_bytes));
    record.partition = sent.partition;
    record.key = sent.key.map(|key| vec![key].into());
    // Some records are backfilled, so that timestamps do not rise along a log.
    if id.sequence % 5 == 1 {
        record.timestamp = Some(UNIX_EPOCH - Duration::from_secs(id.sequence.into()));
    }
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
    use std::thread;
    use std::time::SystemTime;

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a real thread waits for a lock")]
    fn delay_counts_from_the_entry_when_the_history_is_busy() {
        let id = RecordId {
            producer: 1,
            sequence: 3,
        };
        let sent = Sent {
            program: "producer".into(),
            topic: "t1".into(),
            partition: None,
            key: None,
            filler_bytes: 0,
            limit: None,
        };
        let history = History::default();
        let (record, freed) = thread::scope(|scope| {
            let busy = history.hold();
            let sender = scope.spawn(|| announce(&history, id, &sent));
            thread::sleep(Duration::from_millis(50));
            let freed = SystemTime::now();
            drop(busy);
            (sender.join().unwrap(), freed)
        });
        let due_ms = |record: Record| -> u64 {
            let text = record.headers[0].value.as_deref().unwrap();
            std::str::from_utf8(text).unwrap().parse().unwrap()
        };
        let earliest = Record::to("t1").deliver_at(freed + id.delay().unwrap());
        assert!(due_ms(record) >= due_ms(earliest));
    }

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
