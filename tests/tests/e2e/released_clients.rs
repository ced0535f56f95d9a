//! Checkpoints and recipes of earlier releases, and what `train` says before it starts.

use std::fs;
use std::process::Command;

use fleetune_tests::{Sandbox, command, fixture};
use serde_json::Value;

use crate::PROGRAM;

/// Returns a sandbox with the recipes, data and checkpoints of a release.
fn unpacked(release: &str) -> Sandbox {
    with_model(&format!("{release}/runs.tar.gz"))
}

fn with_model(archive: &str) -> Sandbox {
    let sandbox = Sandbox::new(PROGRAM);
    for name in ["model.tar.gz", archive] {
        let mut tar = Command::new("tar");
        tar.arg("xzf").arg(fixture("releases").join(name)).current_dir(sandbox.folder());
        assert!(tar.status().expect("tar runs").success(), "{name}");
    }
    sandbox
}

/// Runs a command. Returns the last JSON value that it printed, and its notes.
fn run(sandbox: &Sandbox, line: &str) -> (Value, String) {
    let words: Vec<&str> = line.split(' ').chain(["--output", "json"]).collect();
    let output = sandbox.cli(&words);
    let notes = String::from_utf8_lossy(&output.stderr).into_owned();
    (values(&output.stdout).pop().expect(&notes), notes)
}

fn values(text: &[u8]) -> Vec<Value> {
    serde_json::Deserializer::from_slice(text)
        .into_iter()
        .map(|value| value.expect("JSON"))
        .collect()
}

fn read(sandbox: &Sandbox, name: &str) -> Vec<Value> {
    values(&fs::read(sandbox.folder().join(name)).expect(name))
}

/// Writes `to` as the file `from` with more lines.
fn extend(sandbox: &Sandbox, from: &str, to: &str, lines: &str) {
    let text = fs::read_to_string(sandbox.folder().join(from)).expect(from);
    fs::write(sandbox.folder().join(to), text + lines).expect(to);
}

fn resume(sandbox: &Sandbox, name: &str) -> Value {
    run(sandbox, &format!("train {name}.yaml --device cpu --out runs/{name} --resume latest")).0
}

#[test]
#[ignore = "slow"]
fn checkpoints_resume_to_the_losses_of_their_release() {
    for release in ["7ebb097", "1ada988"] {
        let sandbox = unpacked(release);
        let losses =
            values(&fs::read(fixture(&format!("releases/{release}/losses.json"))).unwrap());
        for name in ["plain", "pinned", "alpaca", "system", "patterns", "evaluated", "pairs"] {
            // The second round resumes from a checkpoint that this version added to the run.
            let path = sandbox.folder().join(format!("{name}.yaml"));
            fs::write(
                &path,
                fs::read_to_string(&path).unwrap().replace("save_steps: 2", "save_steps: 3"),
            )
            .unwrap();
            for step in [2, 3] {
                let line = format!(
                    "train {name}.yaml --device cpu --out runs/{name} --resume runs/{name}/checkpoint-{step}"
                );
                let (result, _) = run(&sandbox, &line);
                assert_eq!(result["summary"]["steps"], 4, "{release} {line}: {result}");
                let steps = read(&sandbox, &format!("runs/{name}/metrics.jsonl"));
                assert_eq!(steps.len(), 2);
                for (found, expected) in steps.iter().zip(losses[0][name].as_array().unwrap()) {
                    let ratio = found["loss"].as_f64().unwrap() / expected.as_f64().unwrap();
                    assert!(
                        (ratio - 1.0).abs() < 2e-4,
                        "{release} {line}: {found}, expected {expected}"
                    );
                }
            }
        }
    }
}

/// 01853ca computed every row whole, and later releases shared prompts. Their bits depend on the CPU, so
/// this compares their numbers, and the tokens that each step shares.
#[test]
#[ignore = "slow"]
fn an_old_checkpoint_with_a_common_prompt_keeps_its_passes() {
    resumes_with_its_passes("01853ca", false);
    resumes_with_its_passes("95830dd", true);
    resumes_with_its_passes("f66e85e", true);
}

