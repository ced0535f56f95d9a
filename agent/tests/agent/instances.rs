//! Tests of MIG instances through the real `nvml-wrapper`. Each instance is lent as a separate GPU.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use fleetune_agent::GpuSettings;
use fleetune_agent::probe::{GpuReading, Probe, ProbeError};
use fleetune_shared::{ByteSize, Device, Gpu, Telemetry, Throttle};
use fleetune_stub_nvml::{Answers, GpuAnswer, Stub};
use fleetune_test_support::in_child_process;

const GIB: u64 = 1 << 30;
/// Memory of an instance that the driver reserves.
const RESERVED: u64 = 16 << 20;

/// Returns a machine with a divided GPU and a whole one.
fn machine(divided: GpuAnswer) -> Answers {
    let whole = GpuAnswer { uuid: "GPU-2".into(), ..GpuAnswer::rtx_3090() };
    Answers { gpus: vec![divided, whole], ..Answers::default() }
}

/// Returns the divided GPU with changed instances.
fn changed(change: impl Fn(&mut Vec<GpuAnswer>)) -> GpuAnswer {
    let mut gpu = GpuAnswer::a100_divided();
    gpu.instances.iter_mut().for_each(change);
    gpu
}

fn look(probe: &mut Probe) -> GpuReading {
    probe.measure(&BTreeSet::new())
}

/// One test for all cases, because the stub's state is global in the process.
#[test]
fn an_instance_of_a_divided_gpu_is_a_gpu_of_its_own() {
    in_child_process(&[], || {
        let folder = tempfile::tempdir().unwrap();
        let stub = Stub::install(folder.path(), &machine(GpuAnswer::a100_divided())).unwrap();
        let library = fleetune_stub_nvml::library().unwrap();
        let open = |gpu: &str| -> Result<Probe, ProbeError> {
            let settings = GpuSettings { gpu: gpu.parse().unwrap(), ..GpuSettings::default() };
            Probe::open_with(&settings, Some(library.as_os_str()), |_| Ok(()))
        };
        let refused = |gpu: &str| open(gpu).unwrap_err().to_string();

        // The error for an invalid choice lists the available devices.
        let parts = "0:0 (NVIDIA A100-PCIE-40GB MIG 3g.20gb, 19.50 GiB), 0:1 (NVIDIA A100-PCIE-40GB MIG 1g.5gb, 4.75 GiB)";
        for whole in ["0", "GPU-1"] {
            assert_eq!(
                refused(whole),
                format!(
                    "gpu 0 is divided into MIG instances, and each of them takes an agent of its own; choose one with \
                 --gpu: {parts}"
                )
            );
        }
        assert_eq!(
            refused("0:2"),
            format!("--gpu 0:2: gpu 0 has no such MIG instance; choose one with --gpu: {parts}")
        );
        assert_eq!(
            refused("1:0"),
            "--gpu 1:0: gpu 1 is not divided into MIG instances; --gpu 1 offers the whole GPU"
        );
        assert_eq!(
            refused("2:0"),
            "gpu 2: the driver reports 2 GPUs, numbered from 0; choose one with --gpu or CUDA_VISIBLE_DEVICES"
        );
        assert_eq!(
            refused("MIG-7"),
            "--gpu MIG-7: the driver knows none of that name; it knows 0:0 (MIG-0), 0:1 (MIG-1), 1 (GPU-2)"
        );
        assert_eq!(
            look(&mut open("GPU-2").unwrap()).offer.gpu.vram_bytes_total,
            ByteSize(24 * GIB - (1 << 28))
        );

        // An index may be unused, and a GPU in MIG mode may have no instance yet.
        stub.answer(&machine(changed(|instances| instances[0].error = 6))).unwrap();
        assert!(
            refused("0:0").ends_with("--gpu: 0:1 (NVIDIA A100-PCIE-40GB MIG 1g.5gb, 4.75 GiB)")
        );
        stub.answer(&machine(changed(Vec::clear))).unwrap();
        for gpu in ["0", "0:1"] {
            let error = refused(gpu);
            assert!(error.starts_with("gpu 0 is in MIG mode and has no instances: "), "{error}");
        }

        // An instance has its own name, memory size and memory use. The compute capability is the
        // GPU's.
        stub.answer(&machine(GpuAnswer::a100_divided())).unwrap();
        let (mut large, mut small) = (open("0:0").unwrap(), open("MIG-1").unwrap());
        let seen = look(&mut small);
        let gpu = Gpu {
            name: "NVIDIA A100-PCIE-40GB MIG 1g.5gb".into(),
            vram_bytes_total: ByteSize(19 * GIB / 4 - RESERVED),
            compute_capability: Some((8, 0)),
            device: Device::Cuda,
        };
        assert_eq!((seen.offer.gpu, seen.offer.vram_bytes_foreign), (gpu, ByteSize(0)));
        assert_eq!(look(&mut large).offer.gpu.vram_bytes_total, ByteSize(39 * GIB / 2 - RESERVED));

        // A foreign process on one instance does not affect the other.
        let nobody = 4_190_002;
        let busy = |instances: &mut Vec<GpuAnswer>| {
            instances[0] = instances[0].clone().with("/opt/conda/bin/python", nobody, 6 * GIB);
        };
        stub.answer(&machine(changed(busy))).unwrap();
        let (on_large, on_small) = (look(&mut large), look(&mut small));
        assert_eq!(on_large.offer.vram_bytes_foreign, ByteSize(6 * GIB));
        let snapshot = on_large.snapshot.unwrap();
        let names: Vec<_> =
            snapshot.foreign_processes.iter().map(|s| (s.name.as_deref(), s.vram_bytes)).collect();
        assert_eq!(names, [(Some("python"), Some(ByteSize(6 * GIB)))]);
        assert_eq!(on_small.offer.vram_bytes_foreign, ByteSize(0));
        let snapshot = on_small.snapshot.unwrap();
        assert!(snapshot.foreign_processes.is_empty() && snapshot.lists_processes);

        // Temperature, power and errors are the GPU's. No driver reports the load of an instance.
        let hot = GpuAnswer {
            celsius: Some(91),
            milliwatts: Some(250_000),
            throttle: 32,
            ..GpuAnswer::a100_divided()
        };
        stub.answer(&machine(hot.clone())).unwrap();
        let telemetry = Telemetry {
            utilization_percent: None,
            celsius: Some(91),
            milliwatts: Some(250_000),
            throttled: vec![Throttle::Heat],
        };
        for probe in [&mut large, &mut small] {
            let snapshot = look(probe).snapshot.unwrap();
            assert_eq!(snapshot.telemetry.as_ref(), Some(&telemetry));
            assert_eq!((snapshot.celsius_slowdown, snapshot.load_percent), (Some(98), None));
        }
        stub.answer(&machine(GpuAnswer { xid: Some(48), ..hot })).unwrap();
        let told = (0..6000).any(|_| {
            thread::sleep(Duration::from_millis(10));
            [&mut large, &mut small].map(|probe| look(probe).snapshot.unwrap().xid) == [Some(48); 2]
        });
        assert!(told);

        // A removed instance is lost only for its own agent, and is found again by its UUID.
        stub.answer(&machine(changed(|instances| drop(instances.remove(0))))).unwrap();
        assert!(look(&mut large).snapshot.is_err());
        assert_eq!(look(&mut small).offer.vram_bytes_foreign, ByteSize(0));
        stub.answer(&machine(GpuAnswer::a100_divided())).unwrap();
        assert!(look(&mut large).snapshot.is_ok());
    });
}
