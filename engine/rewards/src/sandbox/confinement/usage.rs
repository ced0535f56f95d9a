//! Threads that add up the memory and the files of a sandbox.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use fleetune_spec::ByteSize;
use nix::libc::ESRCH;
use nix::unistd::Pid;
use parking_lot::Mutex;

use super::limits::{DiskLimit, ENTRY_BYTES, Limits};
use super::scratch::Scratch;
use super::tracer::Tasks;
use super::warnings::{Warning, Warnings};

const INTERVAL: Duration = Duration::from_millis(100);
/// Maximum size of a file in `/proc`, which limits the mappings of a process.
const PROC_BYTES_MAX: u64 = 2 << 20;

/// Threads that kill a sandbox above its limits. They end when this is dropped.
pub(super) struct Watch {
    _alive: [Sender<()>; 2],
}

impl Watch {
    pub(super) fn start(
        tasks: &Arc<Mutex<Tasks>>,
        scratch: Scratch,
        limits: Limits,
        warnings: Warnings,
    ) -> io::Result<Self> {
        // With a thread each, a slow disk does not delay the look at the memory.
        let memory = watch(tasks, "memory", move |all| {
            let is_above = memory(all, limits.memory)? > limits.memory.0;
            Ok(is_above.then(|| format!("{} of memory", limits.memory)))
        })?;
        let disk = watch(tasks, "files", move |all| {
            let used = disk(all, &scratch, limits)?;
            if used.bytes > limits.disk.0 / 2 {
                warnings.add(Warning::HalfFull(used.limit(limits.disk)));
            }
            Ok((used.bytes > limits.disk.0).then(|| used.limit(limits.disk).to_string()))
        })?;
        Ok(Self { _alive: [memory, disk] })
    }
}

/// Files of a sandbox.
struct DiskUse {
    /// Their size, with at least [`ENTRY_BYTES`] for each.
    bytes: u64,
    entries: u64,
}

impl DiskUse {
    /// Returns the side of the limit that these files are closer to.
    fn limit(&self, disk: ByteSize) -> DiskLimit {
        match self.entries * ENTRY_BYTES * 2 > self.bytes {
            true => DiskLimit::Count(disk),
            false => DiskLimit::Size(disk),
        }
    }
}

/// A living task of a process, with the text of its `status`. The first one may have ended.
type Process = (Pid, String);

/// Starts a thread that calls `excess`, which names the limit that the processes exceed, if any.
fn watch(
    tasks: &Arc<Mutex<Tasks>>,
    what: &'static str,
    excess: impl Fn(&[Process]) -> io::Result<Option<String>> + Send + 'static,
) -> io::Result<Sender<()>> {
    let (tasks, (alive, dropped)) = (Arc::clone(tasks), mpsc::channel());
    thread::Builder::new().name("sandbox usage".into()).spawn(move || {
        let look = || {
            let living = tasks.lock().living.clone();
            match processes(living).and_then(|all| excess(&all)) {
                Ok(None) => Ok(()),
                Ok(Some(limit)) => Err(format!("was ended for more than {limit}")),
                Err(error) => Err(format!("was ended, as its {what} cannot be measured: {error}")),
            }
        };
        while dropped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
            // Between `vfork` and `exec`, the memory of a parent counts twice.
            if let Err(why) = look().or_else(|_| look()) {
                return tasks.lock().finish(Err(why));
            }
        }
    })?;
    Ok(alive)
}

/// Turns the error of a task or a file that has vanished into `None`.
fn if_there<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(it) if it.kind() == io::ErrorKind::NotFound || it.raw_os_error() == Some(ESRCH) => {
            Ok(None)
        }
        other => other.map(Some),
    }
}

