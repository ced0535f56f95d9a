//! Memory accounting with a GPU counter instead of the heap. This test needs its own process,
//! because the counter is global to the process.

use std::sync::{Arc, Mutex};

use fleetune_compute::EngineError;
use fleetune_compute::memory;
use fleetune_compute::memory::Counter;
use fleetune_shared::ByteSize;
use fleetune_test_support::in_child_process;

/// Counter with settable values, which also records the peak.
#[derive(Debug, Default)]
struct FakeCounter(Mutex<(u64, u64)>);

impl FakeCounter {
    fn hold(&self, bytes: u64) {
        let mut counts = self.0.lock().unwrap();
        *counts = (bytes, counts.1.max(bytes));
    }
}

impl Counter for FakeCounter {
    fn current(&self) -> u64 {
        self.0.lock().unwrap().0
    }

    fn peak(&self) -> u64 {
        self.0.lock().unwrap().1
    }

    fn reset_peak(&self) {
        let mut counts = self.0.lock().unwrap();
        counts.1 = counts.0;
    }

    fn total(&self) -> u64 {
        1000
    }
}

#[test]
fn a_gpu_counts_in_the_heaps_place() {
    in_child_process(&[], || {
        let gpu = Arc::new(FakeCounter::default());
        gpu.hold(900);
        gpu.hold(100);
        memory::set_counter(Some(gpu.clone()));
        memory::set_limit(Some(ByteSize(500)));
        let counts = (memory::current(), memory::peak());
        assert_eq!(counts, (ByteSize(100), ByteSize(100)), "the peak restarts with the counter");
        gpu.hold(500);
        memory::check().unwrap();
        gpu.hold(501);
        gpu.hold(0);
        let refused = memory::check().unwrap_err();
        assert!(
            matches!(refused, EngineError::OutOfMemory { needed: ByteSize(501), .. }),
            "{refused}"
        );

        memory::set_counter(None);
        memory::set_limit(None);
        memory::check().unwrap();
    });
}
