//! The web page, `/metrics`, notifications and metrics files, as other programs see them.

mod views;

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use fleetune_tests::{Sandbox, TIMEOUT, command, demo_asset, wait_for, wait_until, webhook};

use crate::PROGRAM;
use crate::small_model::small_model;

/// Sends an HTTP request and returns the status and the body.
fn request(sandbox: &Sandbox, line: &str, headers: &str) -> (u16, String) {
    let url = sandbox.url();
    let address = url.trim_start_matches("http://");
    let mut stream = TcpStream::connect(address).expect("a connection");
    let host =
        if headers.contains("host:") { String::new() } else { format!("host: {address}\r\n") };
    write!(
        stream,
        "{line} HTTP/1.1\r\n{host}{headers}connection: close\r\ncontent-length: 0\r\n\r\n"
    )
    .expect("a request");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    let status = answer.split(' ').nth(1).and_then(|status| status.parse().ok());
    let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    (status.expect("a status"), body.to_owned())
}

#[test]
#[ignore = "slow"]
fn other_programs_follow_a_job() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("attic", "2GiB");
    let (url, messages) = webhook(204);
    let recipe = sandbox.folder().join("short.yaml");
    let text = format!(
        "name: short\nmodel_name_or_path: {}\ndataset_name: {}\nmax_steps: 3\nmax_length: 64\nnotify: {url}\n",
        small_model().display(),
        demo_asset("data.jsonl").display()
    );
    fs::write(&recipe, text).expect("a recipe");
    let job = sandbox.submit(&recipe);
    assert_eq!(sandbox.wait_job(job)["phase"], "succeeded");

    let message = messages.recv_timeout(TIMEOUT).expect("a notification");
    assert_eq!((&message["kind"], &message["phase"]), (&"job".into(), &"succeeded".into()));
    assert_eq!(message["text"], "job 1 short has succeeded (a CPU stood in for the GPU)");

    let (status, page) = request(&sandbox, "GET /", "");
    assert!(status == 200 && page.contains("<title>Fleet"), "{page}");
    let (_, metrics) = request(&sandbox, "GET /metrics", "");
    assert!(metrics.contains("\nfleetune_jobs{phase=\"succeeded\"} 1\n"), "{metrics}");
    assert!(
        metrics.contains("\nfleetune_agent_up{agent=\"attic\",gpu=\"Test GPU\"} 1\n"),
        "{metrics}"
    );
    for (name, value) in [("takes_jobs", 1), ("problem", 0)] {
        let line = format!("\nfleetune_agent_{name}{{agent=\"attic\",gpu=\"Test GPU\"}} {value}\n");
        assert!(metrics.contains(&line), "{metrics}");
    }

    // Pages of other sites get nothing: neither by DNS rebinding nor by a form.
    assert_eq!(request(&sandbox, "GET /api/jobs", "host: evil.example\r\n").0, 401);
    let foreign = "origin: https://evil.example\r\n";
    assert_eq!(request(&sandbox, "POST /api/jobs/1/cancel", foreign).0, 403);

    let written = sandbox.json(&["job", "metrics", "1"]).expect("a folder");
    let run = sandbox.folder().join(written["path"].as_str().expect("a path"));
    let files: Vec<_> = fs::read_dir(run).expect("the folder").flatten().collect();
    assert!(files[0].file_name().to_string_lossy().starts_with("events.out.tfevents."));

    // A restart repeats nothing.
    sandbox.kill_coordinator();
    sandbox.start_coordinator();
    assert_eq!(sandbox.submit(&recipe), 2);
    let next = messages.recv_timeout(TIMEOUT).expect("the notification of another job");
    assert!(next["text"].to_string().contains("job 2 short"), "{next}");
}

