//! State of a GPU at the moment of a call: the processes that run, the ids under which the caller
//! sees them, the power state, and the times of samples.

use std::path::Path;
use std::sync::LazyLock;
use std::time::Instant;
use std::{fs, io};

use crate::{Driver, GpuAnswer, ProcessAnswer};

/// Number of samples in the driver's buffer (go-nvml issue 11).
pub(crate) const SAMPLES_MAX: u64 = 100;
/// Difference between a process's id on the host and in a container.
const HOST_PID_OFFSET: u32 = 3_000_000;
/// Timestamp at which the clock starts.
const EPOCH_US: u64 = 1_700_000_000_000_000;

static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);

pub(crate) fn start_clock() {
    LazyLock::force(&STARTED);
}

fn now_ms(gpu: &GpuAnswer) -> u64 {
    gpu.clock_ms.unwrap_or_else(|| STARTED.elapsed().as_millis() as u64)
}

/// Returns the GPU with the processes that run now, and with their effects on it.
pub(crate) fn resolve(mut gpu: GpuAnswer) -> io::Result<GpuAnswer> {
    let now_ms = now_ms(&gpu);
    for processes in [&mut gpu.processes, &mut gpu.graphics] {
        processes.retain(|process| process.starts_at_ms.is_none_or(|ms| ms <= now_ms));
        *processes = processes.drain(..).flat_map(resolved).collect();
        let added = processes.iter().filter(|it| it.trainer || it.starts_at_ms.is_some());
        gpu.used += added.filter_map(|process| process.used).sum::<u64>();
    }
    for (pid, bytes) in gpu.usage_dir.as_deref().map(allocating).transpose()?.unwrap_or_default() {
        gpu.used += bytes;
        gpu.processes.push(ProcessAnswer {
            pid,
            used: Some(bytes),
            name: "fleetune".into(),
            contained: true,
            utilization: 90,
            ..ProcessAnswer::default()
        });
    }
    limit_memory(&mut gpu);
    if gpu.performance_state >= Some(8) && gpu.processes.iter().any(|it| it.utilization > 0) {
        gpu.performance_state = Some(2);
        gpu.graphics.iter_mut().for_each(|process| process.utilization /= 8);
    }
    let busy: u32 = gpu.processes.iter().chain(&gpu.graphics).map(|it| it.utilization).sum();
    gpu.utilization = gpu.utilization.max(busy.min(100));
    Ok(gpu)
}

/// Takes memory that the GPU does not have from its processes: first from the last one that is no
/// trainer, because trainers allocate theirs when they start.
fn limit_memory(gpu: &mut GpuAnswer) {
    let mut missing = gpu.used.saturating_sub(gpu.total.saturating_sub(gpu.reserved));
    gpu.used -= missing;
    let mut processes: Vec<_> = gpu.processes.iter_mut().chain(&mut gpu.graphics).rev().collect();
    processes.sort_by_key(|process| process.contained);
    for used in processes.into_iter().filter_map(|process| process.used.as_mut()) {
        let refused = missing.min(*used);
        *used -= refused;
        missing -= refused;
    }
}

/// Returns processes as the driver lists them to a caller on the host or in a container.
pub(crate) fn listed(container: Option<Driver>, mut all: Vec<ProcessAnswer>) -> Vec<ProcessAnswer> {
    if container == Some(Driver::Open) {
        all.retain(|process| process.contained);
    } else {
        all.iter_mut().for_each(|process| process.pid = host_pid(container, process));
    }
    all
}

pub(crate) fn host_pid(container: Option<Driver>, process: &ProcessAnswer) -> u32 {
    let is_shifted = container.is_some() && process.contained;
    if is_shifted { process.pid + HOST_PID_OFFSET } else { process.pid }
}

/// Returns the timestamps of the samples in the driver's buffer, newest first.
pub(crate) fn sample_times_us(gpu: &GpuAnswer) -> impl Iterator<Item = u64> + use<> {
    let period_ms = gpu.sample_period_ms.unwrap_or(167).max(1);
    let newest_us = EPOCH_US + now_ms(gpu) / period_ms * period_ms * 1000;
    (0..SAMPLES_MAX).map(move |age| newest_us.saturating_sub(age * period_ms * 1000))
}

/// Returns the running processes behind the stand-in with their memory, context included.
fn allocating(folder: &Path) -> io::Result<Vec<(u32, u64)>> {
    /// Context of a process on an RTX 3090.
    const CONTEXT_BYTES: u64 = 256 << 20;
    let mut usage = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let Ok(pid) = entry.file_name().to_string_lossy().parse::<u32>() else { continue };
        // A process that has ended has no program, also before its parent has waited for it.
        if fs::read_link(format!("/proc/{pid}/exe")).is_ok() {
            // The file is empty between its creation and the first write.
            let digits = format!("0{}", fs::read_to_string(entry.path())?);
            usage.push((pid, digits.parse::<u64>().map_err(io::Error::other)? + CONTEXT_BYTES));
        }
    }
    Ok(usage)
}

/// Returns the process itself, or one entry for each child of the calling process.
fn resolved(process: ProcessAnswer) -> Vec<ProcessAnswer> {
    if !process.trainer {
        return vec![process];
    }
    let children = fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        // The state and the parent's id follow the name, which may contain any character.
        let parent = stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse::<u32>().ok()?;
        (parent == std::process::id()).then_some(pid)
    });
    children.map(|pid| ProcessAnswer { pid, contained: true, ..process.clone() }).collect()
}
