//! Pipelines whose last stage registers a result.

use serde_json::json;

use super::stage;
use crate::sweeps::commands::Lab;

const PIPELINE: &str = "name: p
stages:
  keep: {register: support, of: sft, alias: prod, note: nightly}
  sft: {recipe: sft.yaml}
  test: {eval: rows.jsonl, of: sft, max_new_tokens: 2}
";

#[test]
#[ignore = "slow"]
fn a_pipeline_registers_its_result_once_and_the_next_one_trains_it_further() {
    let lab = Lab::new();
    lab.write("rows.jsonl", r#"{"instruction": "What colour is snow?", "output": "White."}"#);
    lab.recipe("sft", &json!({}));
    for (wrong, why) in [
        (("of: sft, alias", "of: test, alias"), "`test` has no weights to register"),
        (("sft.yaml}", "sft.yaml, needs: keep}"), "after all other stages"),
    ] {
        lab.write("p.yaml", &PIPELINE.replace(wrong.0, wrong.1));
        lab.run("pipeline p.yaml --dry-run", 1, why);
    }
    lab.write("p.yaml", PIPELINE);
    lab.run("pipeline p.yaml --dry-run", 0, "every user of the fleet");
    lab.run("pipeline p.yaml --wait", 0, "registered as model:support@1, model:support@prod");
    let shown = lab.json("pipeline show p");
    assert_eq!(
        (&shown["registered"], &shown["stages"][2]["name"]),
        (&json!("model:support@1"), &json!("keep"))
    );
    let version = &lab.json("model show support")["versions"][0];
    assert_eq!(
        (&version["note"], &version["job"]),
        (&json!("nightly"), &stage(&shown, "sft")["job"])
    );
    assert_eq!(version["tests"][0]["job"], stage(&shown, "test")["job"]);

    // The alias is fixed at the submission, although this pipeline moves it.
    let further =
        json!({"init_adapter": "model:support@prod", "model_name_or_path": null, "r": null});
    lab.recipe("more", &further);
    let merged = PIPELINE.replace("sft.yaml}", "more.yaml}\n  whole: {merge: sft}");
    lab.write(
        "q.yaml",
        &merged.replace("name: p", "name: q").replace("of: sft, alias", "of: whole, alias"),
    );
    let second = lab.json("pipeline q.yaml --wait");
    assert_eq!(second["registered"], "model:support@2", "{second:#}");
    let job = lab.0.show(stage(&second, "sft")["job"].as_u64().unwrap());
    assert_eq!(job["recipe"]["init_adapter"], "model:support@1", "{job:#}");

    // A repeated pipeline adds nothing, also if it has to train again, and takes the alias back.
    lab.run("pipeline p.yaml --wait", 0, "equal to model:support@1");
    lab.run("job remove 1-2", 0, "");
    lab.run("pipeline p.yaml --wait", 0, "equal to model:support@1");
    let model = lab.json("model show support");
    assert_eq!(
        (model["versions"].as_array().unwrap().len(), &model["aliases"]["prod"]),
        (2, &json!(1))
    );
}
