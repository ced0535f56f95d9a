//! Memory accounting on a GPU. All other tests of this folder compare GPU runs with the same
//! references as CPU runs.

use fleetune_compute::EngineError;
use fleetune_shared::{ByteSize, Device, FailureKind, runtime_bytes};
use fleetune_test_support::{in_child_process, stand_in_driver};
use serde_json::json;

use crate::Scenario;

/// Runs `body` in a process whose GPU is the stand-in, with these further environment variables.
pub(crate) fn behind_stand_in(variables: &[&str], body: impl FnOnce()) {
    let libraries = format!("LD_LIBRARY_PATH={}", stand_in_driver().parent().unwrap().display());
    in_child_process(&[&[&libraries, "FLEETUNE_TEST_DEVICE=cuda"], variables].concat(), body);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn gpu_tracks_the_memory_of_a_run() {
    behind_stand_in(&[], || {
        let scenario = Scenario::tiny(json!({"use_peft": false, "max_steps": 2}));
        let summary = scenario.run().0.unwrap();
        // The run needs at least weights and gradients, and less than ten times as much.
        let weights = 4 * summary.trainable_parameters;
        let held = summary.memory_bytes_peak.0 - runtime_bytes(Device::Cuda).0;
        assert!(2 * weights < held && held < 20 * weights, "{held} for weights of {weights}");
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_run_keeps_to_its_part_of_a_gpu() {
    behind_stand_in(&[], || {
        let scenario = Scenario::tiny(json!({"max_steps": 2, "gradient_checkpointing": false}));
        let held = scenario.run().0.unwrap().memory_bytes_peak.0;
        for (limit, fits) in [(held, true), (held - 1, false)] {
            let mut bound =
                Scenario { out: tempfile::tempdir().unwrap(), order: scenario.order.clone() };
            bound.order.out = bound.out.path().join("out");
            bound.order.memory_bytes_limit = Some(ByteSize(limit));
            let result = bound.run().0;
            match result {
                Ok(_) => assert!(fits, "{limit}"),
                Err(error) => {
                    assert!(!fits && matches!(error, EngineError::OutOfMemory { .. }), "{error}");
                    assert_eq!(error.kind(), FailureKind::OutOfMemory);
                }
            }
        }
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_gpu_without_bf16_tensor_cores_trains_as_the_cpu_does() {
    behind_stand_in(&["FLEETUNE_STAND_IN_CAPABILITY=7.0"], || {
        let recipe = json!({
            "dtype": "bfloat16", "max_steps": 3, "learning_rate": 1e-2, "per_device_train_batch_size": 2,
        });
        let [on_gpu, on_cpu] = [Device::Cuda, Device::Cpu].map(|device| {
            let mut scenario = Scenario::tiny(recipe.clone());
            scenario.order.device = device;
            scenario.steps()
        });
        assert_eq!((on_gpu.len(), on_cpu.len()), (3, 3));
        for (found, expected) in on_gpu.iter().zip(&on_cpu) {
            assert!((found.loss / expected.loss - 1.0).abs() < 5e-3, "{found:?}, {expected:?}");
            assert!(
                (found.grad_norm / expected.grad_norm - 1.0).abs() < 5e-2,
                "{found:?}, {expected:?}"
            );
        }
    });
}

/// Notes the number of spot checks after each step.
#[derive(Default)]
struct CheckCounts(Vec<u64>);

impl fleetune_train::Observer for CheckCounts {
    fn event(&mut self, event: fleetune_shared::TrainerEvent) {
        use fleetune_compute::device::latest_gpu;
        use fleetune_compute::gpu::spot_check::spot_checks_passed;
        if matches!(event, fleetune_shared::TrainerEvent::Step(_)) {
            self.0.extend(spot_checks_passed(&latest_gpu().unwrap()));
        }
    }

    fn stop_requested(&self) -> bool {
        false
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn later_steps_of_the_same_size_have_no_spot_checks() {
    behind_stand_in(&[], || {
        let keys = json!({"max_steps": 4, "max_length": 16, "per_device_train_batch_size": 2});
        let mut scenario = Scenario::tiny(keys);
        let rows = scenario.out.path().join("rows.jsonl");
        let objective = &scenario.order.recipe.objective;
        fleetune_train::bench::write_rows(&rows, objective, 8, 16, 60).unwrap();
        scenario.order.data = rows.into();
        let mut counts = CheckCounts::default();
        fleetune_train::train(&scenario.order, &mut counts).unwrap();
        assert!(counts.0[0] > 20, "{:?}", counts.0);
        assert_eq!(counts.0, [counts.0[0]; 4]);
    });
}
