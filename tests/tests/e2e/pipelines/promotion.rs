//! The gate of an alias, in a pipeline, on the command line and over HTTP.

use std::fs;
use std::path::Path;

use fleetune_shared::BlobHash;
use fleetune_tests::wait_until;
use serde_json::{Value, json};

use crate::serving::{Api, read, with};
use crate::sweeps::commands::Lab;

const GATED: &str = "name: p
stages:
  sft: {recipe: sft.yaml}
  keep: {register: m, of: sft, alias: prod, better_on: test.jsonl, max_new_tokens: 2}
";

/// The tested weights come from a training without scorers, so only the first one states the direction.
const UNGATED: &str = "name: p
stages:
  sft: {recipe: sft.yaml}
  more: {recipe: more.yaml}
  test: {eval: test.jsonl, of: more, max_new_tokens: 2}
  keep: {register: m, of: more, alias: prod}
";

/// Returns rows on which every model scores 0.
fn rows(subjects: &[&str]) -> String {
    let row = |it: &str| json!({"instruction": format!("What is {it}?"), "output": "Qwxzj vvkq."});
    String::from_iter(subjects.iter().map(|it| format!("{}\n", row(it))))
}

fn lab_with(pipeline: &str) -> Lab {
    let lab = Lab::new();
    lab.write("test.jsonl", &rows(&["zinc", "jade", "moss", "clay", "flax"]));
    lab.write("valid.jsonl", &rows(&["tin"]));
    lab.write("p.yaml", pipeline);
    lab
}

fn lower_is_better(seed: u64) -> Value {
    json!({
        "seed": seed, "eval_dataset": "valid.jsonl", "eval_max_new_tokens": 2,
        "scorers": ["rougeL"], "greater_is_better": false,
    })
}

fn promote(flag: &str) -> String {
    format!("model promote m@2 prod {flag} test.jsonl --max-new-tokens 2")
}

#[test]
#[ignore = "slow"]
fn a_version_that_is_no_better_is_registered_without_the_alias() {
    let lab = lab_with(GATED);
    lab.recipe("sft", &json!({"seed": 1}));
    lab.run("pipeline p.yaml --wait", 3, "this one has 0 in exact_match");
    lab.run("model alias m@1 prod", 0, "");

    lab.recipe("sft", &json!({"seed": 2}));
    lab.run("pipeline p.yaml --wait", 3, "not better on test.jsonl: exact_match");
    let shown = lab.json("pipeline show p");
    assert_eq!(shown["registered"], "model:m@2", "{shown:#}");
    assert_eq!(shown["promotions"][0]["outcome"], "rejected");
    assert_eq!(super::stage(&shown, "keep-1-v1")["phase"], "reused", "{shown:#}");

    lab.run(&promote("--better-on"), 3, "`prod` stays at version 1");
    lab.run(&promote("--better-on"), 3, "2 of 2 tests are stored");
    lab.run(&promote("--no-worse-on"), 3, "both versions score 0");
    lab.run("job remove 1-4 --yes", 0, "");
    let shown = lab.json("pipeline show p");
    let phases = ["sft", "keep-1-v1", "keep"].map(|name| &super::stage(&shown, name)["phase"]);
    assert_eq!(json!(phases), json!(["succeeded", "reused", "failed"]), "{shown:#}");
    lab.run(&promote("--better-on"), 3, "0 of 2 tests");
}

#[test]
#[ignore = "slow"]
fn a_gate_follows_the_direction_of_the_recipe_and_its_evidence_outlasts_the_jobs() {
    let lab = lab_with(GATED);
    for (seed, status, text) in [(1, 0, "model:m@prod"), (2, 3, "(lower is better, 5 rows")] {
        lab.recipe("sft", &lower_is_better(seed));
        lab.run("pipeline p.yaml --wait", status, text);
    }
    lab.run(&promote("--no-worse-on"), 0, "no worse on test.jsonl: rougeL");
    lab.run(&promote("--better-on"), 0, "is version 2 already");
    lab.run("pipeline p.yaml --wait", 0, "equal to model:m@2");
    let again = &lab.json("pipeline show p")["promotions"][0];
    assert_eq!(json!([again["outcome"], again["tests"]]), json!(["unchanged", []]));

    lab.run("job remove 1-4 --yes", 0, "");
    let moved = &lab.json("model show m")["history"][0];
    let change = &moved["tests"][0]["change"];
    assert_eq!(
        json!([moved["to"], change["rows"], change["direction"]]),
        json!([2, 5, "minimize"])
    );
}

