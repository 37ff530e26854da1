//! A record as pages get it: the JSON of `qute consume`, with a few more fields. Pure.

use qute_client::ConsumedRecord;
use serde_json::{Value, json};

use crate::text::format::Fields;
use crate::text::record_json;

/// Of a key or a value in a list.
const PREVIEW_BYTES: usize = 240;

pub(super) fn whole(record: &ConsumedRecord) -> Value {
    with_fields(record, &Fields::from(record))
}

/// For lists: without headers, and with the beginning of key and value.
pub(super) fn preview(record: &ConsumedRecord) -> Value {
    let whole = Fields::from(record);
    let short = Fields {
        key: whole.key.map(beginning),
        value: whole.value.map(beginning),
        headers: &[],
        ..whole
    };
    with_fields(record, &short)
}

/// Text stays text: it is not cut within a character.
fn beginning(bytes: &[u8]) -> &[u8] {
    let Some(cut) = bytes.get(..PREVIEW_BYTES) else {
        return bytes;
    };
    match std::str::from_utf8(cut) {
        Err(error) if error.error_len().is_none() => &cut[..error.valid_up_to()],
        _ => cut,
    }
}

fn with_fields(record: &ConsumedRecord, fields: &Fields<'_>) -> Value {
    let mut line = Vec::new();
    record_json::render(fields, &mut line);
    let mut shown: Value = serde_json::from_slice(&line).unwrap_or_default();
    shown["broker_time_ms"] = record.broker_time_ms.into();
    shown["value_bytes"] = record.value.as_ref().map(|it| it.len()).into();
    // One that was redriven keeps these headers.
    let origin = record
        .dead_letter_origin()
        .filter(|it| it.topic != *record.topic);
    shown["dead_letter"] = origin.map(|it| {
        json!({ "topic": it.topic, "partition": it.partition, "offset": it.offset, "error": it.error, "attempts": it.attempts })
    }).into();
    shown
}

#[cfg(test)]
mod tests {
    use qute_client::Record;
    use qute_client::testing::received;

    use super::*;

    #[test]
    fn preview_of_long_text_is_short_text() {
        let text = format!("x{}", "é".repeat(1000));
        let record = received(
            Record::to("t")
                .key(vec![0xff_u8; 1000])
                .value(text.clone())
                .header("h", "v"),
        );
        let shown = preview(&record);
        assert_eq!(shown["value"], text[..239]);
        assert_eq!(shown["value_bytes"], 2001);
        assert_eq!(shown["key"]["base64"].as_str().unwrap().len(), 320);
        assert_eq!(whole(&record)["value"], text);
        assert_eq!(
            whole(&record)["headers"],
            json!([{ "name": "h", "value": "v" }])
        );
    }
}
