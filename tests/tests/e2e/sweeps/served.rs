//! `fleetune serve` on a user's machine answers with the trials of a sweep.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use fleetune_tests::{Process, Sandbox, demo_asset, wait_for};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::PROGRAM;
use crate::small_model::small_model;

/// Returns the status of a short completion by `model`, and its log-probabilities or its error's code.
pub(crate) fn ask(address: &str, model: &str) -> (u16, Value) {
    let body = json!({"model": model, "prompt": "What is snow?", "echo": true, "logprobs": 0, "max_tokens": 0});
    let (body, mut stream) = (body.to_string(), TcpStream::connect(address).unwrap());
    let head = format!("host: {address}\r\nconnection: close\r\ncontent-length: {}", body.len());
    write!(stream, "POST /v1/completions HTTP/1.1\r\n{head}\r\n\r\n{body}").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let status = response.split(' ').nth(1).unwrap().parse().unwrap();
    let answer: Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
    let part =
        if status == 200 { &answer["choices"][0]["logprobs"] } else { &answer["error"]["code"] };
    (status, part.clone())
}

#[test]
fn a_local_server_finds_jobs_and_the_best_of_a_sweep() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("desk", "1GiB");
    let (folder, model) = (sandbox.folder(), small_model());
    let recipe = json!({
        "name": "rate", "model_name_or_path": model, "max_length": 64, "max_steps": 2, "r": 2,
        "dataset_name": demo_asset("data.jsonl"), "eval_dataset": demo_asset("held_out.jsonl"),
        "sweep": {"parameters": {"learning_rate": [3e-3, 1e-12]}},
    });
    fs::write(folder.join("rate.yaml"), recipe.to_string()).unwrap();
    assert_eq!(sandbox.json(&["sweep", "rate.yaml", "--wait"]).unwrap()["best"], 1);
    sandbox.json(&["adapters", "pull", "1", "--out", "adapters/pulled"]).unwrap();

    let [model, adapters, cache] =
        [model, folder.join("adapters"), folder.join("cache")].map(|it| it.display().to_string());
    let open = sandbox.cli(&["serve", &model, "--listen", "0.0.0.0:0"]);
    assert!(
        String::from_utf8_lossy(&open.stderr).contains("needs a key")
            && open.status.code() == Some(2)
    );
    let arguments =
        ["--output", "json", "serve", &model, "--adapters", &adapters, "--listen", "127.0.0.1:0"];
    let variables = [("FLEETUNE_COORDINATOR", &*sandbox.url()), ("XDG_CACHE_HOME", &cache)];
    let mut server =
        Process::start_with(Path::new(PROGRAM), &arguments, &variables, folder.join("serve.log"));
    let ready: Value = wait_for("the server", || {
        server.output().lines().find_map(|line| serde_json::from_str(line).ok())
    });
    let ask = |model| ask(ready["address"].as_str().unwrap(), model);

    let best = ask("pulled");
    assert_eq!(best.0, 200, "{}", server.output());
    assert_eq!([ask("sweep:rate"), ask("job:1")], [best.clone(), best.clone()]);
    let other = ask("job:2");
    assert!(other.0 == 200 && other != best && ask("model") != best);
    assert_eq!(ask("job:last"), other);
    for absent in ["job:3", "job:1-2", "job:../1", "sweep:tone", "sweep:"] {
        assert_eq!(ask(absent), (404, json!("model_not_found")), "{absent}");
    }
    // An evaluation is the last job now, but not the last result.
    let rows = demo_asset("held_out.jsonl").display().to_string();
    sandbox.json(&["eval", "1", "--fleet", "--data", &rows]).unwrap();
    let base = small_model().display().to_string();
    let generate = ["generate", "job:last", "--base", &base, "--max-new-tokens", "1", "Hi"];
    let mut generate =
        Process::start_with(Path::new(PROGRAM), &generate, &variables, folder.join("generate.log"));
    assert!(generate.wait().success(), "{}", generate.output());
    kill(Pid::from_raw(server.id().cast_signed()), Signal::SIGINT).unwrap();
    assert!(server.wait().success(), "{}", server.output());
}
