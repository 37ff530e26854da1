//! Which records a search finds. Pure.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use memchr::memmem::Finder;
use qute_client::ConsumedRecord;
use serde_json::value::RawValue;

use super::call::Search;

const USAGE: &str =
    "write a field, or compare it by =, !=, <, <=, > or >=, as in `customer.id = 42`";
/// Each with whether it accepts a field that is less than, equal to and greater than the operand, or cannot be compared to it.
const OPERATORS: [(&str, [bool; 4]); 7] = [
    ("==", [false, true, false, false]),
    ("!=", [true, false, true, true]),
    ("<=", [true, true, false, false]),
    (">=", [false, true, true, false]),
    ("=", [false, true, false, false]),
    ("<", [true, false, false, false]),
    (">", [false, false, true, false]),
];

pub(super) enum Filter<'a> {
    Key(&'a [u8]),
    Text(Box<Finder<'a>>),
    Json(JsonField),
}

impl<'a> Filter<'a> {
    pub(super) fn new(search: &'a Search) -> Result<Self, String> {
        Ok(match search {
            Search::Key(key) => Self::Key(key.as_bytes()),
            Search::Text(text) => Self::Text(Box::new(Finder::new(text))),
            Search::Json(text) => Self::Json(JsonField::parse(text).ok_or(USAGE)?),
        })
    }

    pub(super) fn accepts(&self, record: &ConsumedRecord) -> bool {
        match self {
            Self::Key(key) => record.key.as_deref() == Some(key),
            Self::Text(finder) => {
                let headers = record
                    .headers
                    .iter()
                    .flat_map(|it| [Some(it.name.as_bytes()), it.value.as_deref()]);
                let parts = [record.key.as_deref(), record.value.as_deref()]
                    .into_iter()
                    .chain(headers);
                parts.flatten().any(|it| finder.find(it).is_some())
            }
            Self::Json(field) => record.value.as_deref().is_some_and(|it| field.accepts(it)),
        }
    }
}

/// A condition on a field of a JSON value. Numbers stay text until they are compared, so that long ids are not rounded.
pub(super) struct JsonField {
    path: Vec<String>,
    /// `None`: the field only has to exist.
    comparison: Option<Comparison>,
}

impl JsonField {
    fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let mut rest = ["$.", ".[", ".", "["]
            .iter()
            .find_map(|it| text.strip_prefix(it))
            .unwrap_or(text);
        let mut path = Vec::new();
        loop {
            let (name, after) = split_name(rest)?;
            path.push(name);
            rest = after.strip_prefix(']').unwrap_or(after);
            match rest.strip_prefix(['.', '[']) {
                Some(next) => rest = next,
                None => break,
            }
        }
        let comparison = match rest.trim_start() {
            "" => None,
            rest => Some(Comparison::parse(rest)?),
        };
        Some(Self { path, comparison })
    }

    fn accepts(&self, value: &[u8]) -> bool {
        let mut fields = Vec::from_iter(serde_json::from_slice::<&RawValue>(value).ok());
        for name in &self.path {
            fields = fields
                .into_iter()
                .flat_map(|it| children(it, name))
                .collect();
        }
        match &self.comparison {
            None => !fields.is_empty(),
            Some(comparison) => fields
                .into_iter()
                .flat_map(elements)
                .any(|it| comparison.accepts(it.get())),
        }
    }
}

/// The name that the text begins with, bare or as a JSON string, and the rest.
fn split_name(text: &str) -> Option<(String, &str)> {
    if text.starts_with('"') {
        let mut strings = serde_json::Deserializer::from_str(text).into_iter::<String>();
        return Some((strings.next()?.ok()?, text.get(strings.byte_offset()..)?));
    }
    let end = text.find(|it: char| it.is_whitespace() || ".[]=!<>*".contains(it));
    let (name, rest) = text.split_at(end.unwrap_or(text.len()));
    (!name.is_empty()).then(|| (name.to_owned(), rest))
}

/// The elements of an array, or any other value itself.
fn elements(value: &RawValue) -> Vec<&RawValue> {
    match value.get().starts_with('[') {
        true => serde_json::from_str(value.get()).unwrap_or_default(),
        false => vec![value],
    }
}

