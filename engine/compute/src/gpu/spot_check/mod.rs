//! Spot checks: the CPU computes samples of an operation's results again, at the sizes of the job.
//!
//! ```text
//!   call ─▶ due? ─▶ read samples ─▶ run ─▶ compare ─┬─▶ result
//!                                    ▲              └─▶ ban its fast kernels, or else all
//!                                    └─ restore what it overwrote ◀─┘
//! ```
//!
//! The self-test at the opening has a few blocks for each kernel. Faults that need contention, long sums
//! or large offsets show only here. Each operation states its expectation beside its launch. Checks read
//! with the driver's copies: they launch no kernel, need no GPU memory and are not in the account.

mod bound;
mod ledger;

use std::cell::{Cell, RefCell};

pub(crate) use self::bound::{BF16_STEP, Bound, F32_ERROR, Sum};
pub(super) use self::ledger::Ledger;
pub(crate) use self::ledger::Site;
use self::ledger::{Mode, VARIABLE};
use super::twins::{TRANSFER, describe_bans, fast_kernels, has_twin};
use super::{DeviceArray, Gpu, fault};
use crate::Result;

/// Rows, or other places, in a sample.
pub(crate) const SAMPLES: usize = 16;
/// Most bytes of an overwritten tensor that a check keeps on the host, to run an operation again.
const KEPT_BYTES_MAX: u64 = 256 << 20;
/// Pieces with a smaller gap are read together. A copy of its own takes as long as that many bytes.
const GAP_BYTES_MAX: usize = 64 << 10;
/// Most bytes of a copy with several pieces.
const COPY_BYTES_MAX: usize = 4 << 20;

thread_local! {
    /// The kernels that this thread has launched for the operation that it checks.
    static LAUNCHED: RefCell<Option<Vec<&'static str>>> = const { RefCell::new(None) };
}

/// Notes a launch, so that a failed check knows its suspects.
pub(super) fn note_launch(kernel: &'static str) {
    LAUNCHED.with_borrow_mut(|launched| launched.iter_mut().for_each(|all| all.push(kernel)));
}

/// Returns up to `count` ascending places below `length`: the first, the last, and others at uneven distances.
pub(crate) fn spread(length: usize, count: usize) -> Vec<usize> {
    if length <= count {
        return (0..length).collect();
    }
    let place = |index: usize| {
        let start = index * length / count;
        let end = (index + 1) * length / count;
        if index + 1 == count { end - 1 } else { start + index * 0x9E37_79B9 % (end - start) }
    };
    (0..count).map(place).collect()
}

/// Returns the kernels to ban after a wrong result: the fast ones, whose twins can clear the others.
fn suspects(mut launched: Vec<&'static str>) -> Vec<&'static str> {
    // Uploads have a check of their own.
    if launched.iter().any(|kernel| *kernel != TRANSFER) {
        launched.retain(|kernel| *kernel != TRANSFER);
    }
    if launched.iter().any(|kernel| has_twin(kernel)) {
        launched.retain(|kernel| has_twin(kernel));
    }
    launched
}

impl Gpu {
    /// Starts spot checks, unless `FLEETUNE_SPOT_CHECKS` turns them off.
    ///
    /// # Errors
    /// For an unknown value of that variable.
    pub(crate) fn begin_spot_checks(&self) -> Result<()> {
        let word = std::env::var_os(VARIABLE).unwrap_or_default();
        let mode = Mode::parse(&word.to_string_lossy())?;
        if mode == Mode::Off {
            tracing::warn!("{VARIABLE} is off: kernels are not checked at the sizes of this work");
        }
        self.ledger.lock().mode = mode;
        Ok(())
    }

    /// Returns the check of a call, if one is due.
    pub(crate) fn spot_check(&self, site: Site) -> Option<Check<'_>> {
        let is_due = !site.is_empty() && self.ledger.lock().is_due(&site);
        is_due.then(|| Check {
            gpu: self,
            site,
            original: None,
            has_read_data: Cell::new(false),
            findings: RefCell::default(),
        })
    }
}

