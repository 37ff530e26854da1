//! The patterns of subscriptions. They have RE2's syntax, and match whole names.

use regex_lite::{Error, Regex, RegexBuilder};

/// A match takes at most this size times the length of the name.
const COMPILED_BYTES_MAX: usize = 256 << 10;

pub(super) fn compile(pattern: &str) -> Result<Regex, Error> {
    let build = |text: &str| {
        RegexBuilder::new(text)
            .size_limit(COMPILED_BYTES_MAX)
            .build()
    };
    let pattern = unquote(pattern);
    // Inside the brackets, `a)|(b` would be valid.
    build(&pattern)?;
    build(&format!("^(?:{pattern})$"))
}

/// Java's `Pattern.quote` writes `\Q...\E`, which the library lacks.
fn unquote(mut rest: &str) -> String {
    let mut out = String::new();
    while let Some((before, after)) = rest.split_once('\\') {
        out.push_str(before);
        let mut after = after.chars();
        let escaped = after.next();
        rest = after.as_str();
        if escaped == Some('Q') {
            let (literal, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
            out.push_str(&regex_lite::escape(literal));
            rest = after;
        } else {
            out.push('\\');
            out.extend(escaped);
        }
    }
    out.push_str(rest);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_matches_whole_names_and_a_bad_or_huge_one_is_refused() {
        for (pattern, matching, other) in [
            ("a|ab", "ab", "abc"),
            ("(^a.*)|(^b)", "ax", "bx"),
            (r"\Qa.b\E\d", "a.b1", "axb1"),
            (r"\\Q|.", "a", "ab"),
        ] {
            let regex = compile(pattern).unwrap();
            assert!(
                regex.is_match(matching) && !regex.is_match(other),
                "{pattern}"
            );
        }
        for pattern in ["(", "a)|(b", "\\", "(?!a)", "(a{1000}){1000}"] {
            assert!(compile(pattern).is_err(), "{pattern}");
        }
    }
}
