//! Files that are written as a whole: a crash leaves what was there before, or the new content.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// Writes a file that only its owner can read, or replaces it. The file is durable afterwards.
///
/// # Errors
/// Those of the file system. The old file is still there then.
pub fn replace(path: &Path, text: &str) -> io::Result<()> {
    let (path, mut file) = begin(path)?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(&path)?;
    // The name is durable once its directory is.
    File::open(directory(&path))?.sync_all()
}

/// Checks that [`replace`] can begin, and changes nothing.
///
/// # Errors
/// As [`replace`].
pub fn check_replaceable(path: &Path) -> io::Result<()> {
    begin(path).map(drop)
}

/// The file that is replaced, and a temporary one beside it.
fn begin(path: &Path) -> io::Result<(PathBuf, NamedTempFile)> {
    // A link stays a link: what it leads to is replaced.
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    // Replacing a device or a pipe would put a file in its place.
    if fs::metadata(&path).is_ok_and(|found| !found.is_file()) {
        return Err(io::Error::other("it is not a file that can be replaced"));
    }
    let file = tempfile::Builder::new()
        .prefix(".qute-")
        .tempfile_in(directory(&path))?;
    Ok((path, file))
}

/// The directory that holds the file.
pub fn directory(path: &Path) -> &Path {
    match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    }
}
