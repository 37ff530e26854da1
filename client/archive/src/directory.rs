//! Creates the files of an archive in a directory, since `object_store` cannot choose their modes.
//!
//! A new archive is closed to other users. Later files follow the modes that it has, so `chmod -R` shares it for good.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use object_store::PutPayload;

use crate::format::MARKER;

/// Creates the file whole and durably. Returns false if it exists.
pub(crate) fn create(root: &Path, name: &str, content: &PutPayload) -> io::Result<bool> {
    // A disk can be unmounted in the middle of a round, whose commits would then free what the archive lacks.
    if name != MARKER && !root.join(MARKER).try_exists()? {
        return Err(io::Error::other("there is no archive at this place"));
    }
    let (path, mode) = (root.join(name), mode_of_directories(root));
    let parent = path.parent().unwrap_or(root);
    create_directories(root, parent, mode)?;
    // `object_store` does not list such names.
    let staged = root.join(format!("{name}#{}", qute_env::random::random::<u64>()));
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode & 0o666)
        .open(&staged)?;
    let linked = content
        .iter()
        .try_for_each(|part| file.write_all(part))
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::hard_link(&staged, &path));
    drop(file);
    // One that stays only takes space.
    let _ = fs::remove_file(&staged);
    let is_created = is_new(linked)?;
    File::open(parent)?.sync_all()?;
    Ok(is_created)
}

/// A root that is open to all, such as a mount point, is no sign that the records are meant to be.
fn mode_of_directories(root: &Path) -> u32 {
    let mode = |path: &Path| fs::metadata(path).ok().map(|it| it.mode());
    let found = mode(&root.join("topics")).or_else(|| mode(root).filter(|it| it & 0o007 == 0));
    (found.unwrap_or(0) & 0o077) | 0o700
}

fn create_directories(root: &Path, directory: &Path, mode: u32) -> io::Result<()> {
    let Some(parent) = directory.parent().filter(|_| !directory.exists()) else {
        return Ok(());
    };
    create_directories(root, parent, mode)?;
    let mut builder = DirBuilder::new();
    if directory.starts_with(root) {
        builder.mode(mode);
    }
    is_new(builder.create(directory))?;
    File::open(parent)?.sync_all()
}

fn is_new(created: io::Result<()>) -> io::Result<bool> {
    match created {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        created => created.map(|()| true),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::Archive;

    #[test]
    fn empty_mount_point_gets_no_object() {
        let root = tempfile::tempdir().unwrap();
        create(root.path(), "records/t/0", &PutPayload::new()).unwrap_err();
        assert!(!root.path().join("records").exists());
    }

    #[tokio::test]
    async fn new_archive_is_private_until_its_owner_shares_it() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let share = |path: &Path| fs::set_permissions(path, fs::Permissions::from_mode(0o755));
        share(root).unwrap();
        let archive = Archive::open(root.to_str().unwrap()).unwrap();
        archive.probe().await.unwrap();
        let path = "topics/t/0".into();
        for (content, is_first) in [("a", true), ("b", false)] {
            let created = archive.create(&path, vec![content.into()]).await;
            assert_eq!(created.unwrap(), is_first);
        }
        assert_eq!(archive.get(&path, 1).await.unwrap().unwrap(), "a");
        let modes = ["topics", "topics/t", "topics/t/0"]
            .map(|it| fs::metadata(root.join(it)).unwrap().mode() & 0o777);
        assert_eq!(modes, [0o700, 0o700, 0o600]);
        share(&root.join("topics")).unwrap();
        assert_eq!(mode_of_directories(root), 0o755);
    }
}
