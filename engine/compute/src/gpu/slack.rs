//! Room of the arena for gaps between tensors.
//!
//! Estimates count tensors without gaps, and [`runtime_bytes`] for the driver. The driver needs
//! less than that on most GPUs, so the arena gets the rest.

use fleetune_basics::{Device, runtime_bytes};

use super::Properties;

/// Memory of a context for each thread that can be resident. Users report contexts of 107 MiB on an
/// RTX 4060 Ti, 256 on an RTX 3090 and 555 on an RTX PRO 6000, all slightly below this rate.
const CONTEXT_BYTES_PER_THREAD: u64 = 2200;
/// Kernels, and the workspace of cuBLAS.
const LIBRARY_BYTES: u64 = 64 << 20;
/// On the largest GPUs the least slack is taken from the scheduler's margin.
const BYTES_MIN: u64 = 64 << 20;
const BYTES_MAX: u64 = 320 << 20;

/// Returns the bytes that the arena gets in addition to those of the tensors.
pub(super) fn bytes(gpu: &Properties) -> u64 {
    let threads = u64::from(gpu.multiprocessors) * u64::from(gpu.threads_per_multiprocessor);
    let driver = threads * CONTEXT_BYTES_PER_THREAD + LIBRARY_BYTES;
    runtime_bytes(Device::Cuda).0.saturating_sub(driver).clamp(BYTES_MIN, BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slack_and_reported_contexts_fit_in_the_runtime_memory() {
        for (multiprocessors, context_mib, slack_mib) in
            [(34, 107, 320), (82, 256, 311), (188, 555, 64)]
        {
            let gpu = Properties {
                name: String::new(),
                capability: (8, 9),
                memory_bytes_total: 0,
                multiprocessors,
                threads_per_multiprocessor: 1536,
                cuda_version: (12, 0),
            };
            assert_eq!(bytes(&gpu) >> 20, slack_mib);
            assert!(bytes(&gpu) + (context_mib << 20) <= runtime_bytes(Device::Cuda).0);
        }
    }
}
