//! The work that launches amount to, and the time that it is predicted to take.

use std::collections::BTreeMap;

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

/// The work of all launches since [`Gpu::account`](super::Gpu::account), by kernel.
#[derive(Clone, Debug, Default)]
pub struct Account {
    /// Work by kernel.
    pub kernels: BTreeMap<&'static str, Work>,
    launches: Vec<(&'static str, Work, Option<Tiles>)>,
}

impl Account {
    pub(super) fn add(&mut self, kernel: &'static str, work: Work, tiles: Option<Tiles>) {
        let sum = self.kernels.entry(kernel).or_default();
        sum.launches += work.launches;
        sum.bytes += work.bytes;
        sum.bytes_written += work.bytes_written;
        sum.flops += work.flops;
        self.launches.push((kernel, work, tiles));
    }

    /// Returns the number of launches.
    #[must_use]
    pub fn launches(&self) -> u64 {
        self.launches.len() as u64
    }

    /// Returns the time by the roofline model in seconds: each launch takes as long as its
    /// arithmetic at `flops` per second or its traffic at `bytes` per second, at least `launch`.
    #[must_use]
    pub fn seconds(&self, flops: f64, bytes: f64, launch: f64) -> f64 {
        let time =
            |work: &Work| launch.max(work.flops as f64 / flops).max(work.bytes as f64 / bytes);
        self.launches.iter().map(|(_, work, _)| time(work)).sum()
    }

    /// Returns the seconds of each kernel as [`Self::seconds`] does, but a matrix product computes
    /// whole tiles in waves: one tile on each multiprocessor, even if the last wave is not full.
    #[must_use]
    pub fn seconds_by_kernel(&self, rates: &Rates) -> BTreeMap<&'static str, f64> {
        let mut seconds = BTreeMap::new();
        for (kernel, work, tiles) in &self.launches {
            let in_waves = |tiles: Tiles| {
                tiles.count.next_multiple_of(rates.multiprocessors.max(1).into()) * tiles.flops_each
            };
            let arithmetic = tiles.map_or(work.flops, in_waves) as f64 / rates.flops_per_second;
            let traffic = work.bytes as f64 / rates.bytes_per_second;
            *seconds.entry(*kernel).or_default() +=
                rates.launch_seconds.max(arithmetic).max(traffic);
        }
        seconds
    }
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
            account.add(kernel, work, Some(Tiles { count, flops_each: 100 }));
        }
        account.add("empty", Work::default(), None);
        let expected = [("one", 1.0), ("four", 1.0), ("five", 2.0), ("wide", 3.0), ("empty", 0.5)];
        assert_eq!(account.seconds_by_kernel(&rates), expected.into());
    }
}