#[test]
#[ignore = "slow"]
fn trainings_with_opposite_directions_keep_the_alias() {
    let lab = lab_with(GATED);
    lab.recipe("sft", &with(lower_is_better(1), &json!({"greater_is_better": true})));
    lab.run("pipeline p.yaml --wait", 3, "`prod` is not set");
    lab.run("model alias m@1 prod", 0, "");
    lab.recipe("sft", &lower_is_better(2));
    let obstacle = "lower `rougeL` is better for the new version, and higher for the present one";
    lab.run("pipeline p.yaml --wait", 3, obstacle);
    lab.run(&promote("--no-worse-on"), 3, obstacle);
}

#[test]
#[ignore = "slow"]
fn a_stage_without_a_gate_compares_the_stored_answers_or_else_the_kept_scores() {
    let lab = lab_with(UNGATED);
    lab.recipe("more", &json!({"init_adapter": "job:sft"}));
    let change_of = |seed| {
        lab.recipe("sft", &lower_is_better(seed));
        lab.run("pipeline p.yaml --wait", 0, "model:m@prod");
        let change = &lab.json("pipeline show p")["promotions"][0]["tests"][0]["change"];
        json!([change["score"], change["direction"], change["p_value"].is_number()])
    };
    assert_eq!(change_of(1), json!([null, null, false]));
    assert_eq!(change_of(2), json!(["rougeL", "minimize", true]));
    lab.run("job remove 1-6 --yes", 0, "");
    assert_eq!(change_of(3), json!(["rougeL", "minimize", false]));
}

#[test]
#[ignore = "slow"]
fn http_alone_evaluates_two_versions_without_their_learned_rows_and_promotes() {
    let lab = lab_with(GATED);
    for (seed, learned) in [(1, "lead"), (2, "zinc")] {
        lab.write("train.jsonl", &rows(&[learned, "iron"]));
        lab.recipe("sft", &with(lower_is_better(seed), &json!({"dataset_name": "train.jsonl"})));
        lab.run("submit sft.yaml --wait", 0, "");
        lab.run(&format!("model register {seed} m"), 0, "");
    }
    lab.run("model alias m@1 prod", 0, "");
    lab.run("model transfer m bobb", 1, "`bobb` has no token");
    lab.run("job remove 1-2 --yes", 0, "");

    let api = Api::new(format!("{}/api", lab.0.url()), "unused");
    let test = rows(&["zinc", "jade", "moss", "clay", "flax", "opal"]);
    let evaluate =
        |query: &str| read(api.upload(&format!("/registry/m/evaluations?{query}"), &test));
    for (query, expected, why) in [
        ("versions=2,1&file=test.jsonl", 400, "was trained with scorers"),
        ("versions=2,9&file=test.jsonl&scorers=rougeL", 404, "no version 9"),
        ("versions=prod&file=test.jsonl&scorers=rougeL", 400, "one or two numbers"),
        ("versions=2&file=eval_options.json&scorers=rougeL", 400, "a name of rows"),
        ("versions=2&file=novel.txt&scorers=rougeL", 400, "reads no plain text"),
    ] {
        let (status, reply) = evaluate(query);
        assert!(status == expected && reply.to_string().contains(why), "{query}: {status} {reply}");
    }
    assert_eq!(read(api.send("/answers", &json!({"jobs": [9], "question": "Why?"}))).0, 404);
    let question = blake3::hash(b"{\"question\":\"Why?\"}\n");
    let question = [BlobHash(*question.as_bytes())];
    assert_eq!(lab.0.ask(async |client| client.stat(&question).await), [Some(0)], "is not stored");

    let (status, reply) = evaluate("versions=2,1&file=test.jsonl&scorers=rougeL&max_new_tokens=2");
    assert_eq!((status, &reply["ids"]), (200, &json!([3, 4])), "{reply}");
    for id in [3, 4] {
        let phase = || api.get(&format!("/jobs/{id}")).1["job"]["phase"].clone();
        wait_until("an evaluation to succeed", || phase() == "succeeded");
    }

    let promote_if = |demand: &str| {
        let tests = json!([{"demand": demand, "candidate": 3, "incumbent": 4}]);
        let body = json!({"alias": "prod", "version": 2, "from": 1, "tests": tests});
        let (status, reply) = read(api.send("/registry/m/promotions", &body));
        json!([status, reply["outcome"]])
    };
    assert_eq!(promote_if("better"), json!([200, "rejected"]));
    assert_eq!(promote_if("no_worse"), json!([200, "promoted"]));
    let (_, model) = api.get("/registry/m");
    assert_eq!(model["aliases"], json!({"prod": 2}));
    let keys = [0, 1].map(|at| model["versions"][at]["tests"][0]["rows_key"].as_str());
    assert!(keys[0].is_some() && keys[0] == keys[1], "each has left out other rows: {model}");
    let evidence = model["history"][0]["evidence"][0].as_str().unwrap();
    let start = "no worse on test.jsonl: rougeL 0.0000 to 0.0000 (lower is better, 5 rows";
    assert!(evidence.starts_with(start), "{evidence}");

    lab.recipe("sft", &json!({"seed": 3}));
    lab.run("submit sft.yaml --user ann --wait", 0, "");
    lab.run("model register 5 m", 0, "");
    let [ann, ada] = ["ann", "ada"].map(|user| {
        let created = lab.json(&format!("token create --user {user} --role admin"));
        Api::new(format!("{}/api", lab.0.url()), created["token"].as_str().unwrap())
    });
    for (caller, expected) in [(&api, 403), (&ada, 403), (&ann, 200)] {
        let route = "/registry/m/evaluations?versions=3&file=test.jsonl&max_new_tokens=2";
        let (status, reply) = read(caller.upload(route, &test));
        let is_refused = reply.to_string().contains("another user's prompts");
        assert_eq!((status, is_refused), (expected, expected == 403), "{reply}");
    }
}

