//! The `fleetune` binary. All code is in the library, so that tests can run the same program.

use std::process::ExitCode;

/// Counts heap memory. On the CPU, it represents a GPU's memory.
#[global_allocator]
static ALLOCATOR: fleetune_compute::memory::TrackingAllocator =
    fleetune_compute::memory::TrackingAllocator;

fn main() -> ExitCode {
    fleetune::run()
}
