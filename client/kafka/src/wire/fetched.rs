//! The answer to a Fetch in pieces, so that its records are not copied into the frame.
//!
//! The answer is encoded without its large record sets. Records are the last field of a partition, partitions that of a topic, and
//! topics that of the answer, so their places follow from the sizes, counted from the end.

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::FetchResponse;
use qute_proto::batch::varint;

use super::{Header, Response};
use crate::error::{Close, Reason};

/// Copying less is cheaper than a system call.
pub(crate) const PIECE_BYTES_MIN: usize = 32 << 10;
/// From this version on, lengths are varints, and each struct ends with the count of its tagged fields: 0.
const FLEXIBLE_SINCE: i16 = 12;

/// The answer to a Fetch.
pub(crate) struct Fetched {
    /// Without records.
    pub(crate) response: FetchResponse,
    /// The records of each partition of the response, in pieces.
    pub(crate) record_sets: Vec<Vec<Bytes>>,
}

impl Header {
    /// The bytes of [`Self::answer`].
    pub(crate) fn answer_fetch(self, fetched: Fetched) -> Result<Vec<Bytes>, Close> {
        let Fetched {
            mut response,
            mut record_sets,
        } = fetched;
        let is_flexible = self.version >= FLEXIBLE_SINCE;
        let (tag_bytes, length_bytes) = if is_flexible { (1, 1) } else { (0, 4) };
        let size = |it: &dyn Response| {
            it.size(self.version)
                .map_err(|error| self.fault(Reason::Failed, &error))
        };
        let (mut taken, mut after_topic) = (Vec::new(), tag_bytes);
        for topic in response.responses.iter_mut().rev() {
            let mut after_partition = after_topic + tag_bytes;
            for partition in topic.partitions.iter_mut().rev() {
                let records = record_sets.pop().unwrap_or_default();
                match &records[..] {
                    [] => {}
                    [small] if small.len() < PIECE_BYTES_MIN => {
                        partition.records = Some(small.clone())
                    }
                    _ => taken.push((after_partition + tag_bytes, records)),
                }
                after_partition += size(partition)?;
            }
            after_topic += size(topic)?;
        }
        let mut rest = self.answer(&response, usize::MAX)?;
        if taken.is_empty() {
            return Ok(vec![rest]);
        }
        rest = rest.slice(4..);
        let mut pieces = Vec::with_capacity(3 * taken.len() + 2);
        for (after, records) in taken.into_iter().rev() {
            let mut before = rest.split_to(rest.len() - after);
            before.truncate(before.len() - length_bytes);
            let (mut length, bytes) = (BytesMut::new(), total_bytes(&records) as u64);
            match is_flexible {
                true => varint::put(&mut length, bytes + 1),
                false => length.put_uint(bytes, 4),
            }
            pieces.extend([before, length.freeze()].into_iter().chain(records));
        }
        pieces.push(rest);
        let bytes = i32::try_from(total_bytes(&pieces))
            .map_err(|_| self.fault(Reason::Limit, "its answer is too large"))?;
        pieces.insert(0, Bytes::copy_from_slice(&bytes.to_be_bytes()));
        Ok(pieces)
    }
}

fn total_bytes(pieces: &[Bytes]) -> usize {
    pieces.iter().map(Bytes::len).sum()
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::ApiKey;
    use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};

    use super::*;
    use crate::wire::OFFERED;

    #[test]
    fn pieces_are_the_whole_answer_in_each_version() {
        const LARGE: usize = PIECE_BYTES_MIN;
        let topic = |sizes: &[usize]| {
            let partitions = (0_u8..).zip(sizes).map(|(number, size)| {
                PartitionData::default()
                    .with_partition_index(number.into())
                    .with_records(Some(vec![number; *size].into()))
            });
            FetchableTopicResponse::default().with_partitions(partitions.collect())
        };
        let sizes: [&[usize]; 4] = [&[LARGE, 0, 3 << 20, LARGE - 1], &[], &[7; 200], &[LARGE]];
        let response = FetchResponse::default().with_responses(sizes.map(topic).into());
        let fetched = || {
            let mut response = response.clone();
            let partitions = response
                .responses
                .iter_mut()
                .flat_map(|it| &mut it.partitions);
            let record_sets = Vec::from_iter(partitions.map(|it| {
                let records = it.records.replace(Bytes::new()).unwrap();
                Vec::from_iter(records.chunks(2 << 20).map(|it| records.slice_ref(it)))
            }));
            Fetched {
                response,
                record_sets,
            }
        };
        let api = OFFERED.iter().find(|it| it.key == ApiKey::Fetch).unwrap();
        for version in api.versions.clone() {
            let header = Header {
                key: api.key,
                version,
                correlation_id: 9,
            };
            let pieces = header.answer_fetch(fetched()).unwrap();
            assert_eq!(pieces.len(), 12);
            assert!(pieces.concat() == header.answer(&response, usize::MAX).unwrap());
        }
    }
}
