//! File system in memory, which a test can fill. It needs a mount namespace.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::Command;

use fleetune_tests::network::shell;

pub(crate) struct SmallDisk {
    folder: PathBuf,
    mib: u64,
}

impl SmallDisk {
    pub(crate) fn mount(folder: &Path, mib: u64) -> Self {
        fs::create_dir_all(folder).expect("a folder");
        shell(&format!("mount -t tmpfs -o size={mib}m,mode=700 tmpfs '{}'", folder.display()));
        Self { folder: folder.to_owned(), mib }
    }

    fn resize(&self, mib: &str) {
        let folder = self.folder.display();
        shell(&format!("mount --options-mode ignore -o remount,size={mib}m '{folder}'"));
    }

    /// Leaves 32 MiB, which is enough for the log but not for files.
    pub(crate) fn shrink(&self) {
        self.resize(&format!(
            "$(($(df -m --output=used '{}' | tail -1) + 32))",
            self.folder.display()
        ));
    }

    /// Takes all free space.
    pub(crate) fn fill(&self) {
        let filler = File::options().create(true).append(true).open(self.folder.join("filler"));
        let mut zeros = File::open("/dev/zero").expect("zeros");
        let error = io::copy(&mut zeros, &mut filler.expect("a file")).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::StorageFull);
    }

    /// Undoes [`Self::shrink`] and [`Self::fill`].
    pub(crate) fn free(&self) {
        self.resize(&self.mib.to_string());
        File::create(self.folder.join("filler")).expect("an empty filler");
    }
}

/// Detaches the disk, so that its folder can be removed. A failed test keeps a copy beside it.
impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A second panic would hide the first.
        if std::thread::panicking() {
            let kept = self.folder.with_extension("kept");
            let _ = Command::new("cp").arg("-a").args([&self.folder, &kept]).status();
        }
        let _ = Command::new("umount").arg("--lazy").arg(&self.folder).status();
    }
}
