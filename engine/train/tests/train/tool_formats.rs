//! Tools in the format that a training saves.

use std::fs;
use std::path::Path;

use fleetune_data::ModelFormat;
use fleetune_train::result_cache::KnownHashes;
use fleetune_train::run::train_with;
use serde_json::{Value, json};

use super::lookup_tool::{LOOKUP, toolbox};
use super::{Scenario, Watch, fixture};

#[test]
fn a_result_saves_the_tools_of_its_recipe_and_knows_those_of_its_rows() {
    let lookup = toolbox(LOOKUP, false, None);
    let schemas = json!(lookup.description().schemas);
    let messages =
        json!([{"role": "user", "content": "Hello."}, {"role": "assistant", "content": "Hello."}]);
    let saved = |row: Value, has_tools: bool| {
        let mut keys = json!({"dataset_format": null, "max_steps": 1, "r": 2});
        if has_tools {
            keys["tools"] = json!(["lookup.py:lookup"]);
        }
        let mut run = Scenario::new(&fixture("tools/model"), Path::new(""), keys);
        let rows = run.out.path().join("rows.jsonl");
        fs::write(&rows, row.to_string()).unwrap();
        run.order.data = rows.into();
        let tools = has_tools.then_some(&lookup);
        train_with(&run.order, &KnownHashes::default(), tools, &mut Watch::default()).unwrap();
        let format = ModelFormat::resolve(&run.order.model, Some(&run.order.out), None).unwrap();
        format.prompting_json()["tools"].clone()
    };
    assert_eq!(saved(json!({"messages": messages}), true), schemas);
    assert_eq!(saved(json!({"messages": messages, "tools": schemas}), false), json!([]));
    assert_eq!(saved(json!({"messages": messages}), false), Value::Null);
}

#[test]
fn a_training_from_preferences_keeps_the_earlier_schemas_unless_it_names_no_tools() {
    let lookup = toolbox(LOOKUP, false, None);
    let schemas = json!(lookup.description().schemas);
    let turn = |role: &str, text: &str| json!([{"role": role, "content": text}]);
    let (prompt, reply) = (turn("user", "Hello."), turn("assistant", "Hello."));
    let chat = json!({"messages": [prompt[0], reply[0]]});
    let pair = json!({"prompt": prompt, "chosen": reply, "rejected": turn("assistant", "11")});
    let train = |mut keys: Value, row: &Value, earlier: Option<&Scenario>| {
        (keys["dataset_format"], keys["max_steps"], keys["r"]) = (Value::Null, json!(1), json!(2));
        keys["init_adapter"] = json!(earlier.map(|_| "first"));
        let mut run = Scenario::new(&fixture("tools/model"), Path::new(""), keys);
        let rows = run.out.path().join("rows.jsonl");
        fs::write(&rows, row.to_string()).unwrap();
        run.order.data = rows.into();
        run.order.init_adapter = earlier.map(|it| it.order.out.clone());
        let tools = earlier.is_none().then_some(&lookup);
        train_with(&run.order, &KnownHashes::default(), tools, &mut Watch::default()).unwrap();
        run
    };
    let first = train(json!({"tools": ["lookup.py:lookup"]}), &chat, None);
    for (keys, row, expected) in [
        (json!({"task": "dpo"}), &pair, schemas),
        (json!({"task": "dpo", "tools": []}), &pair, json!([])),
        (json!({"task": "sft"}), &chat, json!([])),
    ] {
        let run = train(keys.clone(), row, Some(&first));
        let format = ModelFormat::resolve(&run.order.model, Some(&run.order.out), None).unwrap();
        assert_eq!(format.prompting_json()["tools"], expected, "{keys}");
    }
}
