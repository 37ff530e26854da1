//! `-o`: where `consume` starts in each partition.

use std::time::Duration;

use jiff::Timestamp;

use super::duration;

/// Unix seconds have so many digits from 2001 to 2286, and milliseconds had so many in 1970 only.
const UNIX_SECONDS_DIGITS: usize = 10;
/// September 2001, since when Unix times have their present number of digits.
const LIKELY_MS_MIN: u64 = 1_000_000_000_000;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// A starting point, the same for every partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartPosition {
    /// The log start offset.
    Start,
    /// The high watermark: only what is written from now on.
    End,
    /// This offset.
    Offset(u64),
    /// This many records before the high watermark, or the log start if that is nearer.
    Last(u64),
    /// The first batch stamped at this broker time or later, Unix milliseconds.
    Time(u64),
    /// As `Time`, this long before now.
    Ago(Duration),
}

/// Reads `start` (`earliest`), `end` (`latest`), `N`, `-N` or `@TIME`: a date (its beginning in UTC), RFC 3339, Unix seconds (10 digits)
/// or milliseconds, or `@-1h`.
///
/// # Errors
/// Anything else, and times before 1970.
pub fn parse(text: &str) -> Result<StartPosition, String> {
    match text {
        "start" | "earliest" | "beginning" => return Ok(StartPosition::Start),
        "end" | "latest" => return Ok(StartPosition::End),
        _ => {}
    }
    if let Some(time) = text.strip_prefix('@') {
        return parse_time(time);
    }
    let (number, position): (&str, fn(u64) -> StartPosition) = match text.strip_prefix('-') {
        Some(last) => (last, StartPosition::Last),
        None => (text, StartPosition::Offset),
    };
    if !is_number(number) {
        return Err("write start, end, an offset N, -N for the last N, or @TIME".to_owned());
    }
    number
        .parse()
        .map(position)
        .map_err(|_| format!("`{number}` is larger than any offset"))
}

/// As [`parse`], for commands whose effect can be taken back.
///
/// # Errors
/// As [`parse`]; digits that look like `@20260131`, with or without a time of day.
pub fn parse_no_compact_date(text: &str) -> Result<StartPosition, String> {
    let digits = text.strip_prefix("@20").or(text.strip_prefix("@19"));
    match digits
        .filter(|it| it.bytes().all(|byte| byte.is_ascii_digit()))
        .map(str::len)
    {
        Some(6 | 10 | 12) => parse_likely(text),
        _ => parse(text),
    }
}

/// As [`parse`], for commands that delete or skip records.
///
/// # Errors
/// As [`parse`]; a time that is more than a day ahead or before 2001, except `@0`. That is a typo, or a compact date that was
/// read as a Unix time.
pub fn parse_likely(text: &str) -> Result<StartPosition, String> {
    let position = parse(text)?;
    let now_ms = u64::try_from(Timestamp::now().as_millisecond()).unwrap_or(0);
    match position {
        StartPosition::Time(ms) if ms > now_ms + DAY_MS || (1..LIKELY_MS_MIN).contains(&ms) => {
            let time = i64::try_from(ms)
                .ok()
                .and_then(|ms| Timestamp::from_millisecond(ms).ok());
            let time = time.map_or_else(|| "beyond the year 9999".to_owned(), |it| it.to_string());
            Err(format!(
                "that is {time}, which is unlikely; write a date as @2026-01-31 or @2026-01-31T12:00:00Z, or write start or end"
            ))
        }
        _ => Ok(position),
    }
}

fn parse_time(text: &str) -> Result<StartPosition, String> {
    if let Some(ago) = text.strip_prefix('-') {
        return duration::parse(ago).map(StartPosition::Ago);
    }
    if is_number(text) {
        let number: u64 = text
            .parse()
            .map_err(|_| format!("`{text}` is too many milliseconds"))?;
        let ms = match text.len() {
            UNIX_SECONDS_DIGITS => number * 1000,
            _ => number,
        };
        return Ok(StartPosition::Time(ms));
    }
    let midnight = format!("{text}T00:00:00Z");
    let time: Timestamp = text.parse().or_else(|_| midnight.parse()).map_err(|_| {
        format!(
            "`{text}` is not a time; write @2026-01-31, @2026-01-31T12:00:00Z with its zone, Unix seconds or milliseconds, or \
             @-1h for an hour ago"
        )
    })?;
    u64::try_from(time.as_millisecond())
        .map(StartPosition::Time)
        .map_err(|_| format!("`{text}` is before 1970"))
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

impl StartPosition {
    /// The broker time to look up, for the two forms that need one. `now_ms` is the time of the
    /// call, Unix milliseconds.
    #[must_use]
    pub fn time_ms(self, now_ms: u64) -> Option<u64> {
        match self {
            Self::Time(time_ms) => Some(time_ms),
            Self::Ago(ago) => {
                let ago_ms = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
                Some(now_ms.saturating_sub(ago_ms))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_of_designed_forms_gives_their_position() {
        let hour = Duration::from_secs(3600);
        for (text, position) in [
            ("start", StartPosition::Start),
            ("end", StartPosition::End),
            ("earliest", StartPosition::Start),
            ("latest", StartPosition::End),
            ("@0", StartPosition::Time(0)),
            ("0", StartPosition::Offset(0)),
            ("18446744073709551615", StartPosition::Offset(u64::MAX)),
            ("-7", StartPosition::Last(7)),
            ("-0", StartPosition::Last(0)),
            ("@1700000000123", StartPosition::Time(1_700_000_000_123)),
            ("@1700000000", StartPosition::Time(1_700_000_000_000)),
            ("@2023-11-14", StartPosition::Time(1_699_920_000_000)),
            (
                "@2023-11-14T22:13:20.123Z",
                StartPosition::Time(1_700_000_000_123),
            ),
            (
                "@2023-11-14T23:13:20.123+01:00",
                StartPosition::Time(1_700_000_000_123),
            ),
            ("@-1h", StartPosition::Ago(hour)),
        ] {
            assert_eq!(parse(text).unwrap(), position, "{text}");
        }
    }

    #[test]
    fn parse_of_anything_else_is_refused() {
        for wrong in [
            "",
            "begin",
            "-",
            "--1",
            "+1",
            "1.5",
            "@",
            "@-",
            "@-5",
            "@yesterday",
            "@2023-11-14T22:13:20",
            "@2023-11",
            "@2023-02-30",
            "@1960-01-01T00:00:00Z",
            "18446744073709551616",
            "@18446744073709551616",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn parse_likely_refuses_compact_dates_and_the_future() {
        for (text, says) in [
            ("@20260101000000", "2612-"),
            ("@20261226", "1970-"),
            ("@202601010000", "1976-"),
            ("@2099-01-01", "2099-"),
            ("@18446744073709551615", "beyond"),
        ] {
            assert!(parse(text).is_ok());
            assert!(parse_likely(text).unwrap_err().contains(says), "{text}");
        }
        for text in ["@0", "@1700000000", "@2023-11-14", "@-1h", "end", "7"] {
            assert_eq!(parse_likely(text), parse(text));
        }
    }

    #[test]
    fn time_of_ago_counts_back_from_now_and_stops_at_1970() {
        let ago = StartPosition::Ago(Duration::from_secs(1));
        assert_eq!(ago.time_ms(5_000), Some(4_000));
        assert_eq!(ago.time_ms(500), Some(0));
        assert_eq!(StartPosition::End.time_ms(5_000), None);
    }
}
