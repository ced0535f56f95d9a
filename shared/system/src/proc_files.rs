//! Readers of Linux's `/proc`. Each gives `None` on a system without that file.

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

/// Returns the rest of the line that starts with `key`, without spaces around it.
pub(crate) fn field(path: &str, key: &str) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    Some(text.lines().find_map(|line| line.strip_prefix(key))?.trim().to_owned())
}

/// Returns the bytes of a line such as `MemTotal: 8 kB`.
pub(crate) fn bytes(path: &str, key: &str) -> Option<u64> {
    let kib: u64 = field(path, key)?.strip_suffix(" kB")?.parse().ok()?;
    Some(kib << 10)
}

/// Returns a `stat` file from the state on, which is field 3 in proc_pid_stat(5).
pub(crate) fn stat_from_state(path: &Path) -> Option<String> {
    // The file has one line and no known size, so it is read with one call.
    let mut line = [0; 1024];
    let read = File::open(path).and_then(|mut file| file.read(&mut line)).ok()?;
    // Field 2 is the program's name in parentheses, which may contain any character.
    Some(String::from_utf8_lossy(&line[..read]).rsplit_once(") ")?.1.to_owned())
}
