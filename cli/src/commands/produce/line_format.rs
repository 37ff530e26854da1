//! How a line becomes a record.

use std::sync::Once;

use bytes::{Buf as _, Bytes};
use qute_client::Record;
use qute_input::file::BYTE_ORDER_MARK;
use qute_proto::batch::BATCH_BYTES_MAX;

use super::ending::Stop;
use super::json_frames::JSON_LINE_BYTES_MAX;
use super::kafka_dump::KafkaDump;
use super::key_order::KeyOrder;
use crate::lines::split_key;
use crate::output::say;
use crate::text::record_json;

/// What a line holds.
pub(super) enum LineFormat {
    Value,
    Keyed {
        delimiter: Vec<u8>,
        /// Without a value the line is the tombstone of its key.
        tombstones: bool,
    },
    Json {
        keeps_partitions: bool,
        order: KeyOrder,
        /// `None` if the topic has only one partition.
        dump: Option<KafkaDump>,
    },
}

impl LineFormat {
    pub(super) fn line_bytes_max(&self) -> usize {
        match self {
            Self::Value => BATCH_BYTES_MAX,
            Self::Keyed { delimiter, .. } => BATCH_BYTES_MAX + delimiter.len(),
            Self::Json { .. } => JSON_LINE_BYTES_MAX,
        }
    }

    /// Completes `record`, which has what the flags give to all. `None`: the line is blank, and holds no record.
    pub(super) fn record(
        &mut self,
        number: u64,
        mut line: Bytes,
        mut record: Record,
    ) -> Result<Option<Record>, Stop> {
        // Files that were joined have one at each of their beginnings.
        if line.starts_with(BYTE_ORDER_MARK) {
            static WARNING: Once = Once::new();
            let fate = match self {
                Self::Value => {
                    "which stays in its value; `sed 's/^\\xef\\xbb\\xbf//'` removes such marks"
                }
                Self::Keyed { .. } | Self::Json { .. } => {
                    line.advance(BYTE_ORDER_MARK.len());
                    "which is skipped"
                }
            };
            WARNING.call_once(|| {
                say(format_args!(
                    "warning: line {number} begins with a byte order mark, {fate}"
                ))
            });
        }
        match self {
            Self::Value => record.value = Some(line),
            Self::Keyed {
                delimiter,
                tombstones,
            } => {
                (record.key, record.value) =
                    split(line, delimiter, *tombstones).ok_or(Stop::NoKey { number })?;
            }
            Self::Json { .. } if line.trim_ascii().is_empty() => return Ok(None),
            Self::Json {
                keeps_partitions,
                order,
                dump,
            } => {
                let (read, is_of_kafka) = record_json::parse_any(&line)
                    .map_err(|reason| Stop::NoRecord { number, reason })?;
                if *keeps_partitions {
                    let reason = "--keep-partitions needs the field `partition`";
                    record.partition = Some(read.partition.ok_or_else(|| Stop::NoRecord {
                        number,
                        reason: reason.to_owned(),
                    })?);
                }
                let key = read.key.as_deref();
                let warning = match (dump, read.partition) {
                    (Some(dump), Some(original)) if is_of_kafka && record.partition.is_none() => {
                        record.partition = dump.partition(key, original);
                        dump.warning(key, original)
                    }
                    (_, Some(original)) => {
                        key.and_then(|key| order.check(key, original, *keeps_partitions))
                    }
                    (_, None) => None,
                };
                if let Some(warning) = warning {
                    say(format_args!("warning: line {number}: {warning}"));
                }
                record.headers = super::delay::merged(number, read.headers, record.headers);
                (record.key, record.value) = (read.key, read.value);
                record.timestamp = read.timestamp;
                record.mark_copy(|| record_json::topic_of(&line));
            }
        }
        Ok(Some(record))
    }
}

/// Key and value of a line; `None`: it has no key and needs one.
fn split(
    line: Bytes,
    delimiter: &[u8],
    tombstones: bool,
) -> Option<(Option<Bytes>, Option<Bytes>)> {
    let (key, value) = split_key(&line, delimiter);
    match (tombstones, key) {
        (false, key) => Some((key, Some(value))),
        (true, Some(key)) => Some((Some(key), (!value.is_empty()).then_some(value))),
        (true, None) if line.is_empty() => None,
        (true, None) => Some((Some(line), None)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(tombstones: bool, line: &'static str) -> Option<(Option<Bytes>, Option<Bytes>)> {
        super::split(Bytes::from_static(line.as_bytes()), b"::", tombstones)
    }

    fn pair(
        key: Option<&'static str>,
        value: Option<&'static str>,
    ) -> Option<(Option<Bytes>, Option<Bytes>)> {
        Some((key.map(Bytes::from), value.map(Bytes::from)))
    }

    #[test]
    fn line_without_delimiter_is_a_value_and_with_tombstones_a_key() {
        assert_eq!(split(false, "plain"), pair(None, Some("plain")));
        assert_eq!(split(true, "plain"), pair(Some("plain"), None));
    }

    #[test]
    fn empty_value_stays_empty_and_with_tombstones_is_absent() {
        assert_eq!(split(false, "k::"), pair(Some("k"), Some("")));
        assert_eq!(split(true, "k::"), pair(Some("k"), None));
        assert_eq!(split(true, "::"), pair(Some(""), None));
    }

    #[test]
    fn line_with_a_value_is_written_as_ever() {
        for tombstones in [false, true] {
            assert_eq!(split(tombstones, "k::v"), pair(Some("k"), Some("v")));
        }
    }

    #[test]
    fn blank_line_is_a_value_but_no_tombstone() {
        assert_eq!(split(false, ""), pair(None, Some("")));
        assert_eq!(split(true, ""), None);
    }
}
