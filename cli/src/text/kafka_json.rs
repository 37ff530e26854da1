//! A record as `kcat -J` and `rpk topic consume` print it. Its place is required, so that JSON of another kind is not taken for one.

use qute_proto::batch::RecordHeader;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::parsed_record::{ParsedRecord, reason};
use super::time::from_unix_ms;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KafkaRecord {
    #[serde(rename = "topic")]
    _topic: IgnoredAny,
    #[serde(rename = "offset")]
    _offset: IgnoredAny,
    #[serde(default, rename = "tstype")]
    _time_type: IgnoredAny,
    #[serde(default, rename = "broker")]
    _broker: IgnoredAny,
    partition: u32,
    /// Unix milliseconds, or -1.
    #[serde(alias = "ts")]
    timestamp: Option<i64>,
    key: Option<String>,
    #[serde(alias = "payload")]
    value: Option<String>,
    headers: Option<Headers>,
}

#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "headers are names and values in turn, or objects with `key` and `value`"
)]
enum Headers {
    InTurn(Vec<Option<String>>),
    Objects(Vec<Header>),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    key: String,
    value: Option<String>,
}

/// `None` if the object has no field that tells these forms from Qute's.
pub(super) fn parse(line: &[u8]) -> Option<Result<ParsedRecord, String>> {
    let fields: std::collections::BTreeMap<String, IgnoredAny> =
        serde_json::from_slice(line).ok()?;
    let has = |name: &str| fields.contains_key(name);
    let form = match has("offset") {
        true if has("payload") => "kcat -J",
        true if has("timestamp") => "rpk",
        _ => return None,
    };
    Some(read(line).map_err(|error| format!("in the form of `{form}`: {error}")))
}

fn read(line: &[u8]) -> Result<ParsedRecord, String> {
    let read: KafkaRecord = serde_json::from_slice(line).map_err(reason)?;
    let header = |name, value: Option<String>| RecordHeader {
        name,
        value: value.map(Into::into),
    };
    let headers = match read.headers {
        None => Vec::new(),
        Some(Headers::Objects(all)) => all.into_iter().map(|it| header(it.key, it.value)).collect(),
        Some(Headers::InTurn(all)) => {
            let pairs = all.chunks(2).map(|pair| match pair {
                [Some(name), value] => Ok(header(name.clone(), value.clone())),
                _ => Err("a header lacks its name or its value"),
            });
            pairs.collect::<Result<_, _>>()?
        }
    };
    Ok(ParsedRecord {
        partition: Some(read.partition),
        timestamp: read.timestamp.filter(|it| *it != -1).and_then(from_unix_ms),
        key: read.key.map(Into::into),
        value: read.value.map(Into::into),
        headers,
    })
}
