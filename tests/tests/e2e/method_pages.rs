//! Recipes in the documentation of methods: each runs for two steps, with a tiny model instead of
//! the named one.

use std::fs;
use std::path::Path;

use fleetune_tests::{Sandbox, fixture};

use crate::PROGRAM;

/// Returns the recipes of a page: the YAML blocks that name a model.
fn recipes(page: &str) -> impl Iterator<Item = &str> {
    let blocks = page.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next());
    blocks.filter(|block| block.contains("model_name_or_path"))
}

/// Returns the recipe with a tiny model and two steps.
fn shortened(recipe: &str) -> String {
    let lines = recipe.lines().map(|line| match line.starts_with("model_name_or_path:") {
        true => format!("model_name_or_path: {}", fixture("models/tiny-llama").display()),
        false => line.to_owned(),
    });
    let kept = lines.filter(|line| !line.starts_with("num_train_epochs"));
    kept.chain(["max_steps: 2".into(), "over_length: truncate".into()])
        .collect::<Vec<_>>()
        .join("\n")
}

#[test]
#[ignore = "slow"]
fn every_recipe_of_a_page_runs() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let sandbox = Sandbox::new(PROGRAM);
    let folder = sandbox.folder().to_string_lossy();
    assert!(sandbox.cli(&["example", "--name", "methods", &folder]).status.success());
    let mut failed = Vec::new();
    let mut ran = 0;
    for stem in ["sft-and-adapters", "preferences", "rl-methods"] {
        let path = root.join(format!("docs/reference/{stem}.md"));
        let page = fs::read_to_string(path).expect("a page");
        for (index, recipe) in recipes(&page).enumerate() {
            let name = format!("{stem}-{index}");
            let file = sandbox.folder().join(format!("{name}.yaml"));
            fs::write(&file, shortened(recipe)).expect("a recipe");
            let out = sandbox.folder().join(&name);
            let output =
                sandbox.cli(&["train", &file.to_string_lossy(), "--out", &out.to_string_lossy()]);
            ran += 1;
            if !output.status.success() || !out.join("report.json").is_file() {
                failed.push(format!("{name}: {}", String::from_utf8_lossy(&output.stderr)));
            }
        }
    }
    assert!(ran >= 15, "the pages have {ran} recipes");
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
