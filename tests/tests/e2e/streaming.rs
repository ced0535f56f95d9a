//! A model that is larger than its GPU, from the refusal to the answers of its result.

use fleetune_stub_nvml::GpuAnswer;
use fleetune_tests::lab::{LLAMA_3_2_1B, Lab};
use fleetune_tests::wait_for;
use serde_json::{Value, json};

use crate::PROGRAM;
use crate::trained_storage::{run, write_rows};

/// Size of a GPU in MiB. The weights of [`LLAMA_3_2_1B`] have 2,357.
const SMALL: u64 = 2304;
const STREAMS: &str = "layer_offloading: streams";
const ADVICE: &str = "with `layer_offloading: true` it fits";
const SLOW: &str = "generation is slow";

fn small_gpu() -> GpuAnswer {
    GpuAnswer { total: SMALL << 20, reserved: 0, ..GpuAnswer::rtx_3080() }
}

fn keys() -> Value {
    json!({"layer_offloading": true, "dtype": "bfloat16", "max_steps": 1, "r": 1})
}

#[test]
#[ignore = "needs a C++ compiler"]
fn one_machine_trains_evaluates_and_asks_what_its_gpu_cannot_hold() {
    let lab = Lab::new(PROGRAM);
    let _ = lab.recipe("sft", LLAMA_3_2_1B, 16, &keys());
    write_rows(&lab);
    let train = "train sft.json --device cuda --out";
    let said = run(&lab, SMALL, &format!("{train} plain --set layer_offloading=null"), false);
    assert!(said.contains("out of memory") && said.contains(ADVICE), "{said}");
    let said = run(&lab, SMALL, &format!("{train} sft"), true);
    assert!(said.contains(STREAMS), "{said}");
    for line in ["chat sft", "generate sft Calm", "eval sft --data rows.jsonl"] {
        let line = format!("{line} --device cuda --max-new-tokens 2");
        for (mib, streams) in [(SMALL, true), (8192, false)] {
            let said = run(&lab, mib, &line, true);
            assert_eq!(said.contains(SLOW), streams, "{line}: {said}");
        }
    }
    let said = run(&lab, SMALL, "serve sft --device cuda --listen 127.0.0.1:0", false);
    assert!(said.contains("memory") && !said.contains(SLOW), "{said}");
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_fleet_names_the_key_and_then_trains_and_evaluates_with_it() {
    let mut lab = Lab::new(PROGRAM);
    lab.add_gpu("small", small_gpu());
    let mut open = keys();
    open.as_object_mut().unwrap().remove("layer_offloading");
    let _ = lab.recipe("open", LLAMA_3_2_1B, 16, &open);
    let refused = run(&lab, SMALL, "submit open.json", false);
    assert!(refused.contains(ADVICE), "{refused}");
    let estimated = run(&lab, SMALL, "estimate open.json", true);
    assert!(estimated.contains("`layer_offloading: true` would keep"), "{estimated}");

    let job = lab.run(&lab.recipe("sft", LLAMA_3_2_1B, 16, &keys()))["id"].as_u64().unwrap();
    let log = run(&lab, SMALL, &format!("job logs {job}"), true);
    assert!(log.contains(STREAMS), "{log}");
    write_rows(&lab);
    let line = format!("eval job:{job} --data rows.jsonl --max-new-tokens 2 --fleet --wait");
    run(&lab, SMALL, &line, true);
    let log = run(&lab, SMALL, &format!("job logs {}", job + 1), true);
    assert!(log.contains(SLOW), "{log}");
}

#[test]
#[ignore = "needs a C++ compiler"]
fn an_agent_whose_driver_locks_too_little_gets_no_job_that_streams() {
    let mut lab = Lab::new(PROGRAM);
    lab.add_gpu_with("stingy", small_gpu(), &[("FLEETUNE_STAND_IN_LOCKABLE", "100000000")]);
    wait_for("the limit", || {
        let shown = lab.fleet.json(&["agent", "show", "stingy"])?;
        shown["now"]["host_link"]["lockable_bytes"].as_u64()
    });
    let recipe = lab.recipe("sft", LLAMA_3_2_1B, 16, &keys());
    let why = run(&lab, SMALL, &format!("submit {}", recipe.display()), false);
    assert!(why.contains("can lock only 64.0 MiB of host memory"), "{why}");
    lab.add_gpu("other", small_gpu());
    let job = lab.fleet.wait_job(lab.fleet.submit(&recipe));
    assert_eq!((&job["phase"], &job["attempt"]), (&json!("succeeded"), &json!(1)), "{job:#}");
    assert_eq!(job["attempts"][0]["agent"], "other");
}

#[test]
#[ignore = "needs a C++ compiler"]
fn an_agent_offers_its_bus_and_the_memory_that_it_can_lock() {
    let mut lab = Lab::new(PROGRAM);
    let variables =
        [("FLEETUNE_STAND_IN_BUS", "3200000000"), ("FLEETUNE_STAND_IN_LOCKABLE", "100000000")];
    lab.add_gpu_with("desk", small_gpu(), &variables);
    let mut expected =
        json!({"bus_bytes_per_second": 3_200_000_000_u64, "lockable_bytes": 64 << 20});
    if fleetune_train::locked_memory::has_whole_machine(None) {
        expected["whole_machine"] = true.into();
    }
    wait_for("the bus", || {
        let mut shown = lab.fleet.json(&["agent", "show", "desk"])?;
        // Other tests change it.
        shown["now"]["host_link"].as_object_mut()?.remove("programs_bytes");
        (shown["now"]["host_link"] == expected).then_some(())
    });
    let shown = run(&lab, SMALL, "agent show desk", true);
    assert!(shown.contains("host memory: desk (bus 3.2 GB/s, locks at most 64"), "{shown}");
}
