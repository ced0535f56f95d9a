//! Host memory that a job reserves apart from its limit, as for text encoders.

use std::hint::black_box;

use fleetune_compute::memory::host::HostBytes;
use fleetune_compute::memory::{self, MemoryLimit};
use fleetune_shared::ByteSize;
use fleetune_test_support::in_child_process;

#[test]
fn host_memory_does_not_count_towards_the_limit_of_a_run() {
    in_child_process(&[], || {
        let mebibytes = |count: usize| black_box(vec![0_u8; count << 20]);
        let _limit = MemoryLimit::set(Some(ByteSize(memory::current().0 + (4 << 20))), None);
        let host = HostBytes::default();
        let [weights, cache, outputs] = [16, 8, 8].map(|count| host.during(|| mebibytes(count)));
        host.during(|| drop((outputs, mebibytes(32))));
        drop(mebibytes(2));
        memory::check().unwrap();
        drop(mebibytes(6));
        assert!(memory::check().is_err());

        memory::reset_peak();
        drop((weights, cache, host));
        memory::check().unwrap();
        drop(mebibytes(6));
        assert!(memory::check().is_err());
    });
}
