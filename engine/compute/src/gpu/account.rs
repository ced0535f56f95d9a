//! The work that launches, copies and waits amount to, and the time that it is predicted to take.

use std::collections::BTreeMap;
use std::ops::Add;
use std::time::Duration;

use fleetune_system::process::cpu_time;

/// Work of kernels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    pub launches: u64,
    /// Bytes read and written, each tensor once per launch.
    pub bytes: u64,
    /// Those of `bytes` that are written to whole tensors.
    pub bytes_written: u64,
    /// Floating-point operations of matrix products.
    pub flops: u64,
}

impl Work {
    /// Returns the work of one launch; `read` and `written` are bytes.
    pub(super) fn of_launch(read: usize, written: usize, flops: usize) -> Self {
        let (bytes, bytes_written) = ((read + written) as u64, written as u64);
        Self { launches: 1, bytes, bytes_written, flops: flops as u64 }
    }
}

/// The blocks of a matrix product. Each computes a whole tile, even if the result ends within it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tiles {
    pub(crate) count: u64,
    pub(crate) flops_each: u64,
}

/// Throughput of the kernels on a GPU.
#[derive(Clone, Copy, Debug)]
pub struct Rates {
    /// Floating-point operations of all multiprocessors together.
    pub flops_per_second: f64,
    pub bytes_per_second: f64,
    /// Least time of a launch.
    pub launch_seconds: f64,
    pub multiprocessors: u32,
}

/// The rates that [`Rates`] leaves out.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct OtherRates {
    /// Floating-point operations without tensor cores.
    pub f32_flops_per_second: f64,
    /// Throughput between the CPU and the GPU, in each direction.
    pub bus_bytes_per_second: f64,
    /// Time for which a wait of the host leaves the GPU idle, without its copy.
    pub wait_seconds: f64,
    /// Operations of tensor cores in INT8. Without it, they have the rate of bf16.
    pub(super) int8_ops_per_second: Option<f64>,
}

impl OtherRates {
    #[must_use]
    pub fn new(f32_flops_per_second: f64, bus_bytes_per_second: f64, wait_seconds: f64) -> Self {
        Self { f32_flops_per_second, bus_bytes_per_second, wait_seconds, int8_ops_per_second: None }
    }

    /// Returns the operations per second of the unit on which a kernel multiplies.
    pub(super) fn of_kernel(&self, kernel: &str, rates: &Rates) -> f64 {
        match self.int8_ops_per_second {
            _ if !uses_tensor_cores(kernel) => self.f32_flops_per_second,
            Some(rate) if kernel.contains("int8") => rate,
            _ => rates.flops_per_second,
        }
    }
}

/// Bytes that cross the bus: up to the GPU, and down to the CPU.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) up: u64,
    pub(crate) down: u64,
}

impl Add for Traffic {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { up: self.up + other.up, down: self.down + other.down }
    }
}

/// The launches, copies and waits since [`Gpu::account`](super::Gpu::account).
#[derive(Clone, Debug, Default)]
pub struct Account {
    /// Work by kernel. A small upload is a launch of `transfer`.
    pub kernels: BTreeMap<&'static str, Work>,
    launches: Vec<(&'static str, Work, Option<Tiles>, Traffic)>,
    waits: u64,
    /// The copies for which the host waited.
    awaited: Traffic,
    /// CPU time of the process at the start and at the end.
    cpu_times: [Duration; 2],
}

impl Account {
    pub(super) fn start() -> Self {
        Self { cpu_times: [cpu_time(); 2], ..Self::default() }
    }

    pub(super) fn end(mut self) -> Self {
        self.cpu_times[1] = cpu_time();
        self
    }

    pub(super) fn add(
        &mut self,
        kernel: &'static str,
        work: Work,
        tiles: Option<Tiles>,
        bus: Traffic,
    ) {
        let sum = self.kernels.entry(kernel).or_default();
        sum.launches += work.launches;
        sum.bytes += work.bytes;
        sum.bytes_written += work.bytes_written;
        sum.flops += work.flops;
        self.launches.push((kernel, work, tiles, bus));
    }

    pub(super) fn add_wait(&mut self, copied: Traffic) {
        self.waits += 1;
        self.awaited = self.awaited + copied;
    }

    /// Returns the number of launches.
    #[must_use]
    pub fn launches(&self) -> u64 {
        self.launches.len() as u64
    }

    /// Returns how often the host waited for the GPU: in downloads, large uploads and
    /// synchronisations.
    #[must_use]
    pub fn waits(&self) -> u64 {
        self.waits
    }

    /// Returns the bytes that were uploaded, or that kernels read from page-locked memory.
    #[must_use]
    pub fn bytes_up(&self) -> u64 {
        self.traffic().up
    }

    /// Returns the bytes that were downloaded, or that kernels wrote to page-locked memory.
    #[must_use]
    pub fn bytes_down(&self) -> u64 {
        self.traffic().down
    }

    fn traffic(&self) -> Traffic {
        self.launches.iter().fold(self.awaited, |sum, (.., bus)| sum + *bus)
    }

    /// Returns the CPU time of all threads of the process, the driver's included. Waits take none.
    #[must_use]
    pub fn host_time(&self) -> Duration {
        self.cpu_times[1].saturating_sub(self.cpu_times[0])
    }

