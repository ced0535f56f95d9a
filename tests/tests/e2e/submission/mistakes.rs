//! Jobs that cannot run are refused on every path, and a dry run says the same.

use std::fs;
use std::thread;

use fleetune_shared::{JobId, RequestId};
use fleetune_tests::wait_until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::lab::{Lab, keys, recipe, set};

/// Checks that a request was refused for the `cause`, with no path of the fleet's machines.
#[track_caller]
fn assert_refused(what: &str, reply: Result<Value, String>, cause: &str) {
    let error = reply.expect_err(what);
    assert!(error.contains(cause), "{what}: no {cause:?} in {error}");
    assert!(!error.contains("/preflight/") && !error.contains("/data/"), "{what}: {error}");
}

#[track_caller]
fn refuse(lab: &Lab, line: &str, cause: &str) {
    for line in [line.to_owned(), format!("{line} --dry-run")] {
        assert_refused(&line, lab.run(&line), cause);
    }
}

fn jobs(lab: &Lab) -> usize {
    lab.run("jobs --all").unwrap().as_array().unwrap().len()
}

/// Makes a change of job 1 on each path.
fn refuse_everywhere(lab: &Lab, before: &str, change: &str, cause: &str) {
    refuse(lab, &format!("submit run.json {}", set(change)), cause);
    refuse(lab, &format!("job clone 1 {}", set(change)), cause);
    let second = json!({"recipe": "run.json", "needs": ["a"], "set": keys(change)});
    let stages = json!({"a": {"recipe": "run.json"}, "b": second});
    lab.write("pipeline.json", json!({"name": "p", "stages": stages}).to_string());
    refuse(lab, "pipeline pipeline.json", cause);
    let [plan, job] = ["/plan", "/jobs"].map(|it| lab.post(it, 1, &format!("{before} {change}")));
    assert_eq!(plan.expect_err(change), job.expect_err(change));
}

#[test]
#[ignore = "slow"]
fn damaged_weights() {
    let lab = Lab::new();
    lab.recipe("run", "");
    lab.run("submit run.json").unwrap();
    let weights = fs::read(lab.path("base/model.safetensors")).unwrap();
    let config = fs::read_to_string(lab.path("base/config.json")).unwrap().replace("160", "128");
    let pointer = b"version https://git-lfs.github.com/spec/v1\noid sha256:00\nsize 1\n";
    for (file, content, cause) in [
        ("model.safetensors", None, "safetensors"),
        ("model.safetensors", Some(&weights[..weights.len() / 2]), "model.safetensors"),
        ("model.safetensors", Some(&pointer[..]), "LFS"),
        ("config.json", Some(config.as_bytes()), "128"),
    ] {
        lab.model("bad", "models/tiny-llama");
        let path = lab.path("bad").join(file);
        content.map_or_else(|| fs::remove_file(&path), |it| fs::write(&path, it)).unwrap();
        refuse_everywhere(&lab, "", "model_name_or_path=bad", cause);
    }
    assert_eq!(jobs(&lab), 1);
}

