//! Durations with a unit: `5s`, `500ms`, `7d`.

use std::time::Duration;

/// Reads a duration.
///
/// # Errors
/// No unit, an unknown unit, or a value out of range.
pub fn parse(text: &str) -> Result<Duration, String> {
    qute_input::duration(text)
}

/// As [`parse`], for limits, of which none is zero.
///
/// # Errors
/// As [`parse`], and zero.
pub fn parse_limit(text: &str) -> Result<Duration, String> {
    let limit = parse(text)?;
    if limit.is_zero() {
        return Err("the limit must be above zero".to_owned());
    }
    Ok(limit)
}

/// Prints the two largest units, down to seconds: `42s`, `3h 5m`.
pub(crate) fn rounded(time: Duration) -> String {
    match time.as_secs() {
        secs @ ..60 => format!("{secs}s"),
        secs @ 60..3600 => format!("{}m {}s", secs / 60, secs % 60),
        secs @ 3600..86_400 => format!("{}h {}m", secs / 3600, secs / 60 % 60),
        secs => format!("{}d {}h", secs / 86_400, secs / 3600 % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounded_time_has_its_two_largest_units() {
        let shown = [59, 61, 7500, 90_061].map(|secs| rounded(Duration::from_secs(secs)));
        assert_eq!(shown, ["59s", "1m 1s", "2h 5m", "1d 1h"]);
    }

    #[test]
    fn parse_of_designed_forms_gives_their_length() {
        assert_eq!(parse("5s").unwrap(), Duration::from_secs(5));
        assert_eq!(parse("500ms").unwrap(), Duration::from_millis(500));
        assert_eq!(parse("7d").unwrap(), Duration::from_secs(7 * 86_400));
    }

    #[test]
    fn parse_without_unit_says_how_to_write_it() {
        assert!(parse("10").unwrap_err().contains("5s, 500ms or 7d"));
        assert!(parse("").is_err());
        assert!(parse("-1s").is_err());
        assert!(parse("99999999999999999999999d").is_err());
    }

    #[test]
    fn parse_limit_of_zero_is_refused() {
        assert!(parse_limit("0s").is_err());
        assert_eq!(parse_limit("1ms").unwrap(), Duration::from_millis(1));
    }
}
