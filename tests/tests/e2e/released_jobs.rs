//! The job that each command submits, as releases have it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use fleetune_shared::job_kind::JobKind;
use fleetune_shared::{BlobHash, Input, JobId, JobSpec};
use fleetune_tests::network::shell;
use fleetune_tests::{Process, Sandbox, command, fixture, wait_for};
use serde_json::{Value, json};

use crate::PROGRAM;
use crate::recordings::{differences, recordings};

/// Fixtures that the commands read, besides those in the `inputs` of releases.
const FIXTURES: &str = "models/tiny-llama adapters/rslora rl/reward_adapter vision/qwen3_vl \
    families/gpt2/model families/qwen4-text/model families/gpt_neox-sequential/model \
    encoders/distilbert encoders/sentence";

/// Name and command of each job, in the order of their ids.
const JOBS: &[(&str, &str)] = &[
    ("train-text", "submit text.yaml --set learning_rate=0.001 --priority 3"),
    ("train-images", "submit images.yaml"),
    ("train-rewards", "submit rewards.yaml"),
    ("generate", "generate job:1 --data questions.csv --fleet"),
    // The gateway runs this command for a script's training client.
    ("loop", r#"loop --set max_length=64 --new-job "$(cat loop.json)""#),
    ("eval-plain", "eval 2 --fleet --data tasks.jsonl"),
    ("eval-inherited", "eval 1 --fleet --data held.jsonl --no-base"),
    ("eval-limit", "eval 2 --fleet --data tasks.jsonl --limit 1"),
    ("eval-sample", "eval 2 --fleet --data tasks.jsonl --sample 1"),
    (
        "eval-options",
        r#"eval 1 --fleet --data questions.csv --recipe eval.yaml --encoding utf-8 --quoting false \
        --system Answer. --prompt-style chat --chat-template-kwargs '{"enable_thinking": false}' \
        --max-new-tokens 8 --score rougeL --score '{python: score.py:score, files: [tables/]}' \
        --score '{judge: {model: job:1, rubric: 5 if it is right.}}'"#,
    ),
    ("eval-images", "eval 2 --fleet --data vision/qwen3_vl/rows.jsonl"),
    ("merge", "merge 1 --fleet"),
    // The coordinator makes this job, and the command waits for it.
    ("serve", "chat --fleet job:1 < tables/colours.txt"),
    // The keys and values of level 4.
    ("train-encoders", "submit encoders.yaml"),
    ("train-image-folder", "submit folder.yaml"),
    ("generate-prefix", "submit prefix.yaml"),
    (
        "eval-image-folder",
        "eval 2 --fleet --data shapes.jsonl --image-folder vision/qwen3_vl/images",
    ),
    (
        "eval-encoders",
        "eval 1 --fleet --data held.jsonl --score '{similarity: encoders/sentence}' \
        --score '{model: encoders/distilbert, label: POSITIVE, with_prompt: true}'",
    ),
    // The keys and values of level 5.
    ("train-document", "submit document.yaml"),
    ("train-streamed", "submit streamed.yaml"),
    ("generate-idle-gpus", "submit idle.yaml"),
    (
        "eval-baseline",
        "eval models/tiny-llama --fleet --data moods-test.jsonl --recipe classes.yaml --stop . \
        --num-fewshot 2 --fewshot-data moods.jsonl --likeliest-class --probability",
    ),
    // These models have fewer tokens than their tokenizer, which the check would refuse.
    ("train-qwen4", "submit family.yaml --skip-check"),
    (
        "train-sequential-neox",
        "submit family.yaml --skip-check --set model_name_or_path=families/gpt_neox-sequential/model",
    ),
];

/// Files that stand in for the results of the first jobs. The first has not saved its prompt format.
const RESULTS: [&str; 2] = ["adapters/rslora/adapter_*", "vision/qwen3_vl/frozen.init/* saved/*"];

/// Returns the start of the names of a kind's jobs. A new kind needs an arm, and a row in [`JOBS`].
fn prefix(kind: JobKind) -> &'static str {
    match kind {
        JobKind::Train => "train",
        JobKind::Generate => "generate",
        JobKind::Loop => "loop",
        JobKind::Evaluate => "eval",
        JobKind::Merge => "merge",
        JobKind::Serve => "serve",
        JobKind::Unknown => unreachable!(),
    }
}

/// Returns the path of each file below `root/folder` by its hash. Of equal files, the last name stays.
fn files_by_hash(root: &Path, folder: &Path) -> BTreeMap<BlobHash, String> {
    let entries = fs::read_dir(root.join(folder)).unwrap();
    let mut files = BTreeMap::new();
    for name in BTreeSet::from_iter(entries.map(|it| folder.join(it.unwrap().file_name()))) {
        if root.join(&name).is_dir() {
            files.extend(files_by_hash(root, &name));
        } else {
            let hash = blake3::hash(&fs::read(root.join(&name)).unwrap());
            files.insert(BlobHash(*hash.as_bytes()), name.display().to_string());
        }
    }
    files
}