    /// Returns the floating-point operations of the kernels that use tensor cores.
    #[must_use]
    pub fn tensor_core_flops(&self) -> u64 {
        let kernels = self.kernels.iter().filter(|(kernel, _)| uses_tensor_cores(kernel));
        kernels.map(|(_, work)| work.flops).sum()
    }

    /// Returns the floating-point operations of all other kernels.
    #[must_use]
    pub fn f32_flops(&self) -> u64 {
        self.kernels.values().map(|work| work.flops).sum::<u64>() - self.tensor_core_flops()
    }

    /// Returns the time by the roofline model in seconds: each launch takes as long as its
    /// arithmetic at `flops` per second or its traffic at `bytes` per second, at least `launch`.
    #[must_use]
    pub fn seconds(&self, flops: f64, bytes: f64, launch: f64) -> f64 {
        let time =
            |work: &Work| launch.max(work.flops as f64 / flops).max(work.bytes as f64 / bytes);
        self.launches.iter().map(|(_, work, ..)| time(work)).sum()
    }

    /// Returns the seconds of each kernel as [`Self::seconds`] does, but a matrix product computes
    /// whole tiles in waves: one tile on each multiprocessor, even if the last wave is not full.
    #[must_use]
    pub fn seconds_by_kernel(&self, rates: &Rates) -> BTreeMap<&'static str, f64> {
        self.predict(rates, &OtherRates::new(rates.flops_per_second, f64::INFINITY, 0.0))
    }

    /// Like [`Self::seconds_by_kernel`], but arithmetic without tensor cores and the bus have their
    /// own rates. The entry `waits` has the waits of the host with their copies, if they take time.
    #[must_use]
    pub fn predict(&self, rates: &Rates, other: &OtherRates) -> BTreeMap<&'static str, f64> {
        let mut seconds = BTreeMap::new();
        for (kernel, work, tiles, bus) in &self.launches {
            let in_waves = |tiles: Tiles| {
                tiles.count.next_multiple_of(rates.multiprocessors.max(1).into()) * tiles.flops_each
            };
            let rate = other.of_kernel(kernel, rates);
            let arithmetic = tiles.map_or(work.flops, in_waves) as f64 / rate;
            let traffic = work.bytes as f64 / rates.bytes_per_second;
            let bus = bus.up.max(bus.down) as f64 / other.bus_bytes_per_second;
            *seconds.entry(*kernel).or_default() +=
                rates.launch_seconds.max(arithmetic).max(traffic).max(bus);
        }
        let copies = (self.awaited.up + self.awaited.down) as f64 / other.bus_bytes_per_second;
        let waits = self.waits as f64 * other.wait_seconds + copies;
        seconds.extend((waits > 0.0).then_some(("waits", waits)));
        seconds
    }
}

/// Returns whether a kernel multiplies on tensor cores, by its name.
pub(crate) fn uses_tensor_cores(kernel: &str) -> bool {
    ["cublas", "flash", "gemm_n", "gemm_t", "_bf16"].iter().any(|part| kernel.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wave_takes_as_long_whether_it_is_full_or_not() {
        let rates = Rates {
            flops_per_second: 400.0,
            bytes_per_second: 10.0,
            launch_seconds: 0.5,
            multiprocessors: 4,
        };
        let mut account = Account::default();
        for (kernel, count, bytes) in
            [("one", 1, 0), ("four", 4, 0), ("five", 5, 0), ("wide", 1, 30)]
        {
            let work = Work { launches: 1, bytes, bytes_written: 0, flops: 50 * count };
            account.add(kernel, work, Some(Tiles { count, flops_each: 100 }), Traffic::default());
        }
        account.add("empty", Work::default(), None, Traffic::default());
        let expected = [("one", 1.0), ("four", 1.0), ("five", 2.0), ("wide", 3.0), ("empty", 0.5)];
        assert_eq!(account.seconds_by_kernel(&rates), expected.into());
    }

    #[test]
    fn each_launch_has_the_rate_of_the_unit_that_limits_it() {
        let rates = Rates {
            flops_per_second: 400.0,
            bytes_per_second: 100.0,
            launch_seconds: 0.0,
            multiprocessors: 1,
        };
        let other = OtherRates::new(100.0, 10.0, 0.25);
        let mut account = Account::default();
        account.add("gemm_nt", Work::of_launch(0, 0, 400), None, Traffic::default());
        account.add("gemm", Work::of_launch(0, 0, 200), None, Traffic::default());
        account.add("transfer", Work::of_launch(30, 30, 0), None, Traffic { up: 30, down: 0 });
        account.add_wait(Traffic { up: 0, down: 40 });
        let expected = [("gemm_nt", 1.0), ("gemm", 2.0), ("transfer", 3.0), ("waits", 4.25)];
        assert_eq!(account.predict(&rates, &other), expected.into());
        assert_eq!((account.tensor_core_flops(), account.f32_flops()), (400, 200));

        let other = OtherRates { int8_ops_per_second: Some(1600.0), ..other };
        let found = ["gemm_nt_int8", "gemm_nt", "to_int8"].map(|it| other.of_kernel(it, &rates));
        assert_eq!(found, [1600.0, 400.0, 100.0]);
    }
}
