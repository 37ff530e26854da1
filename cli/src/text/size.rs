//! Numbers of bytes as people write them.

/// Reads a size above 0, such as `65536`, `64KiB` or `1.5GB`.
///
/// # Errors
/// How to write it.
pub fn parse(text: &str) -> Result<u64, String> {
    match qute_input::size(text)? {
        0 => Err(format!("'{text}' is not a size above 0")),
        bytes => Ok(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_with_and_without_a_unit() {
        assert_eq!(parse("1500"), Ok(1500));
        assert_eq!(parse("64KiB"), Ok(65_536));
        assert_eq!(parse("2GiB"), Ok(2 << 30));
        assert_eq!(parse("5 MB"), Ok(5_000_000));
        for text in ["", "0", "KiB", "-1", "99999999999GiB"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
