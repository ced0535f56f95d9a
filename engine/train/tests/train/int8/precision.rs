//! Comparison of INT8 products with floats before the first step.

use std::path::Path;

use fleetune_shared::result_check::INT8_GRADIENT_ERROR;
use serde_json::json;

use super::{keys, spoiled_by_int8, tiny};
use crate::{Watch, fixture, offloading};

const FALLBACK: &str = "the run goes on in floats";

/// Runs a step in bf16, so that both comparisons are due.
fn run(model: &Path, int8: bool, cache: &Path) -> Watch {
    let mut scenario = tiny(None, keys(int8, &json!({"dtype": "bfloat16", "max_steps": 1})));
    (scenario.order.model, scenario.order.data.cache) = (model.into(), Some(cache.into()));
    let (summary, watch) = scenario.run();
    summary.unwrap();
    watch
}

fn error(watch: &Watch) -> Option<f64> {
    watch.steps()[0].extra.get(INT8_GRADIENT_ERROR).copied()
}

#[test]
#[ignore = "slow"]
fn only_runs_in_int8_report_its_error_whatever_the_cache_holds() {
    let (model, cache) = (fixture("models/tiny-llama"), tempfile::tempdir().unwrap());
    let watches = [false, true, true, false].map(|int8| run(&model, int8, cache.path()));
    let [None, Some(computed), Some(cached), None] = watches.each_ref().map(error) else {
        panic!("{:?}", watches.each_ref().map(error));
    };
    assert!((1e-3..0.1).contains(&computed) && cached == computed, "{computed} {cached}");
    assert!(!watches.iter().any(|watch| watch.logged(FALLBACK)));

    // Plain text also trains the first prediction, even beside rows with a prompt.
    let mut plain = tiny(None, keys(true, &json!({"dtype": "bfloat16", "max_steps": 1})));
    let rows = plain.out.path().join("rows.jsonl");
    let row = |second: i64| json!({"input_ids": [5, 6, 7], "labels": [5, second, 7]});
    std::fs::write(&rows, format!("{}\n{}", row(-100), row(6))).unwrap();
    plain.order.data = rows.into();
    plain.order.data.cache = Some(cache.path().into());
    assert_ne!(plain.steps()[0].extra[INT8_GRADIENT_ERROR], computed);
}

#[test]
fn a_run_whose_gradient_int8_spoils_goes_on_in_floats_also_after_a_resume() {
    let model = tempfile::tempdir().unwrap();
    spoiled_by_int8(model.path());
    let begin = |int8: bool, allows: bool| {
        let more = json!({"max_steps": 2, "save_steps": 1, "allow_imprecise_gradient": allows});
        let mut scenario = tiny(None, keys(int8, &more));
        scenario.order.model = model.path().into();
        scenario
    };
    let (floats, mut left) = (begin(false, false), begin(true, false));
    floats.steps();
    let (_, first) = left.run_until(Some(1));
    assert!(first.logged(FALLBACK) && error(&first).is_none());
    left.order.resume_from = Some(left.order.out.clone());
    let (summary, second) = left.run();
    summary.unwrap();
    assert!(!second.logged("INT8"));
    assert_eq!(left.bytes("adapter_model.safetensors"), floats.bytes("adapter_model.safetensors"));

    let (summary, kept) = begin(true, true).run();
    summary.unwrap();
    assert!(!kept.logged(FALLBACK) && error(&kept) > Some(0.5), "{:?}", error(&kept));
}

#[test]
fn a_run_whose_rows_are_too_short_for_the_check_says_so() {
    let scenario = offloading::tiny(keys(true, &json!({"max_steps": 1, "max_length": 4})));
    let (summary, watch) = scenario.run();
    summary.unwrap();
    assert!(watch.logged("does not check its precision") && error(&watch).is_none());
}