#[test]
#[ignore = "slow"]
fn rows_and_adapters_that_do_not_fit() {
    let lab = Lab::new();
    lab.train("adapter", "");
    let before = "init_adapter=adapter test_split_size=1 max_length=64";
    lab.recipe("run", before);
    lab.run("submit run.json").unwrap();
    for (change, cause) in [
        ("max_length=16", "max_length"),
        ("task=dpo", "rows.jsonl"),
        ("dataset_name=prompts.jsonl", "prompts.jsonl"),
        (r#"dataset_columns={"messages":"talk"}"#, "talk"),
        ("test_split_size=6", "test_split_size"),
        ("eval_tasks=questions.jsonl", "eval_max_new_tokens"),
        ("chat_template=llama3", "chat_template"),
        ("r=4", "`r`"),
        (r#"target_modules=["q_proj"]"#, "target_modules"),
        ("use_dora=true", "use_dora"),
        ("init_adapter=null init_lora_weights=loftq", "loftq"),
        (
            r#"task=grpo dataset_name=prompts.jsonl rewards=["repetition"] num_generations=2
            max_completion_length=4 per_device_train_batch_size=16"#,
            "prompts",
        ),
    ] {
        refuse_everywhere(&lab, before, change, cause);
    }
    assert_refused("page", lab.post("/plan", 1, &format!("{before} max_length=16")), "rows.jsonl");
    assert_eq!(jobs(&lab), 1);
}

#[test]
#[ignore = "slow"]
fn later_stages_and_trials() {
    let lab = Lab::new();
    lab.recipe("run", "eval_dataset=more.jsonl");
    let continued = |words| json!({"recipe": "run.json", "set": keys(words)});
    for (stage, cause) in [
        (continued("init_adapter=job:a task=dpo"), "rows.jsonl"),
        (continued("init_adapter=job:a r=4"), "`r`"),
        (continued("model_name_or_path=job:m max_length=16"), "max_length"),
        (json!({"eval": "long.jsonl", "of": "a"}), "long.jsonl"),
        (json!({"eval": "long.jsonl", "of": "m"}), "long.jsonl"),
    ] {
        let stages = json!({"a": {"recipe": "run.json"}, "m": {"merge": "a"}, "b": stage});
        lab.write("pipeline.json", json!({"name": "p", "stages": stages}).to_string());
        refuse(&lab, "pipeline pipeline.json", cause);
    }
    let mut file = recipe("eval_dataset=more.jsonl eval_strategy=no");
    file["sweep"] = json!({"parameters": {"max_length": [64, 16]}});
    lab.write("sweep.json", file.to_string());
    refuse(&lab, "sweep sweep.json", "rows.jsonl");
    assert_eq!(jobs(&lab), 0);
}

#[test]
#[ignore = "slow"]
fn new_work_gets_no_guess_of_an_encoding() {
    let mut lab = Lab::new();
    lab.0.start_agent("desk", "2GiB");
    lab.recipe("run", "");
    lab.run("submit run.json --wait").unwrap();
    // A preview reads only the first rows.
    let rows = [&b"question,answer\n"[..], &b"sky,blue\n".repeat(20_000), b"drink,caf\xE9\n"];
    lab.write("western.csv", rows.concat());
    lab.recipe("old", "defaults_edition=1 dataset_name=western.csv");
    let mut stages = json!({"a": {"recipe": "run.json"}, "b": {"eval": "western.csv", "of": "a"}});
    lab.write("p.json", json!({"stages": stages}).to_string());
    for line in ["submit old.json", "eval 1 --fleet --data western.csv"] {
        assert_refused(line, lab.run(line), "`dataset_encoding`");
    }
    refuse(&lab, "pipeline p.json", "with `encoding` in this stage");

    // The remedies pass the preflight, whose time grows with the rows.
    lab.write("western.csv", b"question,answer\ndrink,caf\xE9\n");
    lab.recipe("named", "dataset_encoding=windows-1252");
    for flag in ["--encoding windows-1252", "--recipe named.json"] {
        lab.run(&format!("eval 1 --fleet --data western.csv {flag} --dry-run")).unwrap();
    }
    stages["b"]["encoding"] = "windows-1252".into();
    lab.write("p.json", json!({"stages": stages}).to_string());
    lab.run("pipeline p.json --dry-run").unwrap();
    assert_eq!(jobs(&lab), 1);
}

#[test]
#[ignore = "slow"]
fn an_unchecked_job_fails_with_the_users_file_and_is_not_queued_again() {
    let mut lab = Lab::new();
    lab.0.start_agent("desk", "2GiB");
    lab.recipe("run", "eval_dataset=more.jsonl");
    lab.run("submit run.json --wait").unwrap();
    assert_refused("eval", lab.run("eval 1 --fleet --data long.jsonl"), "long.jsonl");
    assert_eq!(lab.run("job clone 1 --set task=dpo --skip-check").unwrap()["id"], 2);
    let failure = lab.0.ended_job(2).failure.unwrap();
    assert!(failure.message.starts_with("rows.jsonl"), "{}", failure.message);
    refuse(&lab, "job retry 2", "rows.jsonl");
    let sent = lab.0.ask(async |client| {
        let spec = client.job_spec(JobId(2)).await?;
        Ok(client.submit(&RequestId("plain".into()), &[spec]).await)
    });
    assert!(sent.unwrap_err().message.starts_with("rows.jsonl"));
    assert_eq!(jobs(&lab), 2);
}

#[test]
#[ignore = "waits for the time limit of a check"]
fn a_check_that_never_ends_stalls_nothing() {
    let lab = Lab::new();
    lab.write("many.jsonl", fs::read_to_string(lab.path("rows.jsonl")).unwrap().repeat(10_000));
    lab.recipe("run", "dataset_name=many.jsonl");
    lab.run("submit run.json --skip-check").unwrap();
    let checkers = || lab.0.trainers();
    thread::scope(|scope| {
        let clone = scope.spawn(|| lab.run("job clone 1"));
        wait_until("a check", || !checkers().is_empty());
        kill(Pid::from_raw(checkers()[0]), Signal::SIGSTOP).unwrap();
        assert_eq!(lab.run("submit run.json --set dataset_name=rows.jsonl").unwrap()["id"], 2);
        assert_eq!(clone.join().unwrap().unwrap()["id"], 3);
    });
    wait_until("the end of the check", || checkers().is_empty());
    let log = lab.0.cli(&["job", "logs", "3"]).stdout;
    assert!(String::from_utf8_lossy(&log).contains("could not finish its check"));
    assert_eq!(fs::read_dir(lab.path("coordinator/preflight")).unwrap().count(), 0);
}

#[test]
fn data_is_checked_without_usable_weights() {
    let lab = Lab::new();
    lab.recipe("rows", "");
    let rows = || lab.run("data check rows.json").unwrap()["stats"].clone();
    let expected = rows();
    lab.write("base/model.safetensors", "version https://git-lfs.github.com/spec/v1\n");
    assert_eq!(rows(), expected);
    fs::remove_file(lab.path("base/model.safetensors")).unwrap();
    assert_eq!(rows(), expected);
    lab.run("submit rows.json --dry-run").unwrap_err();
}
