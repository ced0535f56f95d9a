//! Rules of macOS and of Arm kernels: larger pages, no `/proc`, and no limit of data memory.

use std::fs;
use std::path::Path;

use fleetune_tests::{Process, Sandbox, command_at_home, demo_asset, wait_for, wait_until};
use serde_json::{Value, json};

use super::stand_in;
use crate::PROGRAM;
use crate::serving::{Api, read, recipe};

const PAGES: [&str; 2] = ["16384", "65536"];

/// Returns the variables that apply all the rules, with pages of `page` bytes.
fn rules<'a>(library: &'a str, page: &'a str) -> [(&'static str, &'a str); 4] {
    [("LD_PRELOAD", library), ("PAGE_BYTES", page), ("NO_PROC", "1"), ("NO_RLIMIT", "1")]
}

#[track_caller]
fn run(home: &Path, line: &str, variables: &[(&str, &str)]) -> String {
    let mut command = command_at_home(PROGRAM, home);
    let done = command.args(line.split(' ')).envs(variables.iter().copied()).output().unwrap();
    assert!(done.status.success(), "{line} with {variables:?}: {done:?}");
    String::from_utf8(done.stdout).unwrap()
}

/// Checks that ten steps of the demo's model give the same weights under the rules as without them.
fn assert_same_weights(batch: u32, pages: &[&str]) {
    let home = tempfile::tempdir().unwrap();
    let (home, library) = (home.path(), stand_in("other_system", home.path()));
    let keys = json!({
        "model_name_or_path": demo_asset("model"), "max_steps": 10, "max_length": 256,
        "per_device_train_batch_size": batch,
    });
    recipe(home, "A ship.", &keys);
    // Rows of many lengths free blocks of many sizes.
    let row = |n: usize| json!({"prompt": format!("Say {n}"), "completion": " ho".repeat(n % 41)});
    fs::write(home.join("rows.jsonl"), String::from_iter((1..99).map(|n| format!("{}\n", row(n)))))
        .unwrap();
    let weights = |out: &str, variables: &[(&str, &str)]| {
        run(home, &format!("train recipe.json --device cpu --out {out}"), variables);
        fs::read(home.join(out).join("adapter_model.safetensors")).unwrap()
    };
    let usual = weights("usual", &[]);
    for page in pages {
        assert!(weights(page, &rules(&library, page)) == usual, "batch {batch}, pages of {page}");
    }
}

/// It alone guards that the allocator frees no page of a neighbour.
#[test]
fn larger_pages_change_no_weight() {
    assert_same_weights(12, &PAGES[1..]);
}

#[test]
#[ignore = "slow"]
fn larger_pages_change_no_weight_at_any_batch_size() {
    for batch in [1, 3, 8, 12] {
        assert_same_weights(batch, &PAGES);
    }
}

#[test]
#[ignore = "slow"]
fn the_demo_and_a_server_answer() {
    let home = tempfile::tempdir().unwrap();
    let (home, library) = (home.path(), stand_in("other_system", home.path()));
    for page in PAGES {
        let rules = rules(&library, page);
        assert!(run(home, "demo", &rules).contains("Fleetune pools spare GPUs"));

        let model = demo_asset("model").display().to_string();
        // Such a system does not tell accounts, so its server needs a key.
        let line = ["--output=json", "serve", &model, "--listen=127.0.0.1:0", "--api-key=unused"];
        let server = Process::start_with(Path::new(PROGRAM), &line, &rules, home.join(page));
        let ready: Value = wait_for("the server", || {
            server.output().lines().find_map(|line| serde_json::from_str(line).ok())
        });
        let url = format!("http://{}/v1", ready["address"].as_str().unwrap());
        let api = Api::new(url, "unused");
        let question = json!([{"role": "user", "content": "What is the capital of France?"}]);
        let model = &api.get("/models").1["data"][0]["id"];
        let request = json!({"model": model, "messages": question, "temperature": 0});
        let (_, reply) = read(api.send("/chat/completions", &request));
        assert_eq!(reply["choices"][0]["message"]["content"], "The capital of France is Paris.");
    }
}

#[test]
fn a_trainer_says_that_it_has_no_limit_and_ends_with_its_agent() {
    let mut sandbox = Sandbox::new(PROGRAM);
    let library = stand_in("other_system", sandbox.folder());
    sandbox.start_agent_with("laptop", &["--vram", "1GiB"], &rules(&library, PAGES[0]));
    let endless = json!({"max_steps": 100_000, "save_steps": 1});
    let job = sandbox.submit(&recipe(sandbox.folder(), "A ship.", &endless));
    sandbox.wait_checkpoint(job);
    let log = String::from_utf8(sandbox.cli(&["job", "logs", "1"]).stdout).unwrap();
    assert!(log.contains("this system sets no limit of memory"), "{log}");
    assert_eq!(sandbox.trainers().len(), 1);
    sandbox.kill_agent("laptop");
    wait_until("the trainer to end", || sandbox.trainers().is_empty());
}
