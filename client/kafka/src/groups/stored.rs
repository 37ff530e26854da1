//! How the metadata of Kafka's commits are stored.
//!
//! Qute's clients read the metadata as fields between `;`, and skip records because of them. So the text of a Kafka client is
//! one field, `kafka=TEXT`, with `%3B` for `;` and `%25` for `%`. A text that is too long for that is stored as it is, unless it
//! looks like Qute's. `kafka=TEXT;unset` stands for the offset -1, which to Kafka's clients means that there is none.

use qute_client::raw::KAFKA_FIELD;

/// The limit of Kafka and of Qute.
const BYTES_MAX: usize = 4096;
const UNSET: &str = ";unset";
const QUTE_FIELDS: [&str; 6] = [
    "done=",
    "partitions=",
    "writer=",
    "limit=",
    "out=",
    KAFKA_FIELD,
];

/// `None` if it is too long.
pub(super) fn encode(text: &str, is_unset: bool) -> Option<String> {
    let escaped = text.replace('%', "%25").replace(';', "%3B");
    let stored = [KAFKA_FIELD, &escaped, if is_unset { UNSET } else { "" }].concat();
    if stored.len() <= BYTES_MAX {
        return Some(stored);
    }
    (text.len() <= BYTES_MAX && !is_unset && !has_qute_field(text)).then(|| text.to_owned())
}

/// The offset and the text that a Kafka client gets. It does not see the fields of Qute's clients.
pub(super) fn decode(offset: u64, stored: &str) -> (i64, String) {
    let offset = i64::try_from(offset).unwrap_or(i64::MAX);
    let (offset, escaped) = match stored.strip_prefix(KAFKA_FIELD) {
        Some(rest) => rest
            .strip_suffix(UNSET)
            .map_or((offset, rest), |it| (-1, it)),
        None if has_qute_field(stored) => (offset, ""),
        None => return (offset, stored.to_owned()),
    };
    (offset, escaped.replace("%3B", ";").replace("%25", "%"))
}

fn has_qute_field(text: &str) -> bool {
    text.split(';')
        .any(|it| QUTE_FIELDS.iter().any(|name| it.starts_with(name)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn stored_texts_keep_their_meaning() {
        assert_eq!(encode("a;5%", true).unwrap(), "kafka=a%3B5%25;unset");
        assert_eq!(decode(7, "kafka=a%3B5%25;unset"), (-1, "a;5%".into()));
        assert_eq!(decode(7, "done=2+3;partitions=4"), (7, String::new()));
        let longest = "x".repeat(BYTES_MAX);
        assert_eq!(decode(7, &encode(&longest, false).unwrap()).1, longest);
        assert_eq!(encode(&format!("{longest}x"), false), None);
        assert_eq!(encode(&format!("done=0+9;{}", &longest[9..]), false), None);
    }

    proptest! {
        #[test]
        fn any_text_is_one_field_and_comes_back(text in "(%|;|3B|25|unset|done=|kafka=){0,8}") {
            let stored = encode(&text, false).unwrap();
            prop_assert!(!stored.contains(';'));
            prop_assert_eq!(decode(7, &stored), (7, text));
        }
    }
}
