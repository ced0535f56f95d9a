//! Tests of the probe through the real `nvml-wrapper`, with a stub library whose GPUs are described
//! in a file.

use std::collections::BTreeSet;
use std::ffi::OsStr;

use fleetune_agent::probe::Probe;
use fleetune_agent::{DeviceChoice, GpuChoice, GpuSettings};
use fleetune_shared::{ByteSize, Device, Gpu};
use fleetune_stub_nvml::{Answers, GpuAnswer, ProcessAnswer, Stub};
use fleetune_test_support::in_child_process;

const GIB: u64 = 1 << 30;

fn rtx_3080() -> GpuAnswer {
    GpuAnswer {
        name: "NVIDIA GeForce RTX 3080".into(),
        uuid: "GPU-1".into(),
        total: 10 * GIB,
        reserved: 1 << 28,
        compute: (8, 6),
        ..GpuAnswer::default()
    }
}

fn gpu(device: DeviceChoice) -> GpuSettings {
    GpuSettings { device, ..GpuSettings::default() }
}

/// One test for all cases, because the stub's state is global in the process.
#[test]
fn a_gpu_is_read_watched_and_lost() {
    in_child_process(&[], || {
        let folder = tempfile::tempdir().unwrap();
        let other = GpuAnswer { uuid: "GPU-0".into(), total: GIB, ..rtx_3080() };
        let machine = |gpu| Answers { gpus: vec![other.clone(), gpu], ..Answers::default() };
        let stub = Stub::install(folder.path(), &machine(rtx_3080())).unwrap();
        let library = fleetune_stub_nvml::library().unwrap();
        let open = |settings: &GpuSettings| {
            Probe::open_with(settings, Some(library.as_os_str()), |_| Ok(()))
        };

        // Two GPUs, of which the second is selected.
        let second = GpuSettings { gpu: GpuChoice::Index(1), ..gpu(DeviceChoice::Auto) };
        let mut probe = open(&second).unwrap();
        let trainers = BTreeSet::from([4711]);
        let offer = probe.measure(&trainers).offer;
        assert_eq!(
            offer.gpu,
            Gpu {
                name: "NVIDIA GeForce RTX 3080".into(),
                vram_bytes_total: ByteSize(10 * GIB - (1 << 28)),
                compute_capability: Some((8, 6)),
                device: Device::Cuda,
            }
        );

        // Memory reserved by the driver is not part of the GPU, so no job waits for it.
        let mut probe = open(&second).unwrap();
        assert_eq!(probe.measure(&BTreeSet::new()).offer.vram_bytes_foreign, ByteSize(0));

        // A foreign process starts.
        stub.answer(&machine(GpuAnswer {
            used: 3 * GIB,
            processes: vec![ProcessAnswer {
                pid: 1,
                used: Some(3 * GIB),
                ..ProcessAnswer::default()
            }],
            ..rtx_3080()
        }))
        .unwrap();
        let foreign = ByteSize(3 * GIB);
        assert_eq!(probe.measure(&BTreeSet::new()).offer.vram_bytes_foreign, foreign);

        // The other GPU is lost, and the index of ours changes. The probe still measures ours.
        stub.answer(&Answers { gpus: vec![rtx_3080()], ..Answers::default() }).unwrap();
        assert_eq!(probe.measure(&BTreeSet::new()).offer.vram_bytes_foreign, ByteSize(0));

        // Our GPU is lost, and no memory is available. Then the GPU comes back.
        stub.answer(&machine(GpuAnswer { error: 15, ..rtx_3080() })).unwrap();
        assert_eq!(
            probe.measure(&BTreeSet::new()).offer.vram_bytes_foreign,
            offer.gpu.vram_bytes_total
        );
        stub.answer(&machine(rtx_3080())).unwrap();
        assert_eq!(probe.measure(&BTreeSet::new()).offer.vram_bytes_foreign, ByteSize(0));

        // A declared size does not change which GPU computes.
        let declared =
            GpuSettings { vram: Some(ByteSize(GIB)), device: DeviceChoice::Cuda, ..second.clone() };
        assert_eq!(open(&declared).unwrap().gpu_uuid(), Some("GPU-1"));

        // A GPU that computes wrong results is not lent.
        let wrong = |uuid: Option<&str>| Err(format!("{} computes wrong results", uuid.unwrap()));
        let error = Probe::open_with(&second, Some(library.as_os_str()), wrong).unwrap_err();
        let expected = "GPU NVIDIA GeForce RTX 3080 is not offered: GPU-1 computes wrong results";
        assert!(error.to_string().starts_with(expected), "{error}");

        // A third GPU does not exist, and the driver may not be loaded.
        let third = GpuSettings { gpu: GpuChoice::Index(2), ..gpu(DeviceChoice::Cpu) };
        assert_eq!(
            open(&third).unwrap_err().to_string(),
            "gpu 2: the driver reports 2 GPUs, numbered from 0; choose one with --gpu or CUDA_VISIBLE_DEVICES"
        );
        stub.answer(&Answers { error: 9, ..Answers::default() }).unwrap();
        let error = open(&second).unwrap_err().to_string();
        assert!(error.starts_with("no NVIDIA driver here: "), "{error}");
    });
}

#[test]
fn a_declared_gpu_needs_no_driver() {
    let settings = GpuSettings {
        vram: Some(ByteSize(10 * GIB)),
        name: Some("RTX 3080".into()),
        ..gpu(DeviceChoice::Cpu)
    };
    let nowhere = Some(OsStr::new("/nowhere/libnvidia-ml.so"));
    let mut probe = Probe::open_with(&settings, nowhere, |_| Ok(())).unwrap();
    let offer = probe.measure(&BTreeSet::new()).offer;
    assert_eq!(offer.gpu.name, "RTX 3080");
    assert_eq!(offer.gpu.vram_bytes_total, ByteSize(10 * GIB));
    assert_eq!(offer.gpu.device, Device::Cpu);
    assert_eq!(offer.vram_bytes_foreign, ByteSize(0));
    assert_eq!(probe.gpu_uuid(), None);
}

#[test]
fn missing_driver_error_has_a_hint() {
    let nowhere = Some(OsStr::new("/nowhere/libnvidia-ml.so"));
    let error =
        Probe::open_with(&gpu(DeviceChoice::Auto), nowhere, |_| Ok(())).unwrap_err().to_string();
    assert!(error.contains("/nowhere/libnvidia-ml.so"), "{error}");
    assert!(error.contains("--device cpu --vram 10GiB --gpu-name \"RTX 3080\""), "{error}");
}