fn resumes_with_its_passes(release: &str, has_shared: bool) {
    let sandbox = with_model(&format!("{release}/common-prompt.tar.gz"));
    let train = |out: &str, more: &str| {
        let (result, _) =
            run(&sandbox, &format!("train recipe.yaml --device cpu --out {out}{more}"));
        assert_eq!(result["shared_tokens"].is_u64(), has_shared || out == "new", "{result}");
        assert_eq!(result["summary"]["steps"], 6, "{result}");
        read(&sandbox, &format!("{out}/metrics.jsonl"))
    };
    assert!(train("new", "").iter().all(|step| step.get("shared_tokens").is_some()));

    let released = read(&sandbox, "resumed/metrics.jsonl");
    // The second checkpoint is one that this version added to the run.
    let [once, twice] = ["checkpoint-2", "old/checkpoint-4"].map(|checkpoint| {
        let steps = train("old", &format!(" --resume {checkpoint}"));
        assert_eq!(steps.len(), released.len(), "{checkpoint}");
        for (found, expected) in steps.iter().zip(&released) {
            assert_eq!(found.get("shared_tokens"), expected.get("shared_tokens"), "{checkpoint}");
            for key in ["loss", "grad_norm", "supervised_tokens"] {
                let ratio = found[key].as_f64().unwrap() / expected[key].as_f64().unwrap();
                assert!((ratio - 1.0).abs() < 1e-4, "{checkpoint}: {found}, expected {expected}");
            }
        }
        fs::read(sandbox.folder().join("old/adapter_model.safetensors")).unwrap()
    });
    assert!(once == twice, "the adapters differ");
}

#[test]
#[ignore = "slow"]
fn an_old_checkpoint_with_a_frequent_prompt_keeps_its_split() {
    let sandbox = with_model("f66e85e/frequent-prompt.tar.gz");
    assert_eq!(read(&sandbox, "checkpoint-2/state.json")[0]["format"], 3);
    let (result, _) =
        run(&sandbox, "train recipe.yaml --device cpu --out old --resume checkpoint-2");
    assert_eq!(result["summary"]["steps"], 4, "{result}");
    let [found, released] =
        ["old", "resumed"].map(|run| read(&sandbox, &format!("{run}/metrics.jsonl")));
    for pointer in ["/loss", "/eval_loss"] {
        let [found, released] =
            [&found, &released].map(|steps| steps[1].pointer(pointer).unwrap().as_f64().unwrap());
        assert!((found / released - 1.0).abs() < 1e-4, "{pointer}: {found}, expected {released}");
    }
}

