//! A disk that can lose its power and fill up: ext4 on a loop device over a sparse image file.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;

use crate::linux::{self, command, output, retry};

const SIZE_BYTES: u64 = 4 << 30;
/// Without `noauto_da_alloc`, ext4 makes up for a missing fsync before a rename. Without `commit`, it syncs directories
/// every 5 seconds.
const MOUNT_OPTIONS: &str = "loop,noauto_da_alloc,commit=600,noinit_itable";

/// Mounted until it is dropped. The image stays.
pub struct Disk {
    image: PathBuf,
    mount_point: PathBuf,
}

impl Disk {
    /// Mounts an empty file system at a directory. Its image lies beside that.
    pub fn new(mount_point: &Path) -> Result<Self> {
        let image = mount_point.with_extension("ext4");
        File::create_new(&image)?.set_len(SIZE_BYTES)?;
        // No blocks are reserved for root, as whom the broker runs.
        let options = ["-q", "-m0", "-Elazy_itable_init,lazy_journal_init"];
        output(command("mkfs.ext4", None).args(options).arg(&image))?;
        mount(&image, mount_point)?;
        let mount_point = mount_point.to_owned();
        Ok(Self { image, mount_point })
    }

    /// Loses what is not synced, waits until all files are closed, and mounts the rest.
    ///
    /// Writers must have been sent SIGKILL: an fsync that runs into the cut can report success for lost bytes.
    pub fn cut_power(&self) -> Result<()> {
        linux::shut_down_ext4(&self.mount_point)?;
        self.unmount()?;
        mount(&self.image, &self.mount_point)
    }

    /// Takes all space but `free_bytes`, also beyond a power cut.
    pub fn fill(&self, free_bytes: u64) -> Result<()> {
        let filler = self.filler()?;
        let space = statvfs(&self.mount_point)?;
        let bytes = (space.f_bavail * space.f_frsize).saturating_sub(free_bytes);
        if bytes > 0 {
            let end = filler.metadata()?.len();
            match fallocate(&filler, FallocateFlags::empty(), end, bytes) {
                // The broker has written meanwhile, and the filler has got the rest.
                Ok(()) | Err(Errno::NOSPC) => {}
                Err(error) => return Err(error).context("fill the disk"),
            }
        }
        Ok(filler.sync_all()?)
    }

    /// Gives back what [`fill`](Self::fill) has taken.
    pub fn free(&self) -> Result<()> {
        let filler = self.filler()?;
        filler.set_len(0)?;
        Ok(filler.sync_all()?)
    }

    fn filler(&self) -> Result<File> {
        let path = self.mount_point.join("filler");
        Ok(File::options().create(true).append(true).open(path)?)
    }

    fn unmount(&self) -> Result<()> {
        retry(|| output(command("umount", None).arg(&self.mount_point)))?;
        // The loop device goes later, and until then `mount` would use it again with its cached blocks.
        retry(|| {
            let devices = output(command("losetup", None).arg("-j").arg(&self.image))?;
            ensure!(devices.is_empty(), "still attached: {devices}");
            Ok(())
        })
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let mut umount = command("umount", None);
        if let Err(error) = output(umount.arg("--lazy").arg(&self.mount_point)) {
            eprintln!("qute-chaos: {error:#}");
        }
    }
}

fn mount(image: &Path, mount_point: &Path) -> Result<()> {
    let options = ["-t", "ext4", "-o", MOUNT_OPTIONS];
    output(
        command("mount", None)
            .args(options)
            .args([image, mount_point]),
    )?;
    Ok(())
}
