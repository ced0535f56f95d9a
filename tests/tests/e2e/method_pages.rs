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
fn every_recipe_of_a_page_runs() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let sandbox = Sandbox::new(PROGRAM);
    let folder = sandbox.folder().to_string_lossy();
    assert!(sandbox.cli(&["example", "--name", "methods", &folder]).status.success());
    let mut failed = Vec::new();
    let mut ran = 0;
    for entry in fs::read_dir(root.join("docs/reference/methods")).expect("pages") {
        let path = entry.expect("a page").path();
        let page = fs::read_to_string(&path).expect("text");
        let stem = path.file_stem().expect("a name").to_string_lossy();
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

#[test]
fn the_key_tables_name_every_key() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let page = fs::read_to_string(root.join("docs/reference/recipe.md")).expect("text");
    let sandbox = Sandbox::new(PROGRAM);
    let schema = sandbox.cli(&["schema"]).stdout;
    let schema: serde_json::Value = serde_json::from_slice(&schema).expect("a schema");
    let keys = schema["properties"].as_object().expect("properties").keys();
    let missing: Vec<_> = keys.filter(|key| !page.contains(&format!("| `{key}` |"))).collect();
    assert!(missing.is_empty(), "run scripts/document-recipe: {missing:?}");
}