#[test]
#[ignore = "slow"]
fn rewards_and_sample_answers_reach_every_view() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("attic", "2GiB");
    let (url, messages) = webhook(204);
    let rows = (0..6).map(|row| format!("{{\"prompt\": \"\\u001b[2J row {row}\"}}\n"));
    fs::write(sandbox.folder().join("prompts.jsonl"), rows.collect::<String>()).expect("prompts");
    let recipe = serde_json::json!({
        "name": "brief", "task": "grpo", "model_name_or_path": small_model(), "notify": url,
        "dataset_name": "prompts.jsonl", "test_split_size": 2, "max_steps": 2, "eval_steps": 2,
        "max_length": 64, "max_completion_length": 4, "beta": 0.04, "log_completions": true,
        "num_generations": 4, "per_device_train_batch_size": 4, "gradient_accumulation_steps": 1,
        "rewards": [{"expression": "-(completion | length)", "name": "brevity"}],
    });
    fs::write(sandbox.folder().join("r.json"), recipe.to_string()).expect("a recipe");
    let printed = |words: &[&str]| {
        let output = sandbox.cli(&[words, &["--output", "table"]].concat());
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    };
    let followed = printed(&["submit", "r.json", "--follow"]);
    for part in
        ["  reward -", "  KL ", "eval_reward -", "SAMPLE COMPLETIONS of step 2", "[brevity -"]
    {
        assert!(followed.contains(part), "{part}: {followed}");
    }
    assert!(followed.contains("\\u{1b}[2J row") && !followed.contains('\u{1b}'), "{followed}");
    assert!(printed(&["jobs"]).contains(" REWARD "));
    let message = messages.recv_timeout(TIMEOUT).expect("a notification");
    assert!(
        message["text"].as_str().expect("a text").contains(", validation reward -"),
        "{message}"
    );

    // The fleet gives the files that a run on this machine writes.
    printed(&["adapters", "pull", "1", "--out", "pulled"]);
    let local = sandbox.json(&["train", "r.json", "--out", "local"]).expect("a run");
    let shown = sandbox.json(&["job", "show", "1"]).expect("a job");
    assert_eq!(shown["samples"]["answers"].as_array().map(Vec::len), Some(4));
    assert_eq!(shown["samples"], local["samples"]);
    assert_eq!(shown["rewards"], local["summary"]["rewards"]);
    let read = |path: &str| fs::read_to_string(sandbox.folder().join(path)).expect("a file");
    assert_eq!(read("pulled/completions.jsonl"), read("local/completions.jsonl"));
    let names = |path: &str| -> Vec<String> {
        let step = serde_json::from_str(read(path).lines().last().expect("a step"));
        let step: fleetune_shared::StepMetrics = step.expect("metrics");
        step.extra.into_keys().collect()
    };
    let pulled = names("pulled/metrics.jsonl");
    assert_eq!(pulled, names("local/metrics.jsonl"));
    assert!(pulled.contains(&"rewards/brevity/mean".into()), "{pulled:?}");
    for format in ["tensorboard", "wandb"] {
        let run = sandbox.json(&["job", "metrics", "1", "--format", format]).expect("a folder");
        let run = sandbox.folder().join(run["path"].as_str().expect("a path"));
        let file = fs::read_dir(run).expect("the folder").flatten().find(|it| it.path().is_file());
        let bytes = fs::read(file.expect("a file").path()).expect("its bytes");
        for name in &pulled {
            let tag = name.strip_prefix("eval_").map(|name| format!("eval/{name}"));
            let tag = tag.unwrap_or_else(|| format!("train/{name}"));
            assert!(bytes.windows(tag.len()).any(|part| part == tag.as_bytes()), "{format}: {tag}");
        }
    }
}

/// Waits until the log of job 1 tells of a lost message, and returns the output of `job logs`.
fn log_of_lost_message(sandbox: &Sandbox) -> String {
    wait_until("the failure in the log", || {
        request(sandbox, "GET /api/jobs/1", "").1.contains("not delivered")
    });
    let log = String::from_utf8(sandbox.cli(&["job", "logs", "1"]).stdout).expect("text");
    assert!(log.contains("not delivered"), "{log}");
    log
}

