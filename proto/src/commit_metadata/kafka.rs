//! How the metadata of Kafka's commits are stored.
//!
//! Qute's clients read the metadata as fields between `;`, and skip records because of them. So the text of a Kafka client is
//! escaped into one field.

use super::{CommitMetadata, Field};

const PREFIX: &str = Field::Kafka.prefix();
const UNSET: &str = ";unset";

impl<'a> CommitMetadata<'a> {
    /// `None` if the text is too long. `is_unset` stands for the offset -1, which to Kafka's clients means that there is none.
    #[must_use]
    pub fn from_kafka(text: &'a str, is_unset: bool) -> Option<Self> {
        let escaped = text.replace('%', "%25").replace(';', "%3B");
        let stored = [PREFIX, &escaped, if is_unset { UNSET } else { "" }].concat();
        if stored.len() <= Self::BYTES_MAX {
            return Some(Self(stored.into()));
        }
        let plain = Self::new(text);
        (text.len() <= Self::BYTES_MAX && !is_unset && !plain.has_client_field()).then_some(plain)
    }

    /// The offset and the text that a Kafka client gets. It does not see the fields of Qute's clients.
    #[must_use]
    pub fn to_kafka(&self, offset: u64) -> (i64, String) {
        let offset = i64::try_from(offset).unwrap_or(i64::MAX);
        let (offset, escaped) = match self.0.strip_prefix(PREFIX) {
            Some(rest) => rest
                .strip_suffix(UNSET)
                .map_or((offset, rest), |it| (-1, it)),
            None if self.has_client_field() => (offset, ""),
            None => return (offset, self.0.to_string()),
        };
        (offset, escaped.replace("%3B", ";").replace("%25", "%"))
    }

    /// Whether the text begins with [`Field::Kafka`].
    #[must_use]
    pub fn is_kafka(&self) -> bool {
        self.0.starts_with(PREFIX)
    }

    /// No member of a group reads [`Field::Redrive`].
    fn has_client_field(&self) -> bool {
        self.fields()
            .filter_map(Field::of)
            .any(|field| field != Field::Redrive)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encode(text: &str, is_unset: bool) -> Option<String> {
        CommitMetadata::from_kafka(text, is_unset).map(CommitMetadata::into_string)
    }

    fn decode(offset: u64, stored: &str) -> (i64, String) {
        CommitMetadata::new(stored).to_kafka(offset)
    }

    #[test]
    fn stored_texts_keep_their_meaning() {
        assert_eq!(encode("a;5%", true).unwrap(), "kafka=a%3B5%25;unset");
        assert_eq!(decode(7, "kafka=a%3B5%25;unset"), (-1, "a;5%".into()));
        assert_eq!(decode(7, "done=2+3;partitions=4"), (7, String::new()));
        assert_eq!(decode(7, "seen=6@100:beef"), (7, String::new()));
        assert_eq!(decode(7, "a;kafka=b"), (7, String::new()));
        assert_eq!(decode(7, "%3B;redrive={}"), (7, "%3B;redrive={}".into()));
        let longest = "x".repeat(CommitMetadata::BYTES_MAX);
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