/// Returns a file of a task in `/proc`; an empty text if the task has ended.
fn read(task: Pid, name: &str) -> io::Result<String> {
    let (file, mut bytes) = (File::open(format!("/proc/{task}/{name}")), Vec::new());
    if_there(file.and_then(|file| file.take(PROC_BYTES_MAX).read_to_end(&mut bytes)))?;
    if bytes.len() as u64 == PROC_BYTES_MAX {
        return Err(io::Error::other("a process has too many mappings"));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Adds the numbers of lines such as `VmSwap: 4 kB`.
fn sum(text: &str, names: &[&str]) -> u64 {
    let fields =
        text.lines().filter_map(|it| it.split_once(':')).filter(|it| names.contains(&it.0));
    fields.filter_map(|(_, value)| value.split_whitespace().next()?.parse::<u64>().ok()).sum()
}

fn has_memory(status: &str) -> bool {
    sum(status, &["VmSize"]) > 0
}

/// Drops an error if its task is ending, as its files in `/proc` then belong to root.
fn unless_ending<T: Default>(task: Pid, result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(_) if !has_memory(&read(task, "status")?) => Ok(T::default()),
        other => other,
    }
}

fn processes(tasks: impl IntoIterator<Item = Pid>) -> io::Result<Vec<Process>> {
    // Without `/proc`, every task would seem to have ended.
    fs::metadata("/proc/self/status")?;
    let mut found = BTreeMap::new();
    for task in tasks {
        let status = read(task, "status")?;
        if has_memory(&status) {
            found.entry(sum(&status, &["Tgid"])).or_insert((task, status));
        }
    }
    Ok(found.into_values().collect())
}

/// Returns the memory of all processes, or a quick upper bound if that is within `limit`.
fn memory(processes: &[Process], limit: ByteSize) -> io::Result<u64> {
    let of_all = |names| processes.iter().map(|it| sum(&it.1, names) << 10).sum::<u64>();
    let mut bytes = of_all(&["VmPTE"]);
    let bound = bytes + of_all(&["RssAnon", "RssShmem", "VmSwap"]);
    if bound <= limit.0 {
        return Ok(bound);
    }
    // Pages that processes share after a `fork` count once here.
    for (task, _) in processes {
        let shares = unless_ending(*task, read(*task, "smaps_rollup"))?;
        bytes += sum(&shares, &["Pss_Anon", "Pss_Shmem", "SwapPss"]) << 10;
    }
    Ok(bytes)
}

/// Adds up the files in `scratch`. Stops counting above the limit.
fn disk(processes: &[Process], scratch: &Scratch, limits: Limits) -> io::Result<DiskUse> {
    let mut removed = BTreeMap::new();
    for (task, _) in processes {
        for (inode, bytes) in
            unless_ending(*task, removed_files(*task, scratch.path(), limits.file))?
        {
            // A child that has closed a mapped file does not show its size, but its parent may.
            let least = removed.entry(inode).or_insert(bytes);
            *least = bytes.min(*least);
        }
    }
    let mut used = DiskUse { bytes: removed.values().sum(), entries: 0 };
    let mut folders = vec![scratch.path().to_owned()];
    while let Some(folder) = folders.pop() {
        // A link may have taken the folder's place.
        let Some(held) = if_there(scratch.hold_folder(&folder))?.flatten() else { continue };
        for entry in if_there(fs::read_dir(held.path()))?.into_iter().flatten() {
            let found = if_there(entry.and_then(|it| Ok((it.metadata()?, it.file_name()))))?;
            let Some((meta, name)) = found else { continue };
            used.bytes += meta.len().max(ENTRY_BYTES);
            used.entries += 1;
            if used.bytes > limits.disk.0 {
                return Ok(used);
            }
            folders.extend(meta.is_dir().then(|| folder.join(name)));
        }
    }
    Ok(used)
}

/// Returns the sizes, by inode, of the files without a name that a process holds. One that is only
/// mapped does not show its size, and counts as the `largest`.
fn removed_files(task: Pid, scratch: &Path, largest: ByteSize) -> io::Result<BTreeMap<u64, u64>> {
    let scratch = scratch.to_string_lossy();
    let mapped = || {
        let maps = read(task, "maps")?;
        let lines = maps.lines().filter(|it| it.ends_with(" (deleted)") && it.contains(&*scratch));
        let inodes = lines.filter_map(|line| line.split_whitespace().nth(4)?.parse::<u64>().ok());
        io::Result::Ok(BTreeMap::from_iter(inodes.map(|inode| (inode, largest.0))))
    };
    let (mut sizes, mut open) = (mapped()?, Vec::new());
    for entry in fs::read_dir(format!("/proc/{task}/fd"))? {
        let meta = if_there(fs::metadata(entry?.path()))?.filter(|it| it.nlink() == 0);
        open.extend(meta.map(|it| (it.ino(), it.len())));
    }
    if !sizes.is_empty() {
        // A file may have been unmapped and closed meanwhile.
        let still = mapped()?;
        sizes.retain(|inode, _| still.contains_key(inode));
    }
    sizes.extend(open);
    Ok(sizes)
}
