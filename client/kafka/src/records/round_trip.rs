//! The codec's entry for fuzzers.

#![allow(
    clippy::unwrap_used,
    reason = "a panic is how a fuzzer learns of a fault"
)]

use bytes::{Buf as _, Bytes, BytesMut};
use qute_client::raw;
use qute_proto::batch::{BatchView, ProducerStamp, RECORD_BYTES_MAX};

use super::{
    COUNTED_FROM, Compression, Error, HEADER_BYTES, Incoming, Rules, encode, encode_batch,
    encoded_bytes_max,
};

pub(super) const ANY_TOPIC: Rules = Rules {
    record_bytes_max: RECORD_BYTES_MAX,
    needs_keys: false,
    timestamps: super::Timestamps::Within(i64::MIN, i64::MAX),
};

/// Repairs the length and the checksum, and panics unless an accepted batch survives the way back and forth.
pub(crate) fn fuzz(input: &[u8]) {
    let mut input = BytesMut::from(input);
    let _ = Incoming::parse(&input.clone().freeze());
    if input.len() >= HEADER_BYTES {
        encode::seal(&mut input, 0);
    }
    if let Ok(first) = stored(&input.freeze(), 1 << 20) {
        let mut rest = fetched(&first, 0, Compression::None);
        let mut expected = first.records().unwrap();
        while !rest.is_empty() {
            let length = rest.slice(COUNTED_FROM - 4..).get_u32() as usize;
            let second = stored(&rest.split_to(COUNTED_FROM + length), 8 << 20).unwrap();
            for record in second.records().unwrap() {
                let expected = expected.next().unwrap().unwrap();
                assert_eq!(record.unwrap().as_ref(), expected.as_ref());
            }
        }
        assert!(expected.next().is_none());
    }
}

pub(super) fn stored(batch: &Bytes, bytes_max: usize) -> Result<BatchView, Error> {
    let batch = Incoming::parse(batch)?.convert(ANY_TOPIC, bytes_max)?;
    Ok(BatchView::parse(batch.seal(ProducerStamp::NONE)).unwrap())
}

pub(super) fn fetched(stored: &BatchView, from_offset: u64, codec: Compression) -> Bytes {
    let batch = raw::Batch {
        base_offset: 0,
        broker_time_ms: 0,
        batch: stored.clone(),
    };
    let mut out = BytesMut::new();
    encode_batch(&mut out, &batch, from_offset, codec).unwrap();
    assert!(out.len() <= encoded_bytes_max(stored.header()));
    out.freeze()
}
