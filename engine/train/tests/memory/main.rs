//! Measured memory of runs. The allocator counts the whole process, so each test starts its own.

mod custom_loop;
mod estimate;
mod gpu;
mod host;
mod images;
mod limits;
mod llama;
mod shared_prompts;

use fleetune_compute::memory::TrackingAllocator;

#[global_allocator]
static ALLOCATOR: TrackingAllocator = TrackingAllocator;
