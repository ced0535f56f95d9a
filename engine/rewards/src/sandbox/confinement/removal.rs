//! Removal of a folder in which a job's code has written.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;

/// Depth below which folders are moved to the top. Each level takes a descriptor and a stack frame.
const DEPTH_MAX: usize = 32;
const OF_OWNER: u32 = 0o700;

/// Does what [`fs::remove_dir_all`] does, also if folders are read-only, unreadable or nested very
/// deeply. It follows no link in the folder, even if one takes a folder's place meanwhile.
///
/// # Errors
/// Those of [`fs::remove_dir_all`].
pub fn remove_folder(path: &Path) -> io::Result<()> {
    // Whatever this leaves in the way makes the removal fail.
    _ = prepare(path);
    fs::remove_dir_all(path)
}

fn prepare(path: &Path) -> io::Result<()> {
    let top = Opened::new(path)?;
    let mut moved = Vec::new();
    top.open_below(0, &top, &mut moved)?;
    while let Some(path) = moved.pop() {
        Opened::new(&path)?.open_below(1, &top, &mut moved)?;
    }
    Ok(())
}

/// Folder that its owner may list and change, held by a descriptor.
struct Opened(File);

impl Opened {
    fn new(path: &Path) -> io::Result<Self> {
        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let folder = Self(open(path, flags, Mode::empty())?.into());
        if folder.0.metadata()?.permissions().mode() & OF_OWNER != OF_OWNER {
            fs::set_permissions(folder.path(), Permissions::from_mode(OF_OWNER))?;
        }
        Ok(folder)
    }

    fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    /// Opens the folders below this one. Those at [`DEPTH_MAX`] go into `top`, and are added to `moved`.
    fn open_below(&self, depth: usize, top: &Self, moved: &mut Vec<PathBuf>) -> io::Result<()> {
        for entry in fs::read_dir(self.path())? {
            let path = entry?.path();
            // Files, links and what has vanished need nothing.
            let Ok(inner) = Self::new(&path) else { continue };
            if depth < DEPTH_MAX {
                inner.open_below(depth + 1, top, moved)?;
            } else {
                let place = tempfile::tempdir_in(top.path())?.keep();
                fs::rename(path, &place)?;
                moved.push(place);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::sandbox::confinement::entry::drop_capabilities;

    #[test]
    fn closed_and_deep_folders_are_removed_and_no_link_is_followed() {
        let without_privileges = || {
            drop_capabilities().unwrap();
            let home = tempfile::tempdir().unwrap();
            let [job, outside, link] = ["job", "outside", "link"].map(|it| home.path().join(it));
            let set_mode = |path: &Path, mode| {
                fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
            };
            let deepest = job.join("a/".repeat(4 * DEPTH_MAX));
            fs::create_dir_all(&deepest).unwrap();
            fs::create_dir_all(outside.join("kept")).unwrap();
            for place in [&deepest.join("link"), &job.join("link"), &link] {
                symlink(&outside, place).unwrap();
            }
            set_mode(&outside, 0o500);
            let folders = deepest.ancestors().take_while(|it| it.starts_with(&job));
            folders
                .zip([0o500, 0o300, 0].into_iter().cycle())
                .for_each(|(it, mode)| set_mode(it, mode));
            fs::remove_dir_all(&job).unwrap_err();

            remove_folder(&job).unwrap();
            remove_folder(&link).unwrap();
            assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
            assert_eq!(fs::metadata(&outside).unwrap().permissions().mode() & 0o777, 0o500);
            assert!(outside.join("kept").exists());
            assert_eq!(remove_folder(&job).unwrap_err().kind(), io::ErrorKind::NotFound);
            remove_folder(&outside).unwrap();
        };
        // Capabilities belong to a thread.
        std::thread::spawn(without_privileges).join().unwrap();
    }
}
