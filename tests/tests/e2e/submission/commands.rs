//! Flags that the submitting commands share, and what they say.

use fleetune_shared::JobId;
use serde_json::{Value, json};

use super::lab::{Lab, keys};

const SWEPT: &str = r#"eval_dataset=more.jsonl sweep={"parameters":{"r":[2,4]}}"#;

/// Runs a command that succeeds, and returns its notes.
#[track_caller]
pub(super) fn notes(lab: &Lab, line: &str) -> String {
    let output = lab.0.cli(&Vec::from_iter(line.split_whitespace()));
    let notes = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{line}: {notes}");
    notes
}

pub(super) fn pipeline(lab: &Lab, stages: &Value) {
    lab.write("p.json", json!({"stages": stages}).to_string());
}

pub(super) fn stage(words: &str) -> Value {
    json!({"recipe": "run.json", "set": keys(words)})
}

#[test]
#[ignore = "slow"]
fn siblings_take_the_same_flags() {
    let lab = Lab::new();
    lab.recipe("run", SWEPT);
    pipeline(&lab, &json!({"a": stage("")}));
    lab.run("submit run.json").and_then(|_| lab.run("job cancel 1")).unwrap();
    let commands =
        ["submit run.json", "job clone 1", "job retry 1", "pipeline p.json", "sweep run.json"];
    for (id, command) in (2..).zip(commands) {
        let line = format!(
            "{command} --name n{id} --priority -3 --user ann --gpu A40 --label night --set seed=5"
        );
        lab.run(&format!("{line} --dry-run")).and_then(|_| lab.run(&line)).unwrap();
        lab.0.wait_submitted(id);
        let job = lab.0.ask(async |client| client.job_spec(JobId(id)).await);
        assert!(job.name.starts_with(&format!("n{id}")), "{line}: {}", job.name);
        let file = job.recipe().unwrap().keys();
        let found = json!([job.priority, job.user, file.gpu, file.labels, file.seed]);
        assert_eq!(found, json!([-3, "ann", "A40", ["night"], 5]), "{line}");
    }
}

#[test]
fn a_data_type_is_announced_only_if_it_is_known() {
    let lab = Lab::new();
    lab.recipe("run", "");
    pipeline(&lab, &json!({"a": stage("")}));
    assert!(notes(&lab, "pipeline p.json").contains("no agent yet"));
    assert!(!notes(&lab, "pipeline p.json --set dtype=float32").contains("no agent yet"));
    lab.0.kill_coordinator();
    assert!(notes(&lab, "submit run.json --dry-run").contains("in the fleet's data type"));
}

#[test]
#[ignore = "slow"]
fn a_stage_ignores_no_key_and_is_checked_after_every_earlier_trial() {
    let lab = Lab::new();
    lab.recipe("run", SWEPT);
    let swept = keys(r#"init_adapter=job:a sweep={"parameters":{"init_adapter":["x","y"]}}"#);
    for (last, cause) in [
        (stage("init_adapter=job:a r=3"), "`r`"),
        (stage(r#"model_name_or_path=job:m add_tokens=["<new>"]"#), "add_tokens"),
        (json!({"sweep": "run.json", "set": swept}), "cannot be swept"),
    ] {
        pipeline(&lab, &json!({"a": {"sweep": "run.json"}, "m": {"merge": "a"}, "b": last}));
        let error = lab.run("pipeline p.json").unwrap_err();
        assert!(error.contains("stage `b`: ") && error.contains(cause), "{error}");
    }
    let prompts = json!({
        "predict_with_generate": true, "eval_max_new_tokens": 25, "metric_for_best_model": "exact_match",
        "sweep": {"parameters": {"system_prompt": ["Hi", "sky?".repeat(25)]}},
    });
    lab.write("q.jsonl", json!({"question": "sky?".repeat(105), "answer": "blue"}).to_string());
    for stages in [
        json!({"a": {"sweep": "run.json"}, "b": stage("init_adapter=job:a r=4")}),
        json!({"a": {"sweep": "run.json"}, "b": stage("init_adapter=job:a"), "c": stage("init_adapter=job:b r=4")}),
        json!({"a": {"sweep": "run.json", "set": prompts}, "b": {"eval": "q.jsonl", "of": "a", "max_new_tokens": 2}}),
    ] {
        pipeline(&lab, &stages);
        let said = notes(&lab, "pipeline p.json --dry-run");
        assert!(said.contains("fails if certain trials win"), "{stages}: {said}");
    }
}

#[test]
#[ignore = "slow"]
fn results_stay_in_the_fleet_and_waits_are_explained() {
    let mut lab = Lab::new();
    lab.0.start_agent("desk", "2GiB");
    lab.recipe("run", "");
    lab.write("rows.csv", b"question,answer\n\x8b\xf3,blue\n");
    let score =
        json!({"eval": "rows.csv", "of": "m", "encoding": "shift_jis", "max_new_tokens": 2});
    pipeline(&lab, &json!({"a": stage(""), "m": {"merge": "a"}, "s": score}));
    assert!(notes(&lab, "pipeline p.json --follow").contains("job 1 step 2/2"));
    lab.run("adapters pull 3 --out scores").unwrap();
    assert!(std::fs::read_to_string(lab.path("scores/answers.jsonl")).unwrap().contains('空'));

    lab.run("submit run.json --set model_name_or_path=job:2 --wait").unwrap();
    for folder in lab.path("cache/fleetune/results").read_dir().unwrap() {
        assert!(!folder.unwrap().path().join("model.safetensors").exists());
    }

    lab.run("submit run.json --set max_steps=100000 --set save_steps=5").unwrap();
    lab.0.wait_checkpoint(5);
    lab.run("job stop 5 --wait").unwrap();
    assert!(lab.run("job resume 5 --set seed=1").unwrap_err().contains("`seed` was"));
    assert!(!notes(&lab, "job resume 5 --name more --set save_steps=9").contains("already"));
    lab.run("job cancel 6").unwrap();
    assert!(notes(&lab, "job resume 5 --dry-run").contains("already continues job 5"));

    let online = r#"task=grpo dataset_name=prompts.jsonl eval_dataset=prompts.jsonl
        rewards=[{"command":["true"]}] num_generations=2 max_completion_length=4"#;
    lab.recipe("online", &format!("{SWEPT} {online}"));
    assert!(notes(&lab, "sweep online.json").contains("sweep run waits: "));
}
