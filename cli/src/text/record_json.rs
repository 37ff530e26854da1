//! A record as one JSON object (`--output jsonl` and `json`, `--input jsonl`).
//!
//! Keys and values are strings where they are UTF-8, `{"base64": "..."}` where they are not, and
//! null where they are absent, so that every record can be told from every other.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use qute_proto::batch::RecordHeader;
use serde::de::{Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::format::Fields;
pub use super::parsed_record::ParsedRecord;
use super::parsed_record::reason;
use super::time::from_unix_ms;

#[derive(Serialize)]
struct JsonRecord<'a> {
    topic: &'a str,
    partition: u32,
    offset: u64,
    timestamp_ms: i64,
    key: Option<Binary<'a>>,
    value: Option<Binary<'a>>,
    headers: Vec<Header<'a>>,
}

#[derive(Serialize)]
struct Header<'a> {
    name: &'a str,
    value: Option<Binary<'a>>,
}

/// Bytes: a string where they are UTF-8, `{"base64": "..."}` where they are not.
pub(crate) struct Binary<'a>(pub(crate) &'a [u8]);

#[derive(Serialize)]
struct Base64 {
    base64: String,
}

impl Serialize for Binary<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => Base64 {
                base64: STANDARD.encode(self.0),
            }
            .serialize(serializer),
        }
    }
}

/// Appends the record to `out`, without a newline.
pub fn render(record: &Fields<'_>, out: &mut Vec<u8>) {
    let line = JsonRecord {
        topic: record.topic,
        partition: record.partition,
        offset: record.offset,
        timestamp_ms: record.timestamp_ms,
        key: record.key.map(Binary),
        value: record.value.map(Binary),
        headers: record
            .headers
            .iter()
            .map(|header| Header {
                name: &header.name,
                value: header.value.as_deref().map(Binary),
            })
            .collect(),
    };
    // Strings and numbers into a vector: neither can fail.
    let _ = serde_json::to_writer(out, &line);
}

/// `value` is required and other fields are refused, so that JSON of another kind does not become empty records.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `value`")]
struct InputRecord {
    #[serde(default, rename = "topic")]
    _topic: IgnoredAny,
    #[serde(default, rename = "offset")]
    _offset: IgnoredAny,
    partition: Option<u32>,
    timestamp_ms: Option<i64>,
    #[serde(default, deserialize_with = "binary")]
    key: Option<Bytes>,
    #[serde(deserialize_with = "binary")]
    value: Option<Bytes>,
    headers: Option<Vec<InputHeader>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `name` and `value`")]
struct InputHeader {
    name: String,
    #[serde(default, deserialize_with = "binary")]
    value: Option<Bytes>,
}

fn binary<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Bytes>, D::Error> {
    #[derive(Deserialize)]
    #[serde(
        untagged,
        expecting = r#"a key or a value is a string, {"base64": "..."} or null"#
    )]
    enum Form {
        Text(String),
        // A struct would also be read from an array.
        Encoded(BTreeMap<Base64Field, String>),
    }
    #[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
    enum Base64Field {
        #[serde(rename = "base64")]
        Name,
    }
    match Option::<Form>::deserialize(deserializer)? {
        None => Ok(None),
        Some(Form::Text(text)) => Ok(Some(text.into())),
        Some(Form::Encoded(it)) => match STANDARD.decode(
            it.get(&Base64Field::Name)
                .ok_or_else(|| D::Error::missing_field("base64"))?,
        ) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(D::Error::custom(format!("no base64: {error}"))),
        },
    }
}

/// Reads what [`render`], `kcat -J` or rpk writes. Only `value` is required; topic and offset are ignored.
///
/// # Errors
/// What is wrong, and in which column.
pub fn parse(line: &[u8]) -> Result<ParsedRecord, String> {
    parse_any(line).map(|(record, _)| record)
}

/// The topic from which a line was exported.
pub(crate) fn topic_of(line: &[u8]) -> Option<std::sync::Arc<str>> {
    let object: serde_json::Value = serde_json::from_slice(line).ok()?;
    Some(object.get("topic")?.as_str()?.into())
}

