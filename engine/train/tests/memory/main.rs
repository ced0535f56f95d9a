//! Measured memory of runs. The allocator counts the whole process, so each test starts its own.

mod custom_loop;
mod estimate;
mod gpu;
mod host;
mod images;
mod limits;
mod llama;
#[expect(dead_code, reason = "the tests here give the tool another body")]
#[path = "../train/lookup_tool.rs"]
mod lookup_tool;
mod shared_prompts;
mod tools;
mod workers;

use fleetune_compute::memory::TrackingAllocator;

#[global_allocator]
static ALLOCATOR: TrackingAllocator = TrackingAllocator;
