//! Binary under test: `fleetune` itself, built by this package so that its tests find it.
//!
//! It can simulate a GPU that has less memory than reported. `FLEETUNE_TEST_GPU_BYTES` in an
//! agent's environment is passed on to its trainers and limits their memory.

use std::process::ExitCode;
use std::{env, fs};

use serde_json::Value;

#[global_allocator]
static ALLOCATOR: fleetune_compute::memory::TrackingAllocator =
    fleetune_compute::memory::TrackingAllocator;

fn main() -> ExitCode {
    let args: Vec<String> = env::args().collect();
    if let (Ok(bytes), [_, verb, order]) = (env::var("FLEETUNE_TEST_GPU_BYTES"), &args[..])
        && verb == "trainer"
    {
        shrink(order, bytes.parse().expect("a number of bytes"));
    }
    fleetune::run()
}

/// Lowers the memory limit in the trainer's order to `bytes`.
fn shrink(order: &str, bytes: u64) {
    let text = fs::read(order).expect("the order");
    let mut value: Value = serde_json::from_slice(&text).expect("JSON");
    let limit = &mut value["work"]["memory_bytes_limit"];
    *limit = limit.as_u64().map_or(bytes, |limit| limit.min(bytes)).into();
    fs::write(order, value.to_string()).expect("the order is written");
}
