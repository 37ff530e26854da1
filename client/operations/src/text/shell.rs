//! Names in the commands that are suggested to a user.

/// The text as one word of a POSIX shell.
#[must_use]
pub fn quoted(text: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "._-/,:@+".contains(it);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_words_stay_without_quotes() {
        let words = ["archive/a-1", "", "a $b", "it's"].map(quoted);
        assert_eq!(words, ["archive/a-1", "''", "'a $b'", r"'it'\''s'"]);
    }
}