/// Returns the number of spot checks that have passed on a GPU, or `None` if they are off.
#[must_use]
pub fn spot_checks_passed(gpu: &Gpu) -> Option<u64> {
    let ledger = gpu.ledger.lock();
    (ledger.mode != Mode::Off).then_some(ledger.passed)
}

/// Bans all fast kernels of a GPU on which the same pass gave different results. The cause may lie
/// elsewhere, so an agent does not pass these bans on.
///
/// # Errors
/// [`Fault::Banned`](super::Fault::Banned) if they were all banned before.
pub fn distrust(gpu: &Gpu) -> Result<()> {
    let why = format!("on {}, the same pass gave different results", gpu.name());
    let allowed = Vec::from_iter(fast_kernels().into_iter().filter(|kernel| gpu.allows(kernel)));
    if allowed.is_empty() {
        return Err(fault::unrepeatable(gpu, &why));
    }
    allowed.iter().for_each(|kernel| gpu.ban(kernel, &why));
    tracing::warn!("{why}, so plain kernels replace all fast ones; {}", fault::PLEASE_REPORT);
    Ok(())
}

/// The check of one call.
pub(crate) struct Check<'a> {
    gpu: &'a Gpu,
    site: Site,
    /// Address and bytes of what the operation overwrites, if it can run again.
    original: Option<(u64, Vec<u8>)>,
    has_read_data: Cell<bool>,
    findings: RefCell<Findings>,
}

#[derive(Default)]
struct Findings {
    compared: usize,
    /// Compared values that should not be zero.
    informative: usize,
    /// The first wrong result.
    mismatch: Option<String>,
}

