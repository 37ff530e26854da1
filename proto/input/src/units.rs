//! Sizes, durations and rates.

use std::time::Duration;

/// Reads a number of bytes: `65536`, `64KiB`, `1.5 GiB`, `1Gi`, `1GB` or `1g`. Units with an `i` are powers of 1024, the others
/// powers of 1000.
///
/// # Errors
/// How to write it.
pub fn size(text: &str) -> Result<u64, String> {
    let text = text.trim();
    // The library would skip these, and read `1 5` as 15.
    let number = text.trim_end_matches(char::is_alphabetic).trim_end();
    // And it would read `500.000` as 500.
    let has_multiple = !matches!(text[number.len()..].trim(), "" | "b" | "B");
    let is_plain = !number.contains(' ') && (has_multiple || !number.contains('.'));
    match parse_size::parse_size(text) {
        Ok(bytes) if is_plain => Ok(bytes),
        Err(parse_size::Error::PosOverflow) => Err("that is too many bytes".to_owned()),
        _ => Err("write a size such as 65536, 64KiB, 1.5GiB or 10GB".to_owned()),
    }
}

/// Reads a duration with a unit: `500ms`, `15m`, `1.5h`, `7d` or `1h 30m`.
///
/// # Errors
/// How to write it.
pub fn duration(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text.trim())
        .map_err(|error| format!("{error}; write it as 5s, 500ms or 7d"))
}

/// Reads the value of a setting whose name ends with `_ms`: a [`duration`], or a number of milliseconds.
///
/// # Errors
/// How to write it.
pub fn duration_ms(text: &str) -> Result<u64, String> {
    text.trim().parse().or_else(|_| {
        u64::try_from(duration(text)?.as_millis()).map_err(|_| "that is too long".to_owned())
    })
}

/// Reads a count and its period, both above zero: `10/s`, `100/m` or `5/10s`.
///
/// # Errors
/// How to write it.
pub fn rate(text: &str) -> Result<(u32, Duration), String> {
    let read = text.split_once('/').and_then(|(count, period)| {
        let period = match period.trim() {
            // That would be a month, and is more likely a mistake for a minute.
            "M" => return None,
            unit if unit.starts_with(char::is_alphabetic) => duration(&format!("1{unit}")),
            period => duration(period),
        };
        count.trim().parse::<u32>().ok().zip(period.ok())
    });
    read.filter(|(count, period)| *count > 0 && !period.is_zero())
        .ok_or_else(|| {
            "write a whole number above zero and a period, such as 10/s, 100/m or 1/2s".to_owned()
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_have_a_count_and_a_period() {
        for (text, count, secs) in [
            ("10/s", 10, 1),
            (" 100 / minute", 100, 60),
            ("5/10s", 5, 10),
        ] {
            assert_eq!(rate(text), Ok((count, Duration::from_secs(secs))), "{text}");
        }
        for text in [
            "", "10", "10/", "0/s", "-1/s", "0.5/s", "1/0s", "1/5", "1/M",
        ] {
            assert!(rate(text).is_err(), "{text}");
        }
    }

    #[test]
    fn sizes_are_read_with_the_usual_units() {
        for (text, bytes) in [
            ("0", 0),
            ("1500", 1500),
            ("10B", 10),
            ("64KiB", 65_536),
            (" 128mib ", 128 << 20),
            ("1 GiB", 1 << 30),
            ("1Gi", 1 << 30),
            ("1.5GiB", 3 << 29),
            ("1GB", 1_000_000_000),
            ("1g", 1_000_000_000),
            ("2TiB", 2 << 40),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for text in [
            "",
            "KiB",
            "-1",
            "1,5GB",
            "1 5",
            "1 000",
            "500.000",
            "1.5B",
            "5 apples",
            "1.2.3",
            "99999999999GiB",
        ] {
            assert!(size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn settings_in_milliseconds_take_units_and_other_durations_need_one() {
        for (text, ms) in [
            ("5000", 5000),
            ("15m", 900_000),
            ("1.5h", 5_400_000),
            (" 1h 30min", 5_400_000),
            ("7 days", 604_800_000),
        ] {
            assert_eq!(duration_ms(text), Ok(ms), "{text}");
        }
        for text in ["", "-1", "soon", "99999999999999999999999d"] {
            assert!(duration_ms(text).is_err(), "{text}");
        }
        assert!(duration("10").unwrap_err().contains("5s, 500ms or 7d"));
    }
}