#[test]
#[ignore = "slow"]
fn lost_message_is_logged_and_each_end_of_a_sweep_sends_one() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("attic", "2GiB");
    let ((deleted, _requests), (url, messages)) = (webhook(404), webhook(204));
    for (name, url) in [("lost", &deleted), ("sent", &url)] {
        let recipe = serde_json::json!({
            "name": name, "model_name_or_path": small_model(), "notify": url,
            "dataset_name": demo_asset("data.jsonl"), "max_steps": 1, "max_length": 64,
            "sweep": {"max_trials": 1, "parameters": {"r": [2, 4]}},
        });
        fs::write(sandbox.folder().join("r.json"), recipe.to_string()).expect("a recipe");
        sandbox.json(&["sweep", "r.json", "--wait"]).expect("a sweep");
    }
    let message = messages.recv_timeout(TIMEOUT).expect("a notification");
    assert!(
        message["text"].to_string().contains("sweep sent has ended: best eval_loss"),
        "{message}"
    );
    sandbox.json(&["sweep", "extend", "sent", "--trials", "1"]).expect("an extension");
    assert_eq!(messages.recv_timeout(TIMEOUT).expect("a second notification")["id"], "sent");

    let log = log_of_lost_message(&sandbox);
    assert!(log.contains("HTTP status 404") && !log.contains("/hook"), "{log}");
}

/// Returns the contents of all files below a folder.
fn contents(path: &Path) -> String {
    if path.is_file() {
        return String::from_utf8_lossy(&fs::read(path).expect("a file")).into_owned();
    }
    fs::read_dir(path).expect("a folder").map(|it| contents(&it.expect("a file").path())).collect()
}

#[test]
#[ignore = "slow"]
fn files_that_people_share_do_not_name_the_receiver() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("attic", "2GiB");
    let (url, _messages) = webhook(204);
    let recipe = serde_json::json!({
        "model_name_or_path": small_model(), "dataset_name": demo_asset("data.jsonl"),
        "max_steps": 2, "save_steps": 1, "max_length": 64, "notify": url,
    });
    let path = sandbox.folder().join("r.json");
    fs::write(&path, recipe.to_string()).expect("a recipe");
    assert_eq!(sandbox.wait_job(sandbox.submit(&path))["phase"], "succeeded");
    for (command, expected) in [
        ("train r.json --device cpu", "save_steps"),
        ("job metrics 1 --format wandb", "save_steps"),
        ("job metrics 1", "train/loss"),
        ("adapters pull 1", "lora_alpha"),
    ] {
        let out = command.replace(' ', "-");
        let args: Vec<&str> = command.split(' ').chain(["--out", &out]).collect();
        assert!(sandbox.cli(&args).status.success(), "{command}");
        let files = contents(&sandbox.folder().join(out));
        assert!(files.contains(expected) && !files.contains(&url), "{command}");
    }
}

#[test]
fn running_job_has_a_label_that_prometheus_keeps_and_a_redirect_is_logged() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("attic", "2GiB");
    let (url, _requests) = webhook(301);
    let recipe = serde_json::json!({
        "model_name_or_path": small_model(), "dataset_name": demo_asset("data.jsonl"),
        "max_steps": 1_000_000, "max_length": 64, "notify": url,
    });
    let path = sandbox.folder().join("r.json");
    fs::write(&path, recipe.to_string()).expect("a recipe");
    assert_eq!(sandbox.submit(&path), 1);
    let metrics = wait_for("a step", || {
        Some(request(&sandbox, "GET /metrics", "").1)
            .filter(|it| it.contains("\nfleetune_job_steps{"))
    });
    assert!(metrics.contains("\nfleetune_job_steps{job=\"1\",job_id=\"1\","), "{metrics}");
    sandbox.json(&["job", "cancel", "1"]).expect("a cancellation");
    let log = log_of_lost_message(&sandbox);
    assert!(log.contains("HTTP status 301, a redirect"), "{log}");
}

#[test]
fn variable_of_a_service_has_one_receiver_on_each_line() {
    let output = command(PROGRAM)
        .args(["coordinator", "--listen", "127.0.0.1:0", "--data-dir", "/dev/null/none"])
        .env("FLEETUNE_NOTIFY", "/bin/first\nsecond")
        .output()
        .expect("the program runs");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("`second`, expected a webhook"), "{said}");
}
