//! An evaluation asks the same on this machine, as a job and as a stage.

use std::fs;

use fleetune_tests::demo_asset;
use serde_json::{Value, json};

use crate::serving::{Api, read};
use crate::sweeps::commands::Lab;

const TEMPLATE: &str = "{% for m in messages %}{{ m.role }}: {{ m.content }}{{ eos_token }}{% endfor %}\
                        {% if add_generation_prompt %}assistant: {% endif %}";
const PIPELINE: &str = "name: p
stages:
  sft: {recipe: sft.yaml}
  merged: {merge: sft}
  adapter: {eval: test.jsonl, of: sft, max_new_tokens: 12, limit: 2}
  whole: {eval: test.jsonl, of: merged, max_new_tokens: 12, limit: 2}
  base: {eval: test.jsonl, of: 'base:sft', max_new_tokens: 12, limit: 2}
";
const FLAGS: &str = "--data test.jsonl --max-new-tokens 12 --limit 2";

/// Prompts and loss of one evaluation.
#[derive(Debug)]
struct Asked(Vec<Value>, f64);

impl Asked {
    fn read(lab: &Lab, answers: &str, scores: &Value) -> Self {
        let lines = fs::read_to_string(lab.0.folder().join(answers)).unwrap();
        let rows = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        Self(rows.map(|row| row["prompt"].clone()).collect(), scores["loss"].as_f64().unwrap())
    }

    fn by_command(lab: &Lab, model: &str) -> Self {
        let scores = lab.json(&format!("eval {model} {FLAGS} --answers said.jsonl"));
        Self::read(lab, "said.jsonl", scores.get(0).unwrap_or(&scores))
    }

    /// Reads the result of a job; with the `prefix` "base_", that of the base beside its adapter.
    fn by_job(lab: &Lab, job: &Value, prefix: &str) -> Self {
        let folder = format!("pulled-{job}{prefix}");
        lab.run(&format!("adapters pull {job} --out {folder}"), 0, "");
        let scores =
            fs::read(lab.0.folder().join(format!("{folder}/{prefix}results.json"))).unwrap();
        Self::read(
            lab,
            &format!("{folder}/{prefix}answers.jsonl"),
            &serde_json::from_slice(&scores).unwrap(),
        )
    }
}

/// Copies the demo's model, with or without its chat template.
fn write_model(lab: &Lab, has_template: bool) {
    let model = lab.0.folder().join("model");
    fs::create_dir(&model).unwrap();
    for file in fs::read_dir(demo_asset("model")).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), model.join(file.file_name())).unwrap();
    }
    let config = model.join("tokenizer_config.json");
    let mut keys: serde_json::Map<String, Value> =
        serde_json::from_slice(&fs::read(&config).unwrap()).unwrap();
    keys.retain(|key, _| has_template || key != "chat_template");
    fs::write(config, json!(keys).to_string()).unwrap();
}

#[test]
#[ignore = "slow"]
fn every_way_to_an_evaluation_gives_the_same_prompts_and_loss() {
    for (has_template, mut keys) in [
        (true, json!({})),
        (false, json!({"chat_template": "mistral"})),
        (false, json!({"chat_template_path": "chat.jinja"})),
        (false, json!({})),
    ] {
        let lab = &Lab::new();
        write_model(lab, has_template);
        lab.write("chat.jinja", TEMPLATE);
        let row = |thing, colour| json!({"instruction": format!("What colour is {thing}?"), "output": colour});
        let rows = [row("snow", "White."), row("grass", "Green."), row("coal", "Black.")];
        lab.write("test.jsonl", &rows.map(|row| format!("{row}\n")).concat());
        (keys["model_name_or_path"], keys["dataset_name"]) = (json!("model"), json!("test.jsonl"));
        (keys["system_prompt"], keys["max_length"]) = (json!("Be brief."), json!(160));
        lab.recipe("sft", &keys);
        lab.write("p.yaml", PIPELINE);
        let stages = lab.json("pipeline p.yaml --wait")["stages"].clone();
        let [sft, merged, adapter, whole, base] = [0, 1, 2, 3, 4].map(|at| &stages[at]["job"]);

        let base_alone = format!("base:{sft} --recipe sft.yaml");
        for (model, mut all) in [
            (sft.to_string(), vec![Asked::by_job(lab, adapter, "")]),
            (merged.to_string(), vec![Asked::by_job(lab, whole, "")]),
            (base_alone, vec![Asked::by_job(lab, base, ""), Asked::by_job(lab, adapter, "base_")]),
        ] {
            all.extend(
                ["", " --fleet --wait"]
                    .map(|flags| Asked::by_command(lab, &format!("{model}{flags}"))),
            );
            let Asked(prompts, loss) = &all[0];
            assert_eq!(prompts.len(), 2);
            let is_same = |other: &Asked| other.0 == *prompts && (other.1 - loss).abs() < 1e-4;
            assert!(all.iter().all(is_same), "{keys}, {model}: {all:#?}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn the_page_asks_with_the_options_of_an_evaluation() {
    let lab = &Lab::new();
    lab.recipe("sft", &json!({}));
    lab.run("submit sft.yaml --wait", 0, "");
    let api = Api::new(format!("{}/api", lab.0.url()), "unused");
    let ask = |options: Value, tokens: u32| {
        let body =
            json!({"jobs": [1], "question": "Why?", "options": options, "max_new_tokens": tokens});
        read(api.send("/answers", &body))
    };
    let (status, reply) = ask(json!({"probability": true}), 2);
    assert_eq!((status, &reply["ids"]), (200, &json!([2])), "{reply}");
    lab.run("job wait 2", 0, "");
    lab.run("adapters pull 2 --out said", 0, "");
    let answer = fs::read_to_string(lab.0.folder().join("said/answers.jsonl")).unwrap();
    assert!(serde_json::from_str::<Value>(&answer).unwrap()["probability"].is_f64(), "{answer}");
    for (options, tokens, key) in [(json!({"stops": []}), 2, "stops"), (json!({}), 0, "max_new")] {
        let (status, reply) = ask(options, tokens);
        assert!(status == 400 && reply.to_string().contains(key), "{status} {reply}");
    }
}