/// In an array, a number is an index, and another name is looked up in each element.
fn children<'a>(parent: &'a RawValue, name: &str) -> Vec<&'a RawValue> {
    let field = |object: &'a RawValue| {
        let mut fields: BTreeMap<String, &'a RawValue> = serde_json::from_str(object.get()).ok()?;
        fields.remove(name)
    };
    let mut elements = elements(parent).into_iter();
    match name.parse() {
        Ok(index) if parent.get().starts_with('[') => Vec::from_iter(elements.nth(index)),
        _ => elements.filter_map(field).collect(),
    }
}

struct Comparison {
    /// As in [`OPERATORS`].
    accepted: [bool; 4],
    operand: String,
    /// A quoted operand is compared only to strings.
    is_quoted: bool,
}

impl Comparison {
    fn parse(text: &str) -> Option<Self> {
        let (operand, accepted) = OPERATORS.into_iter().find_map(|(operator, accepted)| {
            Some((text.strip_prefix(operator)?.trim(), accepted))
        })?;
        let is_quoted = operand.starts_with('"');
        // Otherwise `a = 1 and b = 2`, `a => 1` or `a = 'x'` would silently find nothing.
        let is_plain = !operand.is_empty()
            && !operand.contains(['=', '<', '>'])
            && !operand.starts_with(['\'', '[', '{']);
        let operand = match is_quoted {
            true => serde_json::from_str(operand).ok()?,
            false => is_plain.then(|| operand.to_owned())?,
        };
        Some(Self {
            accepted,
            operand,
            is_quoted,
        })
    }

    fn accepts(&self, json: &str) -> bool {
        let [less, equal, greater, other] = self.accepted;
        match self.compare(json) {
            Some(Ordering::Less) => less,
            Some(Ordering::Equal) => equal,
            Some(Ordering::Greater) => greater,
            None => other,
        }
    }

    fn compare(&self, json: &str) -> Option<Ordering> {
        let string: Option<String> = serde_json::from_str(json).ok();
        if self.is_quoted {
            return Some(string?.cmp(&self.operand));
        }
        let text = string.as_deref().unwrap_or(json);
        let number = |it: &str| it.parse::<f64>().ok().filter(|it| it.is_finite());
        if let (Ok(field), Ok(operand)) = (text.parse::<i128>(), self.operand.parse::<i128>()) {
            Some(field.cmp(&operand))
        } else if let Some(operand) = number(&self.operand) {
            number(text)?.partial_cmp(&operand)
        } else {
            Some(text.cmp(self.operand.as_str())).filter(|it| it.is_eq() || string.is_some())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDER: &str = r#" {"id": 123456789012345678901, "total": 9.50, "zip": "42", "paid": true, "note": null, "day": "2026-01-31",
        "to": {"city": "S\u00e3o Paulo"}, "a.b": {"0": 1}, "tags": ["x", "y"], "items": [{"n": 1}, {"n": 20}]}"#;

    fn finds(condition: &str, value: &str) -> bool {
        JsonField::parse(condition)
            .expect(condition)
            .accepts(value.as_bytes())
    }

    #[test]
    fn json_field_is_compared_by_its_type() {
        for (found, not_found) in [
            ("id = 123456789012345678901", "id = 123456789012345678902"),
            ("total==9.5", r#"total = "9.50""#),
            ("total < 10", "total > 10"),
            ("total >= 9.5", "total <= 9"),
            ("zip < 100", r#"zip < "100""#),
            ("paid = true", "paid > false"),
            ("note = null", "absent = null"),
            ("note != 1", "absent != 1"),
            ("note", "note.text"),
            ("day >= 2026-01-01", "day > 2026-02"),
            ("$.to.city = São Paulo", "to.city > 5"),
            (r#""a.b".0 = 1"#, "a.b"),
            (".tags = y", "tags.0 = y"),
            ("items[1].n = 20", "items[2].n"),
            ("items.n > 10", "items.n > 20"),
        ] {
            assert!(finds(found, ORDER), "{found}");
            assert!(!finds(not_found, ORDER), "{not_found}");
        }
    }

    #[test]
    fn value_that_is_no_json_or_very_deep_is_passed_over() {
        let deep = "[".repeat(50_000) + &"]".repeat(50_000);
        for value in ["", "a = 1", r#"{"a": 1"#, "7", &deep] {
            assert!(!finds("a", value));
        }
    }

    #[test]
    fn condition_that_makes_no_sense_is_refused() {
        for text in [
            "",
            "= 1",
            "a =",
            "a b",
            "a..b",
            "a[*]",
            "a => 1",
            "a = 'x'",
            "a = \"x",
            "a = 1 and b = 2",
        ] {
            assert!(JsonField::parse(text).is_none(), "{text}");
        }
    }
}
