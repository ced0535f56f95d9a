//! Workloads and fleets: generated from a seed, or read from a trace of a real cluster.

use fleetune_shared::{ByteSize, Device, Gpu};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

const GIB: f64 = (1u64 << 30) as f64;

/// Job of a workload.
#[derive(Clone, Debug)]
pub(crate) struct Task {
    pub(crate) arrives_ms: u64,
    /// Duration alone on a card of speed 1.
    pub(crate) work_ms: u64,
    pub(crate) vram_bytes: u64,
    pub(crate) user: String,
    pub(crate) priority: i32,
}

impl Task {
    /// Returns whether it needs more memory than the smallest GPUs have.
    pub(crate) fn is_large(&self) -> bool {
        self.vram_bytes > RTX_3080.vram_bytes
    }
}

/// Memory of jobs in GiB, with weights in percent: sweeps over small models, then usual QLoRA
/// sizes.
const NEEDS_GIB: [(f64, u32); 6] =
    [(2.5, 25), (4.0, 25), (6.0, 20), (9.2, 18), (18.0, 9), (22.0, 3)];

/// GPU of a simulated fleet.
#[derive(Clone, Copy)]
pub(crate) struct Card {
    pub(crate) vram_bytes: u64,
    /// Relative to an RTX 3080. The scheduler has to measure it.
    pub(crate) speed: f64,
}

const RTX_3080: Card = Card { vram_bytes: 10 << 30, speed: 1.0 };
const RTX_4000_ADA: Card = Card { vram_bytes: 20 << 30, speed: 1.44 };
const RTX_4090: Card = Card { vram_bytes: 24 << 30, speed: 3.19 };

impl Card {
    /// Returns the GPU that its agent offers. Cards of one speed are of one model.
    pub(crate) fn gpu(self) -> Gpu {
        Gpu {
            name: format!("model {}", self.speed),
            vram_bytes_total: ByteSize(self.vram_bytes),
            compute_capability: Some((8, 9)),
            device: Device::Cuda,
        }
    }
}

/// Returns `count` GPUs with mixed sizes and speeds.
pub(crate) fn unequal_gpus(count: usize) -> Vec<Card> {
    let hundred = [vec![RTX_3080; 40], vec![RTX_4000_ADA; 30], vec![RTX_4090; 30]].concat();
    // 37 and 100 are coprime, so every range of GPUs has mixed sizes.
    (0..count).map(|i| hundred[i * 37 % 100]).collect()
}

/// Returns the same sizes, all with speed 1.
pub(crate) fn gpus(count: usize) -> Vec<Card> {
    unequal_gpus(count).into_iter().map(|card| Card { speed: 1.0, ..card }).collect()
}

/// Returns a small fleet in which half of the cards are of the slowest model.
pub(crate) fn lab(count: usize) -> Vec<Card> {
    [RTX_3080, RTX_3080, RTX_4000_ADA, RTX_4090].into_iter().cycle().take(count).collect()
}

pub(crate) fn need(rng: &mut ChaCha8Rng) -> u64 {
    let mut at = rng.random_range(0..100u32);
    for (gib, weight) in NEEDS_GIB {
        if at < weight {
            return (gib * GIB) as u64;
        }
        at -= weight;
    }
    unreachable!("the weights add up to 100")
}

/// Generates jobs that are all submitted within the first hour, by users with very different
/// numbers of jobs.
pub(crate) fn burst(jobs: usize, users: usize, seed: u64) -> Vec<Task> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut tasks: Vec<_> = (0..jobs)
        .map(|_| {
            let appetite: f64 = rng.random_range(0.0..1.0);
            Task {
                arrives_ms: rng.random_range(0..3_600_000),
                // Ten minutes to ten hours, log-uniform.
                work_ms: (600_000.0 * 60f64.powf(rng.random_range(0.0..1.0))) as u64,
                vram_bytes: need(&mut rng),
                user: format!("user-{}", (appetite * appetite * users as f64) as usize),
                priority: i32::from(rng.random_range(0..20u32) == 0),
            }
        })
        .collect();
    tasks.sort_by_key(|task| task.arrives_ms);
    tasks
}

/// Reads the jobs of a trace. Their memory is generated from the seed, and clusters become users. A
/// job of Fleetune uses one GPU, so a job with g GPUs becomes g jobs of the same duration. Jobs
/// without a GPU are omitted.
pub(crate) fn trace(path: &str, seed: u64) -> Result<Vec<Task>, String> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("{path}: {error}"))?;
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut tasks = Vec::new();
    for (number, line) in text.lines().enumerate().skip(1).filter(|(_, l)| !l.is_empty()) {
        let columns: Vec<_> = line.split(',').collect();
        let read = || {
            let [at, seconds, gpus, _, cluster] = columns[..] else { return None };
            let (seconds, gpus) = (seconds.parse::<f64>().ok()?, gpus.parse::<f64>().ok()?);
            Some((seconds_of(at)?, seconds, gpus as usize, cluster))
        };
        let (at, seconds, gpus, cluster) = read().ok_or_else(|| {
            format!("{path}, line {}: found `{line}`, expected five columns", number + 1)
        })?;
        // All parts of a job are equal.
        let task = Task {
            arrives_ms: at * 1000,
            work_ms: (seconds.max(1.0) * 1000.0) as u64,
            vram_bytes: need(&mut rng),
            user: cluster.to_owned(),
            priority: 0,
        };
        tasks.extend(std::iter::repeat_n(task, gpus));
    }
    tasks.sort_by_key(|task| task.arrives_ms);
    let first = tasks.first().map_or(0, |task| task.arrives_ms);
    tasks.iter_mut().for_each(|task| task.arrives_ms -= first);
    Ok(tasks)
}

/// Converts a time such as `2017-10-09 07:01:55` to seconds since an arbitrary day.
fn seconds_of(text: &str) -> Option<u64> {
    let mut numbers = text.split(['-', ' ', ':']).map(str::parse::<u64>);
    let mut next = || numbers.next()?.ok();
    let (year, month, day) = (next()?, next()?, next()?);
    let (hour, minute, second) = (next()?, next()?, next()?);
    // Years start in March, so that the leap day is the last day.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let days = 365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day;
    Some(((days * 24 + hour) * 60 + minute) * 60 + second)
}
