//! The name of a saved cluster.

/// Longest name of a context.
const NAME_BYTES_MAX: usize = 64;

/// Checks the name of a context: 1 to 64 of `A-Z a-z 0-9 . _ -`.
///
/// # Errors
/// What is wrong with it.
pub fn check_name(name: &str) -> Result<String, String> {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.bytes().all(allowed) {
        return Err("a context's name is 1 to 64 of A-Z a-z 0-9 . _ -".to_owned());
    }
    Ok(name.to_owned())
}