/// Runs a command in `folder`, and returns its job as the coordinator has stored it.
fn submit(sandbox: &Sandbox, folder: &Path, line: &str, id: JobId) -> JobSpec {
    let mut sh = command("sh");
    sh.args(["-c", &format!("exec \"$0\" {line}"), PROGRAM]).current_dir(folder);
    sh.env("FLEETUNE_COORDINATOR", sandbox.url()).env("USER", "ann");
    sh.env("XDG_CACHE_HOME", sandbox.folder().join("cache"));
    let mut process = Process::spawn(&mut sh, sandbox.folder().join("commands.log"));
    if line.starts_with("chat") {
        return wait_for("a server", || {
            assert!(!process.output().contains("error"), "{line}");
            sandbox.ask(async |client| Ok(client.job_spec(id).await.ok()))
        });
    }
    assert!(process.wait().success(), "{line}");
    sandbox.ask(async |client| client.job_spec(id).await)
}

/// Lets the only waiting job succeed with `files` as its result, and leaves the fleet without agents.
fn finish(sandbox: &mut Sandbox, folder: &Path, files: &str, id: JobId) {
    let (folder, stub) = (folder.display(), env!("CARGO_BIN_EXE_stub-trainer"));
    let trainer = format!("{folder}/trainer");
    let script = format!(
        "#!/bin/sh\nevents=$('{stub}' \"$@\") && out=$PWD/out && cd '{folder}' && \
         cp {files} \"$out\" && echo \"$events\"\n"
    );
    fs::write(format!("{trainer}.sh"), script).unwrap();
    // Children of other tests may inherit a file that this process writes, and it cannot run then.
    shell(&format!("install '{trainer}.sh' '{trainer}'"));
    let options = ["--vram", "2GiB", "--trainer", &trainer];
    sandbox.start_agent_with("desk", &options, &[]);
    sandbox.job_when(id.0, "to have a result", |job| job.artifact.is_some());
    sandbox.kill_agent("desk");
    sandbox.agent_when("desk", "to be gone", |agent| !agent.connected);
    sandbox.ask(async |client| client.forget_agent(&"desk".parse().unwrap()).await);
}

/// Describes an input by the user's file that it copies, or else by its hash and its lines of JSON.
fn describe(sandbox: &Sandbox, sources: &BTreeMap<BlobHash, String>, input: &Input) -> Value {
    let Input { role, file } = input;
    if let Some(source) = sources.get(&file.blob) {
        return json!({"role": role, "name": file.name, "copy_of": source});
    }
    let path = sandbox.folder().join(file.blob.to_string());
    sandbox.ask(async |client| {
        Box::pin(client.download(file.blob, file.bytes, &path, |_, _| {})).await
    });
    let bytes = fs::read(path).unwrap();
    let lines: Result<Vec<Value>, _> =
        serde_json::Deserializer::from_slice(&bytes).into_iter().collect();
    json!({"role": role, "name": file.name, "blob": file.blob, "lines": lines.ok()})
}

#[test]
fn commands_submit_the_recorded_jobs() {
    let mut sandbox = Sandbox::new(PROGRAM);
    let folder = sandbox.folder().join("inputs");
    shell(&format!(
        "cd '{}' && mkdir '{1}' && cp -r releases/*/inputs/* '{1}' && \
         cp -r --parents {FIXTURES} '{1}' && \
         for model in '{1}'/families/*/model; do cp models/tiny-llama/tokenizer* \"$model\"; done",
        fixture("").display(),
        folder.display()
    ));
    let sources = files_by_hash(&folder, Path::new(""));
    let mut faults = String::new();
    for (index, (name, line)) in JOBS.iter().enumerate() {
        let id = JobId(index as u64 + 1);
        let mut spec = submit(&sandbox, &folder, line, id);
        assert!(name.starts_with(prefix(spec.kind())), "{name}");
        if let Some(files) = RESULTS.get(index) {
            finish(&mut sandbox, &folder, files, id);
        }
        // Any version may correct an estimate.
        spec.estimates.clear();
        let mut found = json!(spec);
        found["inputs"] = spec.inputs.iter().map(|it| describe(&sandbox, &sources, it)).collect();

        let mut is_frozen = false;
        for file in recordings(&format!("jobs/{name}.json")) {
            let recorded = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
            faults += &differences(name, &recorded, &found);
            is_frozen |= recorded == found;
        }
        if !is_frozen {
            let path = format!("{}/{name}.json", env!("CARGO_TARGET_TMPDIR"));
            fs::write(&path, format!("{found:#}\n")).unwrap();
            faults += &format!("{name} has no recording with all keys; review and add {path}\n");
        }
    }
    assert!(faults.is_empty(), "{faults}");
}

#[test]
fn only_added_keys_are_no_difference() {
    let recorded = json!({"a": [{"b": 1, "c": null}]});
    let of = |items: Value| differences("job", &recorded, &json!({"new": 1, "a": items}));
    assert_eq!(of(json!([{"b": 1, "c": null, "new": 2}])), "");
    assert_eq!(of(json!([{"b": 1, "renamed": null}])), "job.a[0].c is missing\n");
    assert_eq!(of(json!([{"b": 1.0, "c": null}])), "job.a[0].b is 1.0, expected 1\n");
    assert_ne!(of(json!([{"b": 1, "c": null}, 2])), "");
}