#[test]
#[ignore = "slow"]
fn an_old_checkpoint_refuses_other_data() {
    let sandbox = unpacked("7ebb097");
    extend(&sandbox, "alpaca.jsonl", "alpaca.jsonl", r#"{"instruction": "a", "output": "b"}"#);
    let error = resume(&sandbox, "alpaca").to_string();
    assert!(error.contains("cannot be resumed: the data was"), "{error}");
}

/// Asserts that JSON pointers lead to values.
#[track_caller]
fn assert_has(value: &Value, pointers: &str) {
    for pointer in pointers.split_whitespace() {
        assert!(value.pointer(pointer).is_some(), "no {pointer} in {value:#}");
    }
}

#[test]
#[ignore = "slow"]
fn json_has_whole_jobs_for_recipes_of_the_first_release() {
    let mut sandbox = unpacked("7ebb097");
    assert_has(&resume(&sandbox, "plain"), "/summary/measured_batch");
    assert_has(&read(&sandbox, "runs/plain/report.json")[0], "/measured_batch");
    sandbox.start_agent_with(
        "desk",
        &["--vram", "2GiB", "--gpu-name", "RTX 3080", "--max-jobs-per-gpu", "1"],
        &[],
    );
    let json = |line| run(&sandbox, line).0;
    let whole = "/estimate/weights /latest/loss /summary/measured_batch /artifact /lineage /inputs/0 /model/vocab_size \
                 /recipe/gpu /oom_retry /attempts/0/started_ms /attempts/0/vram_bytes_reserved /attempts/0/vram_bytes_batch_estimate";
    assert_eq!(json("job list"), Value::Array(Vec::new()));
    assert_has(&json("submit pinned.yaml --follow")["job"], whole);
    assert_has(&json("job list")[0], &format!("{whole} /steps /eval_loss"));
    assert_has(
        &json("agent list")[0],
        "/offer/gpu/name /offer/max_jobs_per_gpu /vram_bytes_available",
    );
    assert_has(&json("estimate plain.yaml"), "/gpus/0/fits");
    assert_has(&json("submit plain.yaml --dry-run"), "/fleet/gpus/0/gpu /fleet/oom_retry");
    assert_has(&json("submit plain.yaml --gpu A100"), "/error/refused/0/gpus/0/reason");

    extend(&sandbox, "pinned.yaml", "s.yaml", "sweep: {method: grid, parameters: {card: [RTX]}}");
    for sweep in [json("sweep s.yaml --wait"), json("sweep show pinned")] {
        assert_eq!(sweep["name"], "pinned", "{sweep:#}");
        assert_eq!(sweep["jobs"][0]["sweep_keys"], serde_json::json!({"card": "RTX"}));
        assert_eq!(sweep["jobs"][0]["recipe"]["gpu"], "RTX");
        assert_has(&sweep["jobs"][0], whole);
    }
    json("agent pause desk");
    json("submit pinned.yaml");
    assert_has(&json("job cancel last")[0], "/estimate/weights /recipe/gpu /attempts /steps");
}

#[test]
fn the_version_names_the_commit_or_a_dev_build() {
    let text =
        String::from_utf8(command(PROGRAM).arg("--version").output().unwrap().stdout).unwrap();
    let commit = text.strip_prefix(concat!("fleetune ", env!("CARGO_PKG_VERSION"), " (")).unwrap();
    let commit = commit.strip_suffix(")\n").unwrap();
    let is_hash = commit.len() == 7 && u32::from_str_radix(commit, 16).is_ok();
    let is_unknown = commit == "unknown commit" && !fixture("../../.git").exists();
    let is_right =
        if cfg!(debug_assertions) { commit == "dev build" } else { is_hash || is_unknown };
    assert!(is_right, "{text}");
}

#[test]
fn a_recipe_with_habitual_keys_announces_and_trains_its_adapter() {
    let sandbox = unpacked("1ada988");
    let plain = resume(&sandbox, "plain")["summary"]["trainable_parameters"].clone();
    extend(&sandbox, "plain.yaml", "habit.yaml", "report_to: wandb\nbf16: true\n");
    let (trained, notes) = run(&sandbox, "train habit.yaml --device cpu --out out");
    assert_eq!(trained["summary"]["trainable_parameters"], plain);
    for notes in [notes, run(&sandbox, "submit habit.yaml").1] {
        let line = format!("sft with LoRA (r=2) in bfloat16: {plain} trained parameters");
        assert!(notes.replace(',', "").contains(&line) && notes.contains("`report_to`"), "{notes}");
    }
}

#[test]
#[ignore = "slow"]
fn adapters_get_the_scores_of_their_release() {
    for release in ["da1a9e7", "01853ca", "95830dd", "f66e85e"] {
        let sandbox = with_model(&format!("{release}/results.tar.gz"));
        for (name, rows) in
            [("chat", "chat"), ("chat", "plain"), ("mixed", "chat"), ("mixed", "plain")]
        {
            let line = format!(
                "eval {name} --base model --data {rows}.jsonl --max-new-tokens 12 --device cpu --no-base \
                 --keep-trained-rows"
            );
            let found = &run(&sandbox, &line).0[0];
            let recorded = &read(&sandbox, &format!("{name}-on-{rows}.json"))[0][0];
            for score in ["loss", "exact_match"] {
                let gap = found[score].as_f64().unwrap() - recorded[score].as_f64().unwrap();
                assert!(gap.abs() < 1e-4, "{release} {line}: {score} differs by {gap}");
            }
        }
    }
}
