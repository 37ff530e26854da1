//! The timestamp of a record: a time as in a position, which may also lie before 1970.

use jiff::Timestamp;

use super::position;

/// Reads `TIME` or `@TIME`.
pub(crate) fn parse(text: &str) -> Result<Timestamp, String> {
    let text = text.strip_prefix('@').unwrap_or(text);
    let midnight = format!("{text}T00:00:00Z");
    if text.contains('-')
        && let Ok(time) = text.parse::<Timestamp>().or_else(|_| midnight.parse())
    {
        return Ok(time);
    }
    position::parse_no_compact_date(&format!("@{text}"))
        .map_err(|error| error.replace(", or write start or end", ""))?
        .time_ms(qute_env::time::unix_ms())
        .and_then(|ms| Timestamp::from_millisecond(i64::try_from(ms).ok()?).ok())
        .ok_or_else(|| format!("`{text}` is beyond the year 9999"))
}

/// As [`parse`], for commands that delete or skip records. A time that is more than a day ahead is taken for a typo.
pub(crate) fn parse_likely(text: &str) -> Result<Timestamp, String> {
    let time = parse(text)?;
    match time.as_second() - Timestamp::now().as_second() > 24 * 60 * 60 {
        true => Err(format!("that is {time}, which is more than a day ahead")),
        false => Ok(time),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_is_a_time_of_any_year() {
        for (text, unix_ms) in [
            ("1969-12-31", -86_400_000),
            ("@1969-12-31T23:59:59.999Z", -1),
            ("0", 0),
            ("@1700000000", 1_700_000_000_000),
        ] {
            assert_eq!(parse_likely(text).unwrap().as_millisecond(), unix_ms);
        }
        assert!(parse("-2h").unwrap() < parse("@-1h").unwrap());
        for text in ["", "end", "20260131", "999999999999999999"] {
            assert!(parse(text).is_err(), "{text}");
        }
        assert!(parse("2999-01-01").is_ok() && parse_likely("2999-01-01").is_err());
    }
}
