//! Tests of a GPU's memory, and of the stand-in driver's strictness.

use fleetune_test_support::{in_child_process, stand_in_driver};

use super::*;
use crate::gpu::fault::LASTING_WORDS;
use crate::tensor::{DType, GpuTensor, Tensor};

const MIB: usize = 1 << 20;

fn stand_in() -> Arc<Gpu> {
    Arc::new(Gpu::open(0, Some(stand_in_driver())).unwrap())
}

#[test]
#[ignore = "needs a C++ compiler"]
fn accesses_that_leave_an_allocation_are_refused() {
    // No other test may allocate in between.
    in_child_process(&[], || {
        let gpu = stand_in();
        let [first, second] =
            [(); 2].map(|()| GpuTensor::uninitialized(&gpu, 64 * MIB, DType::U8).unwrap());
        let border = second.address();
        assert_eq!(border, first.address() + 64 * MIB as u64);
        gpu.copy(border - 8, border, 8).unwrap();
        for across in [
            gpu.copy(border - 4, border + 64, 8),
            gpu.copy(border + 64, border - 4, 8),
            gpu.clear(border - 4, 8),
            gpu.driver.upload(border - 4, &[0; 8]).map_err(Into::into),
            gpu.download(border - 4, &mut [0; 8]),
        ] {
            assert!(across.unwrap_err().to_string().contains("CUDA_ERROR_INVALID_VALUE"));
        }
        let read_at = |offset: usize| {
            let gpu = stand_in();
            gpu.launch(&Launch::new("read_at", 1, &[Arg::In(&second), Arg::U64(offset as u64)]))?;
            gpu.synchronize()
        };
        read_at(64 * MIB - 4).unwrap();
        assert!(read_at(64 * MIB).is_err(), "beyond the end");
        assert!(read_at(2).is_err(), "misaligned");
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_dry_driver_computes_only_the_self_check() {
    in_child_process(&["FLEETUNE_STAND_IN_DRY=1"], || {
        let doubled = |gpu: &Arc<Gpu>| {
            let x = GpuTensor::upload(gpu, &[1.5f32], 1).unwrap();
            Tensor::from(x.scaled(DType::F32, 2.0).unwrap()).to_vec1::<f32>().unwrap()
        };
        for gpu in [(); 2].into_iter().map(|()| stand_in()) {
            assert_eq!(doubled(&gpu), [3.0]);
            gpu.release_unused().unwrap();
            assert_eq!(doubled(&gpu), [0.0]);
            assert!(gpu.clear(256, 8).is_err(), "addresses are still checked");
        }
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn the_stand_in_publishes_its_allocations() {
    let folder = tempfile::tempdir().unwrap();
    let variable = "FLEETUNE_STAND_IN_USAGE_DIR";
    in_child_process(&[&format!("{variable}={}", folder.path().display())], || {
        let file =
            Path::new(&std::env::var(variable).unwrap()).join(std::process::id().to_string());
        let published = || std::fs::read_to_string(&file).unwrap().parse::<usize>().unwrap();
        let gpu = stand_in();
        assert_eq!(published(), 0);
        let memory = [100 * MIB, 1].map(|bytes| gpu.allocate(bytes).unwrap());
        assert_eq!((published(), gpu.allocated().0), (164 * MIB, 164 << 20));
        drop(memory);
        gpu.release_unused().unwrap();
        assert_eq!(published(), 0);
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_full_reservation_is_named_with_the_failed_size() {
    let gpu = stand_in();
    gpu.reserve(1 << 30).unwrap();
    assert_eq!(gpu.allocated().0, (1024 - 640 + 320) << 20);
    let _held = gpu.allocate(256 * MIB).unwrap();
    let error = gpu.allocate(512 * MIB).unwrap_err();
    let [requested, reserved, held] = [512, 1024, 896].map(|mib| ByteSize(mib << 20));
    let expected = format!(
        "a tensor of {requested} does not fit in the reservation of {reserved}, of which {held} are"
    );
    assert!(error.to_string().contains(&expected), "{error}");
    assert_eq!(error.kind(), fleetune_basics::FailureKind::OutOfMemory);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_driver_without_a_gpu_is_no_error() {
    let libraries = format!("LD_LIBRARY_PATH={}", stand_in_driver().parent().unwrap().display());
    in_child_process(&[&libraries, "CUDA_VISIBLE_DEVICES="], || {
        assert!(matches!(Gpu::open(0, None), Err(DriverError::NoSuchGpu { count: 0, .. })));
        assert!(crate::GpuInfo::first().unwrap().is_none());
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn small_uploads_wait_only_for_a_full_ring() {
    let gpu = stand_in();
    let bytes =
        |count: usize| -> Vec<u8> { (0..count).map(|i| ((i + count) % 251) as u8).collect() };
    let large = ring::UPLOAD_BYTES_MAX;
    for (counts, waits) in
        [([0, 1, 4099], 0), ([large, large - 1, 17], 1), ([large + 1, large, 16], 1)]
    {
        gpu.account(true);
        let tensors = counts.map(|count| GpuTensor::upload(&gpu, &bytes(count), count).unwrap());
        let account = gpu.account(false).unwrap();
        assert_eq!(account.waits(), waits, "{counts:?}");
        assert_eq!(account.bytes_up() as usize, counts.iter().sum::<usize>());
        for (tensor, count) in tensors.into_iter().zip(counts).filter(|(_, count)| *count > 0) {
            assert!(Tensor::from(tensor).to_vec1::<u8>().unwrap() == bytes(count));
        }
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn copies_through_page_locked_memory_do_not_wait() {
    let gpu = stand_in();
    let elements: Vec<u32> = (0..1001).collect();
    let x = GpuTensor::upload(&gpu, &elements, 1001).unwrap();
    let pinned = GpuTensor::pinned_zeros(&gpu, 2000, DType::U32).unwrap();
    for (start, is_banned) in [(0, false), (3, false), (5, true)] {
        if is_banned {
            gpu.ban(TRANSFER, "for this test");
        }
        gpu.account(true);
        let part = pinned.narrow(0, start, 1001).unwrap();
        part.assign(&x, 1.0).unwrap();
        let back = Tensor::from(part.copy().unwrap());
        let account = gpu.account(true).unwrap();
        assert_eq!((account.waits(), account.bytes_up(), account.bytes_down()), (0, 4004, 4004));
        assert_eq!(back.to_vec1::<u32>().unwrap(), elements);
        let account = gpu.account(false).unwrap();
        assert_eq!((account.waits(), account.bytes_up(), account.bytes_down()), (1, 0, 4004));
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_copy_within_the_gpu_refuses_host_memory() {
    let gpu = stand_in();
    let (own, pinned) = (gpu.allocate(8).unwrap(), gpu.allocate_pinned(8).unwrap());
    for (to, from) in [(&own, &pinned), (&pinned, &own)] {
        let error = gpu.copy(to.address(), from.address(), 8).unwrap_err().to_string();
        assert!(error.contains("cuMemcpyDtoDAsync: CUDA_ERROR_INVALID_VALUE"), "{error}");
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
#[expect(unsafe_code, reason = "plays a host that does not wait")]
fn a_host_that_does_not_wait_for_page_locked_memory_gets_wrong_values() {
    // A wait of another test would run the queue.
    in_child_process(&[], || {
        let gpu = stand_in();
        let pinned = GpuTensor::pinned_zeros(&gpu, 1, DType::U32).unwrap();
        // SAFETY: the memory lives, and the stand-in's kernels run on this thread.
        let replace = |value: u32| unsafe { (pinned.address() as *mut u32).replace(value) };
        gpu.synchronize().unwrap();
        pinned.assign(&GpuTensor::upload(&gpu, &[7u32], 1).unwrap(), 1.0).unwrap();
        assert_eq!(replace(0), 0, "read too early");
        gpu.synchronize().unwrap();
        let copy = Tensor::from(pinned.copy().unwrap());
        assert_eq!(replace(8), 7);
        assert_eq!(copy.to_vec1::<u32>().unwrap(), [8], "overwritten too early");
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_lasting_error_is_recognised_by_whichever_call_meets_it() {
    type Call = fn(&Arc<Gpu>, &GpuTensor) -> Result<()>;
    let calls: [Call; 5] = [
        |gpu, _| gpu.synchronize(),
        |_, x| Tensor::from(x.clone()).to_cpu().map(drop),
        |gpu, x| gpu.upload(x, &[0; 4]),
        |gpu, _| gpu.allocate(100 * MIB).map(drop),
        |gpu, x| {
            let address = x.address();
            let out = Destination { address, rows: 1, columns: 1, bf16: true, accumulate: false };
            let factor = Matrix { address, stride: 1, transposed: false };
            let cublas = gpu.open_cublas(CublasSearch::BesideDriver).unwrap();
            gpu.multiply(&cublas, [factor; 2], 1, 1.0, out)
        },
    ];
    for call in calls {
        let gpu = stand_in();
        let x = GpuTensor::zeros(&gpu, 1, DType::F32).unwrap();
        assert!(gpu.clear(256, 8).is_err() && gpu.allocate(1 << 50).is_err());
        call(&gpu, &x).expect("refused calls do not last");
        gpu.release_unused().unwrap();
        gpu.launch(&Launch::new("half_a_barrier", 1, &[Arg::U32(0)])).unwrap();
        // Lets the kernel run without a call on its GPU.
        stand_in().synchronize().unwrap();
        for error in [call(&gpu, &x), gpu.health()].map(Result::unwrap_err) {
            assert!(error.to_string().contains(LASTING_WORDS), "{error}");
            assert_eq!(error.kind(), fleetune_basics::FailureKind::Machine);
        }
    }
}
