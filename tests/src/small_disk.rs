//! A data directory on a small tmpfs, in a mount namespace of the broker's own. Any user may make one where the system allows
//! user namespaces.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::cluster::Node;

/// Whether this system allows user namespaces. If not, the caller's test is [skipped](crate::skip).
///
/// # Errors
/// When it does not, in CI.
pub fn is_available() -> Result<bool> {
    let probe = Command::new("unshare").args(["-rm", "true"]).status();
    let is_allowed = probe.is_ok_and(|status| status.success());
    if !is_allowed {
        crate::skip("this system lets nobody make a user and mount namespace")?;
    }
    Ok(is_allowed)
}

impl Node {
    /// From the next start on, the broker has an empty disk of this `size`, such as `96m`, of which `fill_kib` are taken.
    ///
    /// # Errors
    /// When the mount point cannot be made.
    pub fn use_small_disk(&mut self, size: &str, fill_kib: u32) -> Result<()> {
        let (dir, disk) = (self.dir().to_path_buf(), self.dir().with_extension("disk"));
        std::fs::create_dir_all(&disk)?;
        let script = format!(
            "mount -t tmpfs -o size={size} tmpfs '{disk}' && \
             {{ dd if=/dev/zero of='{disk}/fill' bs=1k count={fill_kib} 2>/dev/null; true; }} && \
             exec \"$@\"",
            disk = disk.display(),
        );
        self.set_wrap(&["unshare", "-rm", "sh", "-c", &script, "sh"]);
        self.set_dir(&disk.join(dir.file_name().unwrap_or_default()));
        Ok(())
    }

    /// A file of another program on that disk, as this process sees it.
    ///
    /// # Errors
    /// When the broker does not run.
    pub fn file_beside_data(&mut self, name: &str) -> Result<PathBuf> {
        let root = Path::new("/proc")
            .join(self.process()?.pid().to_string())
            .join("root");
        let disk = self
            .dir()
            .parent()
            .context("no parent")?
            .strip_prefix("/")?;
        Ok(root.join(disk).join(name))
    }
}