/// As [`parse`], and says whether the record comes from one of Kafka's tools.
pub(crate) fn parse_any(line: &[u8]) -> Result<(ParsedRecord, bool), String> {
    if line == b"[" {
        return Err("it is no JSON object, but an array that is never closed".to_owned());
    }
    // serde would take the items of an array for the fields.
    if !line.trim_ascii_start().starts_with(b"{") {
        return Err("it is no JSON object".to_owned());
    }
    let read: InputRecord = match serde_json::from_slice(line) {
        Ok(read) => read,
        Err(error) => {
            let record = super::kafka_json::parse(line).unwrap_or_else(|| Err(reason(error)))?;
            return Ok((record, true));
        }
    };
    let timestamp = read
        .timestamp_ms
        .map(|ms| from_unix_ms(ms).ok_or("`timestamp_ms` is no time"));
    let headers = read.headers.into_iter().flatten();
    let record = ParsedRecord {
        partition: read.partition,
        timestamp: timestamp.transpose()?,
        key: read.key,
        value: read.value,
        headers: headers
            .map(|it| RecordHeader {
                name: it.name,
                value: it.value,
            })
            .collect(),
    };
    Ok((record, false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn render_tells_absent_empty_text_and_binary_apart() {
        let mut record = Fields {
            topic: "t",
            partition: 1,
            offset: 2,
            key: None,
            value: Some(b""),
            timestamp_ms: -3,
            headers: &[RecordHeader {
                name: "h".to_owned(),
                value: None,
            }],
        };
        let mut out = Vec::new();
        render(&record, &mut out);
        out.push(b'\n');
        record.key = Some(b"a\n\"");
        record.value = Some(b"\xff\x00");
        record.headers = &[];
        render(&record, &mut out);
        let expected = concat!(
            r#"{"topic":"t","partition":1,"offset":2,"timestamp_ms":-3,"key":null,"value":"","headers":[{"name":"h","value":null}]}"#,
            "\n",
            r#"{"topic":"t","partition":1,"offset":2,"timestamp_ms":-3,"key":"a\n\"","value":{"base64":"/wA="},"headers":[]}"#
        );
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn parse_gives_what_was_rendered() {
        let forms: [Option<&[u8]>; 4] = [
            None,
            Some(b""),
            Some("a\n\"\0\u{1f600}".as_bytes()),
            Some(b"\xff\0"),
        ];
        let owned = |it: Option<&[u8]>| it.map(Bytes::copy_from_slice);
        let headers = forms.map(|it| RecordHeader {
            name: "same".to_owned(),
            value: owned(it),
        });
        for ((key, value), timestamp_ms) in
            forms
                .into_iter()
                .zip(forms.into_iter().rev())
                .zip([i64::MIN, -1, 0, i64::MAX])
        {
            let mut line = Vec::new();
            render(
                &Fields {
                    topic: "t",
                    partition: 7,
                    offset: 2,
                    key,
                    value,
                    timestamp_ms,
                    headers: &headers,
                },
                &mut line,
            );
            let expected = ParsedRecord {
                partition: Some(7),
                timestamp: from_unix_ms(timestamp_ms),
                key: owned(key),
                value: owned(value),
                headers: headers.to_vec(),
            };
            assert_eq!(parse(&line), Ok(expected));
        }
    }

    #[test]
    fn parse_refuses_other_json_with_the_reason() {
        assert!(parse(br#"{"value": null}"#).is_ok());
        for (line, says) in [
            ("[", "no JSON object"),
            (
                r#"{"timestamp": 5, "value": "v"}"#,
                "unknown field `timestamp`",
            ),
            (
                r#"{"offset": 0, "payload": {"id": 1}}"#,
                "in the form of `kcat -J`",
            ),
            ("{}", "missing field `value`"),
            (r#"{"value": "v", "keys": "k"}"#, "unknown field `keys`"),
            (r#"{"value": {"id": 1}}"#, "a key or a value is a string"),
            (r#"{"value": ["abcd"]}"#, "a key or a value is a string"),
            (r#"{"value": {}}"#, "missing field `base64`"),
            (r#"{"value": {"base64": "?"}}"#, "no base64"),
            (
                r#"{"value": "v", "headers": {"a": "b"}}"#,
                "expected a sequence",
            ),
            (r#"{"value": "v"} x"#, "at column 16"),
        ] {
            let error = parse(line.as_bytes()).unwrap_err();
            assert!(error.contains(says), "{line}: {error}");
        }
    }
}
