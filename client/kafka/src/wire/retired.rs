//! The versions below the offered ones, which `kafka-protocol` lacks. A client sends them if it is pinned to an old Kafka.
//!
//! After a closed connection it would retry without a word, so each partition or topic gets `UNSUPPORTED_VERSION`.
//! Two requests are served, because kafka-python does not raise their errors:
//! - ListOffsets, which it would retry for ever. The Fetch that follows is refused.
//! - DescribeConfigs, whose error it would take for an empty list.

use bytes::Bytes;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{
    ApiKey, DescribeConfigsResponse, ListOffsetsRequest, ListOffsetsResponse, TopicName,
};
use kafka_protocol::protocol::Decodable;

use super::check::Cursor;
use super::check::Field::{self, Blob, List, Rows, Since, Text};
use super::encoded::Encoded;
use super::offered::{FLAG, I8, I16, I32, I64};
use super::{Header, Request};
use crate::error::{Close, Reason, ResponseError};

const NO_THROTTLE: i32 = 0;

/// The layout of all retired versions of a request. The outer array holds what the answer has to name.
pub(super) fn fields(key: ApiKey) -> Option<&'static [Field]> {
    Some(match key {
        ApiKey::Produce => &[I16, I32, Rows(&[Text, Rows(&[I32, Blob])])],
        ApiKey::Fetch => &[
            I32,
            I32,
            I32,
            Since(3, &I32),
            Rows(&[Text, Rows(&[I32, I64, I32])]),
        ],
        ApiKey::ListOffsets => &[I32, Rows(&[Text, Rows(&[I32, I64, I32])])],
        ApiKey::OffsetCommit => &[
            Text,
            Since(1, &I32),
            Since(1, &Text),
            Rows(&[Text, Rows(&[I32, I64, Since(1, &I64), Text])]),
        ],
        ApiKey::OffsetFetch => &[Text, Rows(&[Text, Rows(&[I32])])],
        ApiKey::CreateTopics => &[
            Rows(&[
                Text,
                I32,
                I16,
                Rows(&[I32, List(&I32)]),
                Rows(&[Text, Text]),
            ]),
            I32,
            Since(1, &FLAG),
        ],
        ApiKey::DeleteTopics => &[Rows(&[Text]), I32],
        ApiKey::DescribeConfigs => &[Rows(&[I8, Text, List(&Text)])],
        _ => return None,
    })
}

/// Takes a body that has passed the check, which has also limited its elements.
pub(super) fn decode(header: Header, body: &[u8], cause: String) -> Result<Request, Close> {
    let mut cursor = Cursor::new(body, usize::MAX);
    cursor.begin_body(header.version, false)?;
    match header.key {
        ApiKey::ListOffsets => list_offsets(&mut cursor).map(Request::RetiredListOffsets),
        // Version 1 only adds a flag at the end.
        ApiKey::DescribeConfigs => Decodable::decode(&mut Bytes::from([body, &[0]].concat()), 1)
            .map(Request::RetiredDescribeConfigs)
            .map_err(|error| header.fault(Reason::Malformed, &error.to_string())),
        // With `acks=0`, the producer reads no answer.
        ApiKey::Produce if body.starts_with(&[0, 0]) => Err(Reason::Unsupported.because(cause)),
        _ => {
            let refusal = refusal(header, &mut cursor, &cause)?;
            Ok(Request::Retired { refusal, cause })
        }
    }
}

fn refusal(header: Header, cursor: &mut Cursor<'_>, cause: &str) -> Result<Encoded, Close> {
    let (api, mut answer) = ((header.key, header.version), Encoded::default());
    if matches!(api, (ApiKey::Fetch, 1..)) {
        answer.int32(NO_THROTTLE);
    }
    for field in fields(header.key).unwrap_or_default() {
        match field {
            Rows(row) => refuse_rows(api, cursor, row, cause, &mut answer)?,
            field => cursor.field(field)?,
        }
    }
    if matches!(api, (ApiKey::Produce, 1..)) {
        answer.int32(NO_THROTTLE);
    }
    Ok(answer)
}

fn refuse_rows(
    api: (ApiKey, i16),
    cursor: &mut Cursor<'_>,
    row: &[Field],
    cause: &str,
    answer: &mut Encoded,
) -> Result<(), Close> {
    let (count, code) = (cursor.array()?, ResponseError::UnsupportedVersion.code());
    answer.count(count);
    for _ in 0..count {
        if let [Text, Rows(partition)] = row {
            answer.text(cursor.text()?);
            refuse_rows(api, cursor, partition, cause, answer)?;
            continue;
        }
        let (name, rest) = row.split_at(1);
        let name = cursor.bytes_of(name)?;
        cursor.fields(rest)?;
        // Offsets and times are -1. Records and metadata are empty.
        match api {
            (ApiKey::Produce, 2) => answer.raw(name).int16(code).int64(-1).int64(-1),
            (ApiKey::Produce, _) => answer.raw(name).int16(code).int64(-1),
            (ApiKey::Fetch, _) => answer.raw(name).int16(code).int64(-1).count(0),
            (ApiKey::OffsetFetch, _) => answer.raw(name).int64(-1).text(b"").int16(code),
            (ApiKey::CreateTopics, 1) => answer.raw(name).int16(code).text(cause.as_bytes()),
            _ => answer.raw(name).int16(code),
        };
    }
    Ok(())
}

fn list_offsets(cursor: &mut Cursor<'_>) -> Result<ListOffsetsRequest, Close> {
    let mut request = ListOffsetsRequest::default().with_replica_id(cursor.int32()?.into());
    for _ in 0..cursor.array()? {
        let name = str::from_utf8(cursor.text()?)
            .map_err(|_| Reason::Malformed.because("the name of a topic is not UTF-8"))?;
        let mut topic = ListOffsetsTopic::default().with_name(TopicName(name.to_owned().into()));
        for _ in 0..cursor.array()? {
            let (index, time, _offsets_max) = (cursor.int32()?, cursor.int64()?, cursor.int32()?);
            let partition = ListOffsetsPartition::default().with_partition_index(index);
            topic.partitions.push(partition.with_timestamp(time));
        }
        request.topics.push(topic);
    }
    Ok(request)
}

/// The answer to [`Request::RetiredListOffsets`], in which each partition has a list of offsets.
pub(crate) fn listed_offsets(response: ListOffsetsResponse) -> Encoded {
    let mut answer = Encoded::default();
    answer.count(response.topics.len());
    for topic in response.topics {
        answer
            .text(topic.name.as_bytes())
            .count(topic.partitions.len());
        for it in topic.partitions {
            answer.int32(it.partition_index).int16(it.error_code);
            match it.offset {
                ..0 => answer.count(0),
                offset => answer.count(1).int64(offset),
            };
        }
    }
    answer
}

/// The answer to [`Request::RetiredDescribeConfigs`], with a flag in place of each config's source.
pub(crate) fn described_configs(response: DescribeConfigsResponse) -> Encoded {
    const DEFAULT_CONFIG: i8 = 5;
    let mut answer = Encoded::default();
    answer.int32(NO_THROTTLE).count(response.results.len());
    for result in response.results {
        answer
            .int16(result.error_code)
            .optional(result.error_message.as_deref())
            .raw(&result.resource_type.to_be_bytes())
            .text(result.resource_name.as_bytes())
            .count(result.configs.len());
        for it in result.configs {
            let is_default = it.config_source == DEFAULT_CONFIG;
            answer
                .text(it.name.as_bytes())
                .optional(it.value.as_deref())
                .raw(&[it.read_only, is_default, it.is_sensitive].map(u8::from));
        }
    }
    answer
}