impl Check<'_> {
    /// Lets the operation run again on plain twins after a failure.
    pub(crate) fn allow_twins(&mut self) {
        self.original = Some((0, Vec::new()));
    }

    /// Does the same for an operation that may read and write a contiguous array, which is kept on the
    /// host. If that is too large, a failure is [`fault::Fault::Spoilt`].
    pub(crate) fn allow_twins_over(&mut self, array: Option<&impl DeviceArray>) -> Result<()> {
        match array {
            None => self.allow_twins(),
            Some(array) if array.bytes() > KEPT_BYTES_MAX => {}
            Some(array) => {
                let mut bytes = vec![0; array.bytes() as usize];
                self.gpu.driver.download(array.address(), &mut bytes)?;
                self.original = Some((array.address(), bytes));
            }
        }
        Ok(())
    }

    /// Returns the pieces of `length` bytes that begin `starts` bytes behind `address`, in that order. Waits
    /// for all earlier work.
    pub(crate) fn read(&self, address: u64, starts: &[usize], length: usize) -> Result<Vec<u8>> {
        let mut pieces = vec![0; starts.len() * length];
        if pieces.is_empty() {
            return Ok(pieces);
        }
        let mut order = Vec::from_iter(starts.iter().copied().zip(0..));
        order.sort_unstable();
        let mut copy = Vec::new();
        let are_near = |a: &(usize, usize), b: &(usize, usize)| {
            b.0 - a.0 <= length + GAP_BYTES_MAX && a.0 / COPY_BYTES_MAX == b.0 / COPY_BYTES_MAX
        };
        for near in order.chunk_by(are_near) {
            let first = near[0].0;
            let bytes = near[near.len() - 1].0 + length - first;
            copy.resize(bytes.max(copy.len()), 0);
            self.gpu.driver.download(address + first as u64, &mut copy[..bytes])?;
            for (start, index) in near {
                pieces[index * length..][..length]
                    .copy_from_slice(&copy[start - first..][..length]);
            }
        }
        self.has_read_data.set(self.has_read_data() || pieces.iter().any(|byte| *byte != 0));
        Ok(pieces)
    }

    /// Returns whether it has read anything but zeros. Zeros that give zeros are no evidence of a fault,
    /// and are all that a driver returns that runs no kernels.
    pub(crate) fn has_read_data(&self) -> bool {
        self.has_read_data.get()
    }

    /// Compares results with their bounds. Their dtype adds the relative error `rounding`.
    pub(crate) fn compare(&self, found: &[f32], expected: &[Bound], rounding: f32) {
        assert_eq!(found.len(), expected.len(), "a sample of {}", self.site.operation);
        let mut findings = self.findings.borrow_mut();
        findings.compared += expected.len();
        findings.informative += expected.iter().filter(|bound| bound.value != 0.0).count();
        let mut pairs = found.iter().zip(expected);
        if let Some((found, bound)) = pairs.find(|(found, bound)| !bound.admits(**found, rounding))
        {
            let text = format!("{found:.4e} where the CPU has {:.4e}", bound.value);
            findings.mismatch.get_or_insert(text);
        }
    }

    /// Notes a wrong result that is no number. `found` completes "the operation gave …".
    pub(crate) fn reject(&self, found: impl Into<String>) {
        self.findings.borrow_mut().mismatch.get_or_insert(found.into());
    }

    /// Runs the operation, and lets `compare` examine its result.
    ///
    /// # Errors
    /// [`Fault::Banned`](super::Fault::Banned) for a wrong result that no twin can replace, and
    /// [`fault::Fault::Spoilt`] if one can, but the operation cannot run again.
    pub(crate) fn run<T>(
        &self,
        operation: impl Fn() -> Result<T>,
        compare: impl Fn(&T) -> Result<()>,
    ) -> Result<T> {
        loop {
            // Operations within this one are checked too, and answer for their own kernels.
            let outer = LAUNCHED.replace(Some(Vec::new()));
            let result = operation();
            let launched = LAUNCHED.replace(outer).unwrap_or_default();
            let result = result?;
            compare(&result)?;
            if self.conclude(launched)? {
                return Ok(result);
            }
        }
    }

    /// Returns whether the result is right. Otherwise bans kernels, and prepares the next run.
    fn conclude(&self, launched: Vec<&'static str>) -> Result<bool> {
        let Self { gpu, site, .. } = self;
        let Findings { compared, informative, mismatch } = self.findings.take();
        let (Some(mismatch), true) = (mismatch, self.has_read_data()) else {
            let mut ledger = gpu.ledger.lock();
            ledger.has_read_data |= self.has_read_data();
            ledger.record(site, !self.has_read_data() || 4 * informative < compared);
            return Ok(true);
        };
        let why = format!("on {}, {} gave {mismatch}", gpu.name(), site.operation);
        let suspects = suspects(launched);
        suspects.iter().for_each(|kernel| gpu.ban_late(kernel, &why));
        let kernel = suspects.last().copied().unwrap_or(site.operation);
        if !has_twin(kernel) {
            return Err(fault::banned(gpu, kernel, &why));
        }
        let bans = suspects.iter().map(|kernel| ((*kernel).to_owned(), why.clone())).collect();
        let bans = describe_bans(&bans).concat();
        tracing::warn!("{bans}; slower kernels take over, but {}", fault::PLEASE_REPORT);
        let Some((address, bytes)) = &self.original else {
            return Err(fault::spoilt(gpu, &why));
        };
        if !bytes.is_empty() {
            gpu.driver.upload(*address, bytes)?;
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_has_both_ends_and_no_place_twice() {
        assert_eq!(spread(3, 16), [0, 1, 2]);
        for length in (17..300).chain([4096, 1 << 31]) {
            let places = spread(length, SAMPLES);
            assert!(places.is_sorted_by(|a, b| a < b), "{places:?}");
            assert_eq!((places.len(), places[0], places[15]), (SAMPLES, 0, length - 1));
        }
        let mut lanes = Vec::from_iter(spread(4096, SAMPLES).iter().map(|place| place % 16));
        lanes.sort_unstable();
        lanes.dedup();
        assert!(lanes.len() > 12, "{lanes:?}");
    }

    #[test]
    fn fast_kernels_are_suspected_first() {
        assert_eq!(suspects(vec!["convert", TRANSFER, "gemm_nt", "sum_parts"]), ["gemm_nt"]);
        assert_eq!(suspects(vec![TRANSFER, "gemm", "sum_parts"]), ["gemm", "sum_parts"]);
        assert_eq!(suspects(vec![TRANSFER]), [TRANSFER]);
    }
}
