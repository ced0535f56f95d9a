//! A pipeline registers with the rights of its user, and a colleague compares its versions.

use std::fs;

use serde_json::json;

use super::Home;

const PIPELINE: &str = "stages:
  sft: {recipe: r.json}
  test: {eval: rows.jsonl, of: sft, max_new_tokens: 2}
  keep: {register: tone, of: sft, alias: prod}
";

#[test]
#[ignore = "slow"]
fn a_pipeline_registers_only_under_a_name_of_its_user() {
    let home = Home::new();
    let [ann, bob] = ["--user ann", "--user bob"].map(|it| home.token(it));
    let says = |token: &str, line: &str, succeeds: bool, expected: &str| {
        let output = home.run_as(token, line);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success() == succeeds && text.contains(expected), "{line}: {text}");
    };
    home.recipe("r", json!({}));
    let row = r#"{"instruction": "What colour is snow?", "output": "White."}"#;
    fs::write(home.path("rows.jsonl"), row).unwrap();
    fs::write(home.path("p.yaml"), PIPELINE).unwrap();
    // Both find the name free, since no agent runs their stages yet.
    says(&ann, "pipeline p.yaml --name first", true, "keep");
    says(&bob, "pipeline p.yaml --name second", true, "keep");
    let _agent = home.agent(&format!("--token {}", home.token("--agent")));
    for name in ["first", "second"] {
        home.run(&format!("pipeline wait {name}"));
    }
    let owner = home.json("model show tone")["owner"].as_str().unwrap().to_owned();
    let (other, lost) = if owner == "ann" { (&bob, "second") } else { (&ann, "first") };
    let refusal = format!("model `tone` belongs to `{owner}`");
    says(other, &format!("pipeline wait {lost}"), false, &refusal);
    says(other, "pipeline p.yaml --dry-run", false, &format!("stage `keep`: {refusal}"));
    says(other, "pipeline p.yaml", false, &refusal);
    assert_eq!(home.json("model show tone")["versions"].as_array().unwrap().len(), 1);
    says(other, "compare model:tone@prod --json", true, "loss@rows.jsonl");
}
