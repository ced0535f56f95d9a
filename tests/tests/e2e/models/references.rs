//! `model:NAME` in each command that takes a result.

use std::fs;
use std::io::Write;
use std::process::Stdio;

use fleetune_tests::{Process, demo_asset, wait_for, wait_until};
use serde_json::{Value, json};

use super::lab::{Lab, User, printed};
use super::{PROMPT, hashes_in, recipe};
use crate::small_model::small_model;
use crate::sweeps::served::ask;

/// Trains the adapter in the folder `NAME` on this machine, and returns its answer.
fn train_here(user: &User, name: &str, answer: &str) -> String {
    recipe(user, name, answer, &json!({}));
    user.json(&format!("train {name}.json --device cpu --out {name}"));
    generated(user, name)
}

#[track_caller]
fn generated(user: &User, model: &str) -> String {
    let reply = user.json(&format!("generate {model} {PROMPT} --max-new-tokens 8"));
    reply["answer"].as_str().unwrap().to_owned()
}

#[track_caller]
fn chatted(user: &User, options: &str) -> String {
    let mut chat = user.command(&format!("chat {options} --temperature 0 --max-new-tokens 8"));
    chat.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut chat = chat.spawn().unwrap();
    writeln!(chat.stdin.take().unwrap(), "{PROMPT}").unwrap();
    let output = chat.wait_with_output().unwrap();
    assert!(output.status.success(), "{options}: {}", printed(&output));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the first row of a file.
fn first_row(user: &User, name: &str) -> Value {
    let text = fs::read_to_string(user.path(name)).unwrap();
    serde_json::from_str(text.lines().next().unwrap()).unwrap()
}

/// Returns a fleet with the adapter `model:tone@prod` and its merge `model:whole@prod`, both from folders.
/// The user has neither folder, and the text is the answer of both.
fn lab_with_folders() -> (Lab, User, String) {
    let lab = Lab::new(1);
    let [ann, bob] = ["ann", "bob"].map(|name| lab.user(name));
    let answer = train_here(&ann, "ship", "A ship.");
    ann.json("merge ship --out merged");
    assert_eq!(ann.json("model register ship tone --alias prod")["kind"], "adapter");
    assert_eq!(ann.json("model register merged whole --alias prod")["kind"], "model");
    recipe(&bob, "ship", "A ship.", &json!({}));
    (lab, bob, answer)
}

#[test]
#[ignore = "slow"]
fn registered_folders_work_in_local_commands() {
    let (_lab, bob, answer) = lab_with_folders();
    assert_ne!(generated(&bob, "base:model:tone@1"), answer);
    for (name, folder) in [("model:tone@prod", "tone"), ("model:whole", "whole")] {
        assert_eq!(generated(&bob, name), answer);
        assert!(chatted(&bob, name).contains(answer.trim()));
        bob.json(&format!("adapters pull {name} --out {folder}"));
        let [of_version, of_folder] = [name, folder].map(|model| {
            let scores = bob.json(&format!("eval {model} --data ship.jsonl --max-new-tokens 2"));
            scores.as_array().unwrap().last().unwrap()["loss"].as_f64().unwrap()
        });
        assert_eq!(of_version.to_bits(), of_folder.to_bits());
        assert!(bob.says(&format!("adapters card {name}")).contains("learning_rate"));
        bob.json(&format!("init {name} ship.jsonl --vram 2GiB --out {folder}.yaml"));
        let written = fs::read_to_string(bob.path(&format!("{folder}.yaml"))).unwrap();
        assert!(written.contains(&format!("model:{folder}")), "{written}");
        bob.json(&format!(
            "train {folder}.yaml --device cpu --set max_steps=1 --out more-{folder}"
        ));
        assert_eq!(generated(&bob, &format!("more-{folder}")), answer);
    }
    assert!(bob.says("adapters show model:tone@prod").contains("q_proj"));
    bob.json("merge model:tone@prod --out merged");
    let [merged, whole] = ["merged", "whole"].map(|it| hashes_in(&bob.path(it)));
    assert_eq!(merged["model.safetensors"], whole["model.safetensors"]);
    bob.refused("generate model:tone@7 Hi", "has no version 7");
    bob.refused("generate model:none Hi", "no model is registered as `none`");
}

#[test]
#[ignore = "slow"]
fn a_local_server_follows_an_alias() {
    let lab = Lab::new(1);
    let ann = lab.user("ann");
    for (name, answer) in [("ship", "A ship."), ("sea", "The sea.")] {
        train_here(&ann, name, answer);
        ann.json(&format!("model register {name} tone --alias prod"));
    }
    let mut serve = ann.command("serve model:tone@prod --device cpu --listen 127.0.0.1:0 --json");
    let server = Process::spawn(&mut serve, ann.path("serve.log"));
    let ready: Value = wait_for("the server", || {
        server.output().lines().find_map(|line| serde_json::from_str(line).ok())
    });
    assert_eq!(ready["model"], "model:tone@2");
    let ask = |model| ask(ready["address"].as_str().expect("an address"), model);
    let [first, second] = ["model:tone@1", "model:tone@2"].map(ask);
    assert!(first.0 == 200 && second.0 == 200 && first != second, "{}", server.output());
    assert_eq!([ask("model:tone@prod"), ask("model:tone")], [second.clone(), second]);
    ann.json("model alias tone@1 prod");
    wait_until("the alias to move", || ask("model:tone@prod") == first);
    assert_eq!(ask("model:tone@3"), (404, json!("model_not_found")));
}

#[test]
#[ignore = "slow"]
fn registered_folders_work_in_the_fleet_and_as_judges() {
    let (lab, bob, answer) = lab_with_folders();
    let _agent = lab.agent();
    let prompt = json!({"prompt": [{"role": "user", "content": PROMPT}]});
    bob.write("prompts.jsonl", &format!("{prompt}\n"));
    for name in ["tone", "whole"] {
        let (model, version) = (format!("model:{name}@prod"), format!("model:{name}@1"));
        assert!(chatted(&bob, &format!("{model} --fleet")).contains(answer.trim()));
        let options = format!("--fleet --data prompts.jsonl --max-new-tokens 8 --out {name}.jsonl");
        bob.json(&format!("generate {model} {options}"));
        let row = first_row(&bob, &format!("{name}.jsonl")).to_string();
        assert!(row.contains(answer.trim()), "{row}");
        let job = bob.json("job show last").to_string();
        assert!(job.contains(&version) && !job.contains(&model), "{job}");

        let judge = json!({"judge": {"model": model, "rubric": "True"}});
        let options = "--data ship.jsonl --max-new-tokens 2 --no-base --answers said.jsonl";
        let [here, there] = ["", "--fleet --wait"].map(|place| {
            bob.json(&format!("eval {model} {place} {options} --score {judge}"));
            first_row(&bob, "said.jsonl")["scores"]["judge"].as_f64().unwrap()
        });
        assert_eq!(here.to_bits(), there.to_bits());
        let job = bob.json("job show last").to_string();
        assert!(job.contains(&version) && !job.contains(&model), "{job}");
    }
}

#[test]
#[ignore = "slow"]
fn a_job_or_a_path_with_the_name_of_a_version_keeps_its_meaning() {
    let lab = Lab::new(1);
    let _agent = lab.agent();
    let [ann, bob] = ["ann", "bob"].map(|name| lab.user(name));
    let of_version = train_here(&ann, "ship", "A ship.");
    ann.json("model register ship tone");
    recipe(&ann, "sea", "The sea.", &json!({"name": "model:tone"}));
    ann.json("submit sea.json --wait");
    let of_job = generated(&ann, "job:1");
    assert_ne!(of_job, of_version);

    for (user, folder, expected) in [(&ann, "own", &of_job), (&bob, "other", &of_version)] {
        user.json(&format!("adapters pull model:tone --out {folder}"));
        assert_eq!(generated(user, folder), *expected);
    }
    // A local command takes the name of a job only after `job:`.
    for name in ["model:tone", "model:tone@1"] {
        assert_eq!(generated(&ann, name), of_version);
    }
    // After a job, both words choose its weights.
    ann.json("model alias tone@1 best");
    for name in ["model:tone@best", "model:tone@latest"] {
        assert_eq!(generated(&bob, name), of_version);
        assert_eq!(
            bob.json(&format!("adapters pull {name} --out other"))["version"],
            "model:tone@1"
        );
    }
    fs::rename(ann.path("own"), bob.path("model:tone")).unwrap();
    assert_eq!(generated(&bob, "model:tone"), of_job);
    bob.json("model register model:tone copy");
    assert_eq!(generated(&bob, "model:copy"), of_job);
}

#[test]
#[ignore = "slow"]
fn versions_outlast_a_lost_database() {
    let mut lab = Lab::new(1);
    let ann = lab.user("ann");
    let answer = train_here(&ann, "ship", "A ship.");
    ann.json("model register ship tone --alias prod");
    ann.json(&format!("model register {} tone", small_model().display()));
    ann.json("model remove tone@2");
    let (shown, card) = (ann.json("model show tone"), ann.says("adapters card model:tone@1"));
    // The coordinator writes the record after its reply.
    wait_until("the record of the removal", || {
        let records = fs::read_dir(lab.data(0).join("models")).unwrap().flatten();
        let mut texts = records.filter_map(|it| fs::read_to_string(it.path()).ok());
        texts.any(|it| it.contains(r#""last_number":2"#) && it.matches("request").count() == 1)
    });

    lab.lose_database();
    let ann = lab.user("ann");
    lab.admin.json("coordinator gc");
    assert_eq!(ann.json("model show tone"), shown);
    assert_eq!(ann.says("adapters card model:tone@1"), card);
    assert_eq!(generated(&ann, "model:tone@prod"), answer);
    // The record may have lacked later versions.
    assert!(ann.json("model register model:tone@1 tone")["version"].as_u64().unwrap() > 1002);
}

#[test]
#[ignore = "slow"]
fn a_version_is_a_parent_and_is_cloned_as_its_job_is() {
    let lab = Lab::new(1);
    let (_agent, ann) = (lab.agent(), lab.user("ann"));
    for seed in [1, 2] {
        recipe(&ann, "ship", "A ship.", &json!({"max_steps": 1, "seed": seed}));
        ann.json("submit ship.json --wait");
        ann.json(&format!("model register {seed} tone"));
    }
    let printed = ann.json("job clone 1 --print");
    assert_eq!(ann.json("job clone model:tone@1 --print"), printed);

    let mut keys = json!({"max_steps": 1, "model_name_or_path": null});
    keys["init_adapter"] = json!("model:tone@1");
    recipe(&ann, "sea", "The sea.", &keys);
    ann.json("submit sea.json --wait");
    ann.write("again.json", &ann.json("job clone 3 --print")["recipe"].to_string());
    ann.json("submit again.json --dry-run");

    keys["init_adapter"] = Value::Null;
    keys["sweep"] = json!({"parameters": {"init_adapter": ["model:tone@1", "model:tone@2"]}});
    recipe(&ann, "both", "The sea.", &keys);
    ann.json("sweep both.json --dry-run");

    recipe(
        &ann,
        "ship",
        "A ship.",
        &json!({"max_steps": 1, "model_name_or_path": demo_asset("model")}),
    );
    ann.json("submit ship.json --wait");
    for job in [1, 2, 4] {
        ann.json(&format!("adapters pull {job} --out of-{job}"));
    }
    let mut sweep_over = |adapters: [&str; 2]| {
        keys["sweep"] = json!({"parameters": {"init_adapter": adapters}});
        recipe(&ann, "both", "The sea.", &keys);
        "sweep both.json --dry-run"
    };
    ann.json(sweep_over(["of-1", "of-2"]));
    for adapters in [["of-1", "of-4"], ["model:tone@1", "of-4"], ["model:tone@1", "job:4"]] {
        ann.refused(sweep_over(adapters), "have different bases");
    }

    ann.json("job remove 1 --yes");
    ann.refused("job clone model:tone@1", "keeps no rows");
    assert_eq!(ann.json("job clone model:tone@1 --print")["recipe"]["seed"], 1);
}
