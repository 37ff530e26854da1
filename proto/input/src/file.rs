//! Text files as editors and shells save them: UTF-8 with or without a byte order mark, UTF-16 with one, and lines that end with
//! LF, CRLF or CR.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

/// The byte order mark in UTF-8.
pub const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Reads a file. Its size is checked first; a pipe or a device is read up to the limit.
///
/// # Errors
/// Those of the file system; [`io::ErrorKind::FileTooLarge`].
pub fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let too_large = || {
        let limit = match bytes_max % (1 << 20) {
            0 => format!("{} MiB", bytes_max >> 20),
            _ => format!("{bytes_max} bytes"),
        };
        let text = format!("it is larger than {limit}, the limit for such a file");
        Err(io::Error::new(io::ErrorKind::FileTooLarge, text))
    };
    let file = File::open(path)?;
    if file.metadata()?.len() > bytes_max {
        return too_large();
    }
    let mut bytes = Vec::new();
    match file.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 {
        read if read > bytes_max => too_large(),
        _ => Ok(bytes),
    }
}

/// Reads a text file, without a byte order mark and without lines that end with CR alone.
///
/// # Errors
/// As [`read`]; [`io::ErrorKind::InvalidData`] if it is no text.
pub fn read_text(path: &Path, bytes_max: u64) -> io::Result<String> {
    decode(read(path, bytes_max)?).map_err(|text| io::Error::new(io::ErrorKind::InvalidData, text))
}

/// Whether these first bytes of a file are the byte order mark of UTF-16.
#[must_use]
pub fn is_utf16(start: &[u8]) -> bool {
    matches!(start, [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
}

pub(crate) fn decode(mut bytes: Vec<u8>) -> Result<String, String> {
    let text = if is_utf16(&bytes) {
        decode_utf16(&bytes).ok_or("it begins as UTF-16 and is not valid: save it as UTF-8")?
    } else if bytes.contains(&0) {
        return Err("it has zero bytes, so it is UTF-16 or no text: save it as UTF-8".to_owned());
    } else {
        if bytes.starts_with(BYTE_ORDER_MARK) {
            bytes.drain(..BYTE_ORDER_MARK.len());
        }
        String::from_utf8(bytes).map_err(|error| {
            let valid = error
                .as_bytes()
                .iter()
                .take(error.utf8_error().valid_up_to());
            let line = valid.filter(|byte| **byte == b'\n').count() + 1;
            format!("line {line} is not UTF-8: save the file as UTF-8")
        })?
    };
    Ok(match text.contains('\r') {
        true => text.replace("\r\n", "\n").replace('\r', "\n"),
        false => text,
    })
}

fn decode_utf16(bytes: &[u8]) -> Option<String> {
    let ([mark, pairs @ ..], []) = bytes.as_chunks::<2>() else {
        return None;
    };
    let unit = match mark {
        [0xff, 0xfe] => u16::from_le_bytes,
        _ => u16::from_be_bytes,
    };
    char::decode_utf16(pairs.iter().copied().map(unit))
        .collect::<Result<_, _>>()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_way_of_saving_gives_the_same_text() {
        let text = "größe = 1\nb\n";
        for end in ["\n", "\r\n", "\r"] {
            let plain = text.replace('\n', end);
            let marked = format!("\u{feff}{plain}");
            let little = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for saved in [plain.into_bytes(), little, big, marked.into_bytes()] {
                assert_eq!(decode(saved).as_deref(), Ok(text));
            }
        }
    }

    #[test]
    fn other_encodings_are_named() {
        for (saved, says) in [
            (&b"a\0b\0"[..], "UTF-16 or no text"),
            (b"\xff\xfea\0b", "begins as UTF-16"),
            (b"a\ngr\xf6\xdfe", "line 2 is not UTF-8"),
        ] {
            assert!(decode(saved.to_vec()).unwrap_err().contains(says), "{says}");
        }
    }

    #[test]
    fn huge_and_endless_files_are_refused_by_their_limit() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(1 << 20).unwrap();
        assert_eq!(read(file.path(), 1 << 20).unwrap().len(), 1 << 20);
        file.as_file().set_len(1 << 40).unwrap();
        for path in [file.path(), Path::new("/dev/zero")] {
            let error = read(path, 1 << 20).unwrap_err();
            assert!(error.to_string().contains("larger than 1 MiB"), "{error}");
        }
    }
}
