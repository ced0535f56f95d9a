//! `compare` with registered versions.

use serde_json::{Value, json};

use crate::sweeps::commands::Lab;

fn references(comparison: &Value) -> Vec<&str> {
    let models = comparison["models"].as_array().unwrap();
    models.iter().map(|it| it["reference"].as_str().unwrap()).collect()
}

#[test]
#[ignore = "slow"]
fn versions_are_compared_beside_jobs_and_after_their_removal() {
    let lab = Lab::new();
    lab.write("rows.jsonl", r#"{"instruction": "What colour is snow?", "output": "White."}"#);
    for (name, rate) in [("slow", 1e-9), ("fast", 1e-2), ("model:old", 1e-3)] {
        let keys = json!({"name": name, "learning_rate": rate, "eval_dataset": "rows.jsonl"});
        lab.recipe("run", &keys);
        lab.run("submit run.yaml --wait", 0, "");
    }
    lab.run("model register 1 m", 0, "");
    lab.run("model register 2 m --alias prod", 0, "");
    lab.run("compare model:m", 0, "`eval_loss` is not comparable");
    lab.run("compare model:m --output quiet", 1, "gives no ranking");
    for (model, tokens) in [("job:1", 2), ("job:2", 2), ("job:3", 3)] {
        let eval =
            format!("eval {model} --fleet --data rows.jsonl --max-new-tokens {tokens} --wait");
        lab.run(&eval, 0, "");
    }

    let of_jobs = lab.json("compare 1 2 3 --metric loss@rows.jsonl");
    let mixed = lab.json("compare model:m@1 model:m@prod 3 --metric loss@rows.jsonl");
    let rows = of_jobs["jobs"].as_array().unwrap().iter().zip(mixed["models"].as_array().unwrap());
    for (job, model) in rows {
        let expected =
            ["model:m@1", "model:m@2", "job:3"][job["id"].as_u64().unwrap() as usize - 1];
        assert_eq!(model["reference"], expected);
        for metric in ["loss@rows.jsonl", "eval_loss"] {
            assert_eq!(model["scores"][metric], job["metrics"][metric]["value"], "{mixed:#}");
        }
    }
    lab.run("compare model:m 3", 0, "`max_new_tokens` (2 in model:m@1, model:m@2; 3 in job:3)");
    lab.run("model register 2 both", 0, "");
    lab.run("model register 3 both", 0, "");
    lab.run("model show both", 0, "`max_new_tokens` (2 in model:both@1; 3 in model:both@2)");
    assert_eq!(lab.json("compare model:old")["jobs"][0]["id"], 3, "a job keeps its name");

    let before = lab.json("compare model:m --sort name");
    assert_eq!(references(&before), ["model:m@1", "model:m@2"]);
    assert_eq!(
        before["warnings"][0],
        "model:m@1, model:m@2 on `rows.jsonl`: the token limit spoils 1 of 1 rows; measured on trained rows"
    );
    lab.run("compare model:m --metric exact_match@rows.jsonl", 0, "is within the noise");

    lab.write("other.jsonl", r#"{"instruction": "What colour is coal?", "output": "Black."}"#);
    lab.run("eval model:m@2 --fleet --data other.jsonl --max-new-tokens 2 --wait", 0, "");
    lab.run("answers model:m@2", 0, "model:m@2 (evaluation 7 on other.jsonl)");
    lab.run("answers model:m@2 --against model:m@1", 0, "model:m@2 (evaluation 5 on rows.jsonl)");
    for job in ["4", "job:4"] {
        lab.run(
            &format!("answers model:m@2 --against {job}"),
            0,
            "model:m@2 (evaluation 5 on rows.jsonl)",
        );
    }
    lab.run("answers 7 --against model:m@1", 1, "on the rows of the other model");

    let before = lab.json("compare model:m --sort name");
    lab.run("job remove 1-7 --yes", 0, "");
    assert_eq!(lab.json("compare model:m@2 model:m@1 --sort name")["models"], before["models"]);
    lab.run("compare model:m --metric exact_match@rows.jsonl", 0, "not tested for significance");
    lab.run("compare model:m --csv", 0, "reference,aliases,from,");
    lab.run(
        "compare model:m --markdown",
        0,
        "| model:m@2 (other.jsonl: the token limit spoils 1 of 1",
    );
    lab.run("compare model:m@3", 1, "has no version 3");
}