#[test]
#[ignore = "slow"]
fn http_and_the_command_line_have_the_same_default_limit() {
    let lab = lab_with(GATED);
    for seed in [1, 2] {
        lab.recipe("sft", &json!({"seed": seed}));
        lab.run("submit sft.yaml --wait", 0, "");
        lab.run(&format!("model register {seed} m"), 0, "");
    }
    let api = Api::new(format!("{}/api", lab.0.url()), "unused");
    // Only the second answer can have more than 64 tokens.
    for (id, file, words) in [(3, "short.jsonl", 1), (5, "long.jsonl", 14)] {
        let row = json!({"question": "What is it?", "answer": "Tin. ".repeat(words)});
        let row = format!("{row}\n");
        lab.write(file, &row);
        let route = format!("/registry/m/evaluations?versions=1&file={file}");
        let (status, reply) = read(api.upload(&route, &row));
        assert_eq!((status, &reply["ids"]), (200, &json!([id])), "{reply}");
        let phase = || api.get(&format!("/jobs/{id}")).1["job"]["phase"].clone();
        wait_until("an evaluation to succeed", || phase() == "succeeded");
        lab.run(&format!("eval model:m@2 --fleet --data {file} --wait"), 0, "");

        let compared = lab.json(&format!("compare model:m --metric exact_match@{file}"));
        let warnings = compared["warnings"].to_string();
        assert!(
            !warnings.contains("differ in") && !warnings.contains("not measured"),
            "{warnings}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn a_result_gets_the_scores_of_the_command_line_on_a_new_and_on_a_stored_file() {
    let lab = lab_with(GATED);
    lab.write("train.jsonl", &rows(&["zinc", "iron"]));
    lab.recipe("sft", &json!({"dataset_name": "train.jsonl", "system_prompt": "Be brief."}));
    lab.run("submit sft.yaml --wait", 0, "");
    lab.run("eval 1 --fleet --data test.jsonl --wait", 0, "");
    let api = Api::new(format!("{}/api", lab.0.url()), "unused");
    let test = rows(&["zinc", "jade", "moss", "clay", "flax"]);
    let evaluate = |job: u64, query: &str, body: &str| {
        read(api.upload(&format!("/jobs/{job}/evaluations?{query}"), body))
    };
    for (job, query, why) in [
        (1, "", "either `file` or `rows_of`"),
        (1, "file=test.jsonl", "is empty"),
        (1, "rows_of=1", "job 1 is no evaluation"),
        (2, "rows_of=2", "job 2 is no training"),
    ] {
        let (status, reply) = evaluate(job, query, "");
        assert!(status == 400 && reply.to_string().contains(why), "{query}: {status} {reply}");
    }
    let scores = |id: u64| {
        let job = || api.get(&format!("/jobs/{id}")).1["job"].clone();
        wait_until("an evaluation to succeed", || job()["phase"] == "succeeded");
        let summary = job()["summary"].clone();
        (summary["rows"].as_u64().unwrap(), summary["results"].clone())
    };
    for (id, query, body) in [(3, "file=test.jsonl", test.as_str()), (4, "rows_of=2", "")] {
        let (status, reply) = evaluate(1, query, body);
        assert_eq!((status, &reply["ids"]), (200, &json!([id])), "{reply}");
        assert_eq!(scores(id), scores(2), "{query}");
    }
    assert_eq!(scores(2).0, 4, "the trained row is left out");

    let tests = api.get("/jobs/1").1["tests"].clone();
    assert!(tests[0]["job"] == 4 && tests[1].is_null(), "the newest test counts: {tests}");

    lab.run("eval 1 --fleet --data test.jsonl --limit 3 --wait", 0, "");
    assert!(evaluate(1, "rows_of=5", "").1.to_string().contains("a part of its file"));
    let marked = |split: &str| test.replace('{', &format!("{{\"split\":\"{split}\","));
    let (status, reply) = evaluate(1, "file=all.jsonl", &(marked("train") + &marked("test")));
    assert!(status == 400 && reply.to_string().contains("the column `split` marks"), "{reply}");

    assert_eq!(evaluate(1, "file=learned.jsonl", &rows(&["zinc"])).1["ids"], json!([6]));
    scores(6);
    let tests = api.get("/jobs/1").1["tests"].clone();
    let marks = Vec::from_iter(tests.as_array().unwrap().iter().map(|it| it["mark"].as_str()));
    assert_eq!(marks.last(), Some(&Some("measured on trained rows")), "{tests}");
    assert_ne!(marks.first(), marks.last(), "{tests}");

    let mut archive = tar::Archive::new(api.fetch("/models/jobs/1/archive/main"));
    archive.unpack(lab.0.folder()).unwrap();
    lab.run("adapters pull 1 --out pulled", 0, "");
    let [unpacked, pulled] = ["jobs-1", "pulled"].map(|it| lab.0.folder().join(it));
    let weights = |folder: &Path| fs::read(folder.join("adapter_model.safetensors")).unwrap();
    assert!(weights(&unpacked) == weights(&pulled) && unpacked.join("README.md").exists());
    assert_eq!(lab.json("eval jobs-1 --data test.jsonl")[0]["rows"], 4, "without the trained row");
    lab.run("model register 1 m", 0, "");
    let mut archive = tar::Archive::new(api.fetch("/models/models/m/archive/main"));
    archive.unpack(lab.0.folder()).unwrap();
    lab.run("eval models-m --data test.jsonl", 0, "hides its training rows");

    lab.run("compare 1", 0, "job 1 on `learned.jsonl`: measured on trained rows");
    lab.run("answers 6", 0, "): measured on trained rows");
    for format in ["markdown", "latex"] {
        lab.run(&format!("compare 1 --{format} table.{format}"), 0, "");
        let written = fs::read_to_string(lab.0.folder().join(format!("table.{format}"))).unwrap();
        let sent = api.fetch(&format!("/compare/study?jobs=1&format={format}")).text().unwrap();
        assert!(sent == written && sent.contains("base, 0-shot"), "{sent}\n{written}");
    }
}

#[test]
#[ignore = "slow"]
fn a_stage_of_a_cancelled_pipeline_keeps_its_success_without_its_job() {
    let lab = lab_with("name: p\nstages: {short: {recipe: short.yaml}, long: {recipe: long.yaml}}");
    lab.recipe("short", &json!({}));
    lab.recipe("long", &json!({"max_steps": 1_000_000, "init_adapter": "job:short"}));
    lab.run("pipeline p.yaml", 0, "");
    let phase = |name| super::stage(&lab.json("pipeline show p"), name)["phase"].clone();
    wait_until("the short stage", || phase("short") == "succeeded");
    lab.run("pipeline cancel p", 0, "");
    let job = super::stage(&lab.json("pipeline show p"), "short")["job"].clone();
    lab.run(&format!("job remove {job} --yes"), 0, "");
    assert_eq!([phase("short"), phase("long")], ["succeeded", "failed"]);
}
