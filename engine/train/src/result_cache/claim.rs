//! A lock that lets one of several simultaneous runs compute a result for all of them.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_millis(20);
/// Longest wait, since the holder may be suspended.
const WAIT_MAX: Duration = Duration::from_mins(10);

/// A locked file, which is removed with this value. The lock only saves work, so a run that cannot get it
/// computes the result itself.
#[derive(Default)]
pub(crate) struct Claim(Option<(File, PathBuf)>);

impl Claim {
    /// Locks the file at `path`, and waits while another process holds it.
    ///
    /// # Errors
    /// The first error of `is_wanted`, which is called throughout the wait.
    pub(super) fn take<E>(
        path: PathBuf,
        mut is_wanted: impl FnMut() -> Result<(), E>,
    ) -> Result<Self, E> {
        // The cache reports a folder that cannot be written when it stores the result.
        let opened =
            File::options().write(true).create(true).truncate(false).mode(0o600).open(&path);
        let Ok(file) = opened else { return Ok(Self(None)) };
        let begun = Instant::now();
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(Self(Some((file, path)))),
                Err(TryLockError::WouldBlock) if begun.elapsed() < WAIT_MAX => is_wanted()?,
                Err(_) => return Ok(Self(None)),
            }
            sleep(POLL);
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if let Some((_, path)) = &self.0 {
            // An earlier holder may have removed it.
            let _ = fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_run_waits_for_the_first_or_for_its_own_stop() {
        let folder = tempfile::tempdir().unwrap();
        let path = || folder.path().join("a.claim");
        let mut first = Some(Claim::take(path(), || Err("waits")).unwrap());
        assert_eq!(Claim::take(path(), || Err("stopped")).err(), Some("stopped"));
        let second = Claim::take(path(), || first.take().map(drop).ok_or("still waits"));
        assert!(second.is_ok() && first.is_none());
        drop(second);
        assert!(!path().exists());
    }
}
