//! Remedies for folders that this machine does not let Fleetune use: read-only, full or without locks.
//!
//! They are found from the text of an error, because many errors come from a child process.

use std::env;
use std::path::{Path, PathBuf};

use nix::libc::{EACCES, EDQUOT, ENOENT, ENOLCK, ENOSPC, ENOSYS, ENOTDIR, EOPNOTSUPP, EROFS};

use crate::Failure;
use crate::fleet::{config_folder, data_folder};
use crate::recipe::cache_root;

const NO_LOCKS: &str = "this file system has no locks, as NFS without its lock service; use a local \
                        disk, with --data-dir or for downloads with HF_HUB_CACHE";

/// Folders that Fleetune uses although the user did not name them.
struct DefaultFolders {
    temporary: PathBuf,
    /// Those below the home folder, each with the variable that moves it.
    of_user: Vec<(PathBuf, &'static str)>,
}

/// Adds the remedy for an unusable folder to a failure that has no hint.
pub(crate) fn added_to(failure: Failure) -> Failure {
    let Failure::Error(report) = &failure else { return failure };
    if report.hint.is_some() {
        return failure;
    }
    let of_user = [
        (cache_root(), "XDG_CACHE_HOME"),
        (config_folder(), "XDG_CONFIG_HOME"),
        (data_folder(""), "XDG_DATA_HOME"),
    ];
    // A user without a home folder has none of them.
    let of_user = of_user.into_iter().filter_map(|(folder, name)| Some((folder.ok()?, name)));
    let folders = DefaultFolders { temporary: env::temp_dir(), of_user: of_user.collect() };
    match folders.remedy(&report.message) {
        Some(remedy) => failure.hint(remedy),
        None => failure,
    }
}

impl DefaultFolders {
    fn remedy(&self, message: &str) -> Option<String> {
        let number = message.split_once("(os error ")?.1.split_once(')')?.0.parse().ok()?;
        let variable = match number {
            ENOLCK => return Some(NO_LOCKS.into()),
            // Lustre without `flock`, and some file systems in user space.
            ENOSYS | EOPNOTSUPP if message.contains(".lock:") || message.contains(" lock ") => {
                return Some(NO_LOCKS.into());
            }
            EACCES | EDQUOT | ENOSPC | ENOTDIR | EROFS => self.folder(message)?.1,
            // A missing file in a sound folder is not the folder's fault.
            ENOENT => self.folder(message).filter(|(folder, _)| !folder.is_dir())?.1,
            _ => return None,
        };
        Some(format!("set {variable} to a folder that you can write to, and that has space"))
    }

    /// Returns the folder of which a message speaks, and the variable that moves it.
    fn folder(&self, message: &str) -> Option<(&Path, &'static str)> {
        let names = |path: PathBuf| message.contains(path.to_string_lossy().trim_end_matches('/'));
        let of_user = self.of_user.iter().find(|(folder, _)| names(folder.clone()));
        // The user's own files may lie in the temporary folder too.
        let is_temporary = message.starts_with(&format!("{}: ", self.temporary.display()))
            || [".tmp", "fleetune-slices"].iter().any(|own| names(self.temporary.join(own)));
        match of_user {
            Some((folder, variable)) => Some((folder, variable)),
            None => is_temporary.then_some((&self.temporary, "TMPDIR")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn a_remedy_names_the_variable_of_the_folder() {
        let of_user = vec![("/home/ann/.cache/fleetune/".into(), "XDG_CACHE_HOME")];
        let folders = DefaultFolders { temporary: "/tmp".into(), of_user };
        for (place, number, expected) in [
            ("/tmp/.tmpAb12Cd", ENOSPC, Some("TMPDIR")),
            ("/tmp", EROFS, Some("TMPDIR")),
            ("/tmp/recipe.yaml", ENOENT, None),
            ("/tmp/.tmpAb12Cd/recipe.yaml", ENOENT, None),
            ("/home/ann/.cache/fleetune/tokens", EDQUOT, Some("XDG_CACHE_HOME")),
            ("/home/ann/.cache/fleetune/tokens", nix::libc::EIO, None),
            ("/home/ann/out", EROFS, None),
            ("/nfs/agent/agent.lock", ENOLCK, Some("--data-dir")),
            ("cannot lock /lustre/coordinator/lock", ENOSYS, Some("--data-dir")),
            ("Landlock", ENOSYS, None),
        ] {
            let message = format!("{place}: {}", io::Error::from_raw_os_error(number));
            match (folders.remedy(&message), expected) {
                (Some(remedy), Some(part)) => assert!(remedy.contains(part), "{message}: {remedy}"),
                (remedy, _) => assert_eq!(remedy.as_deref(), expected, "{message}"),
            }
        }
    }
}
