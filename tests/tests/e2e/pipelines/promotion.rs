//! The gate of an alias, in a pipeline and on the command line.

use serde_json::json;

use crate::sweeps::commands::Lab;

const GATED: &str = "name: p
stages:
  sft: {recipe: sft.yaml}
  keep: {register: m, of: sft, alias: prod, better_on: test.jsonl, max_new_tokens: 2}
";

fn rows(subjects: &[&str]) -> String {
    let row =
        |it: &str| json!({"instruction": format!("What is {it}?"), "output": "A long story."});
    String::from_iter(subjects.iter().map(|it| format!("{}\n", row(it))))
}

#[test]
#[ignore = "slow"]
fn a_version_that_is_no_better_is_registered_and_gets_the_alias_only_if_that_suffices() {
    let lab = Lab::new();
    lab.write("test.jsonl", &rows(&["zinc", "jade", "moss"]));
    lab.write("p.yaml", GATED);
    lab.recipe("sft", &json!({"seed": 1}));
    lab.run("pipeline p.yaml --wait", 0, "registered as model:m@1, model:m@prod");

    lab.recipe("sft", &json!({"seed": 2}));
    lab.run("pipeline p.yaml --wait", 3, "not better on test.jsonl: exact_match");
    let shown = lab.json("pipeline show p");
    assert_eq!(shown["registered"], "model:m@2", "{shown:#}");
    assert_eq!(shown["promotions"][0]["outcome"], "rejected");
    assert_eq!(super::stage(&shown, "keep-1-v1")["phase"], "reused", "{shown:#}");

    let promote =
        |flag: &str| format!("model promote m@2 prod {flag} test.jsonl --max-new-tokens 2");
    lab.run(&promote("--better-on"), 3, "`prod` stays at version 1");
    lab.run(&promote("--no-worse-on"), 0, "2 of 2 tests are stored");
    lab.run(&promote("--better-on"), 0, "is version 2 already");

    lab.run("job remove 1-4 --yes", 0, "");
    let moved = &lab.json("model show m")["history"][0];
    assert_eq!((&moved["to"], &moved["tests"][0]["change"]["rows"]), (&json!(2), &json!(3)));
    lab.run("model promote m@1 prod --better-on test.jsonl --max-new-tokens 2", 3, "0 of 2 tests");
}
