//! Time of the last keyboard, mouse or terminal input on this machine.
//!
//! The measurement needs no display server, so it is the same for X, Wayland and a console. It does
//! not read keys, only whether there was input.
//!
//! | input | source |
//! |---|---|
//! | terminals, including remote ones | access times of `/dev/pts/*` and `/dev/tty*` |
//! | USB keyboards and mice | `urbnum`, number of transfers; idle devices make none |
//! | built-in and PS/2 devices | interrupts of their controller, `i8042`, in `/proc/interrupts` |

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// USB class of keyboards, mice and similar devices.
const HID_CLASS: &str = "03";

/// Monitor of a machine's input.
#[derive(Debug)]
pub(super) struct InputMonitor {
    root: PathBuf,
    /// Last value of each counter.
    counts: BTreeMap<PathBuf, u64>,
    /// Time of the last change of a counter, by the monotonic clock.
    moved_ms: Option<u64>,
    /// Whether pseudo-terminals count, such as those of SSH.
    counts_remote: bool,
}

impl InputMonitor {
    /// Creates a monitor for the machine whose files are under `root`. This is `/`, except in
    /// tests.
    pub(super) fn of(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into(), counts: BTreeMap::new(), moved_ms: None, counts_remote: true }
    }

    /// Leaves out the terminals that a user who has booked the GPU may type in.
    pub(super) fn only_at_the_desk(self) -> Self {
        Self { counts_remote: false, ..self }
    }

    /// Returns whether any input can be monitored.
    pub(super) fn is_supported(&self) -> bool {
        !self.terminals().is_empty() || !self.counters().is_empty()
    }

    /// Returns the time since the last input, if it is known. `uptime_ms` is the time of the
    /// monotonic clock, `wall_ms` that of the wall clock, which access times use.
    pub(super) fn idle_ms(&mut self, uptime_ms: u64, wall_ms: u64) -> Option<u64> {
        let counts = self.counters();
        let moved = |(name, count): (&PathBuf, &u64)| {
            self.counts.get(name).is_some_and(|before| before != count)
        };
        if counts.iter().any(moved) {
            self.moved_ms = Some(uptime_ms);
        }
        self.counts = counts;
        let moved = self.moved_ms.map(|moved_ms| uptime_ms.saturating_sub(moved_ms));
        let typed = self.terminals().iter().filter_map(|path| accessed_ms(path)).max();
        // An access time in the future is from before the clock was set back.
        let typed = typed.and_then(|typed_ms| wall_ms.checked_sub(typed_ms));
        moved.into_iter().chain(typed).min()
    }

    fn terminals(&self) -> Vec<PathBuf> {
        let numbered = |path: &PathBuf, before: &str| {
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            let number = name.strip_prefix(before).unwrap_or_default();
            !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
        };
        let remote = entries(&self.root.join("dev/pts")).filter(|path| numbered(path, ""));
        let local = entries(&self.root.join("dev")).filter(|path| numbered(path, "tty"));
        if self.counts_remote { remote.chain(local).collect() } else { local.collect() }
    }

    fn counters(&self) -> BTreeMap<PathBuf, u64> {
        let mut counts = BTreeMap::new();
        for device in entries(&self.root.join("sys/bus/usb/devices")) {
            if is_input(&device)
                && let Some(count) = number(&device.join("urbnum"))
            {
                counts.insert(device, count);
            }
        }
        let interrupts = self.root.join("proc/interrupts");
        if let Some(count) = i8042(&fs::read_to_string(&interrupts).unwrap_or_default()) {
            counts.insert(interrupts, count);
        }
        counts
    }
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Returns whether a USB device has an interface of the class [`HID_CLASS`].
fn is_input(device: &Path) -> bool {
    let class = |interface: PathBuf| fs::read_to_string(interface.join("bInterfaceClass")).ok();
    entries(device).filter_map(class).any(|class| class.trim() == HID_CLASS)
}

fn number(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// Returns the number of interrupts by the keyboard controller, summed over all CPUs.
fn i8042(interrupts: &str) -> Option<u64> {
    let counts = |line: &str| -> u64 {
        line.split_whitespace().skip(1).map_while(|word| word.parse::<u64>().ok()).sum()
    };
    let lines = interrupts.lines().filter(|line| line.ends_with("i8042"));
    lines.map(counts).reduce(|a, b| a + b)
}

fn accessed_ms(path: &Path) -> Option<u64> {
    let accessed = fs::metadata(path).ok()?.accessed().ok()?;
    u64::try_from(accessed.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()
}

#[cfg(test)]
mod tests {
    use std::fs::{File, FileTimes};
    use std::time::{Duration, SystemTime};

    use super::*;

    fn write(root: &Path, name: &str, text: &str) -> PathBuf {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        path
    }

    fn accessed(path: &Path, ms: u64) {
        let at = SystemTime::UNIX_EPOCH + Duration::from_millis(ms);
        File::open(path).unwrap().set_times(FileTimes::new().set_accessed(at)).unwrap();
    }

    #[test]
    fn a_terminal_was_used_when_it_was_read_last() {
        let folder = tempfile::tempdir().unwrap();
        let mut presence = InputMonitor::of(folder.path());
        assert!(!presence.is_supported());
        assert_eq!(presence.idle_ms(100, 9_000), None);
        accessed(&write(folder.path(), "dev/pts/3", ""), 5_000);
        accessed(&write(folder.path(), "dev/tty1", ""), 4_000);
        // These two are not terminals of a user.
        accessed(&write(folder.path(), "dev/pts/ptmx", ""), 6_000);
        accessed(&write(folder.path(), "dev/ttyS0", ""), 6_000);
        assert!(presence.is_supported());
        assert_eq!(presence.idle_ms(100, 9_000), Some(4_000));
        assert_eq!(presence.idle_ms(100, 3_000), None, "the clock was set back");
    }

    #[test]
    fn a_device_whose_counter_moves_is_used() {
        let folder = tempfile::tempdir().unwrap();
        let usb = "sys/bus/usb/devices";
        write(folder.path(), &format!("{usb}/1-2/1-2:1.0/bInterfaceClass"), "03\n");
        write(folder.path(), &format!("{usb}/1-2/urbnum"), "70\n");
        write(folder.path(), &format!("{usb}/1-3/1-3:1.0/bInterfaceClass"), "08\n");
        let mut presence = InputMonitor::of(folder.path());
        assert_eq!(presence.idle_ms(1_000, 0), None, "the first look only counts");
        write(folder.path(), &format!("{usb}/1-3/urbnum"), "99\n");
        assert_eq!(presence.idle_ms(2_000, 0), None, "a disk is no keyboard");
        write(folder.path(), &format!("{usb}/1-2/urbnum"), "71\n");
        assert_eq!(presence.idle_ms(3_000, 0), Some(0));
        assert_eq!(presence.idle_ms(4_000, 0), Some(1_000));

        let line = |count| {
            format!(
                "           CPU0 CPU1\n  1:  9  {count}  IO-APIC  1-edge  i8042\n 16: 7 7 IO-APIC ahci\n"
            )
        };
        write(folder.path(), "proc/interrupts", &line(5));
        assert_eq!(presence.idle_ms(5_000, 0), Some(2_000));
        write(folder.path(), "proc/interrupts", &line(6));
        assert_eq!(presence.idle_ms(6_000, 0), Some(0));
    }
}
