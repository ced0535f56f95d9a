//! The kernels that have crashed the check of a GPU.
//!
//! A crash ends the use of the GPU by its process, so the list passes from one process to the next:
//!
//! ```text
//!   selftest --quick ─ crash ─▶ starts again with a longer list ─▶ … ─▶ prints the list
//!   an agent, or a command that chooses its device ─ reads that ─▶ its own check, its trainers
//! ```

use std::collections::BTreeSet;
use std::sync::LazyLock;

use parking_lot::Mutex;

use super::twins::{has_twin, is_fast};

/// The variable with the list of an earlier process, with commas.
pub const CRASHED_KERNELS: &str = "FLEETUNE_CRASHED_KERNELS";

/// Most plain kernels in the list. Further crashes suggest a defective GPU.
const PLAIN_KERNELS_MAX: usize = 16;

static CRASHED: LazyLock<Mutex<BTreeSet<String>>> = LazyLock::new(|| {
    let list = std::env::var(CRASHED_KERNELS).unwrap_or_default();
    Mutex::new(list.split(',').filter(|it| !it.is_empty()).map(str::to_owned).collect())
});

/// Returns the list, whose kernels every check in this process bans without a trial.
#[must_use]
pub fn crashed_kernels() -> Vec<String> {
    CRASHED.lock().iter().cloned().collect()
}

/// Adds what the check of another process has found.
pub fn add_crashed_kernels(kernels: Vec<String>) {
    CRASHED.lock().extend(kernels);
}

/// Returns the kernels to ban after one of `suspects` has crashed. Those with a twin go first, since
/// their ban costs no operation. If a plain one was the cause, the next check crashes again.
pub(crate) fn blamed<'a>(suspects: &[&'a str]) -> Vec<&'a str> {
    let (twinned, plain): (Vec<_>, Vec<_>) = suspects.iter().copied().partition(|it| has_twin(it));
    if twinned.is_empty() { plain } else { twinned }
}

/// Adds the kernels of a crash in this process, unless the list is too long for another check.
pub(crate) fn record(kernels: &[&str]) {
    let mut crashed = CRASHED.lock();
    if crashed.iter().filter(|it| !is_fast(it)).count() < PLAIN_KERNELS_MAX {
        crashed.extend(kernels.iter().copied().map(str::to_owned));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_kernel_is_blamed_only_if_no_suspect_has_a_twin() {
        assert_eq!(blamed(&["convert", "gemm_nt"]), ["gemm_nt"]);
        assert_eq!(blamed(&["convert", "lion"]), ["convert", "lion"]);
    }
}
