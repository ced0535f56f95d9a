//! Tools in a saved format, and the prompts that its template gives by itself.

use std::fs;
use std::path::Path;

use fleetune_data::{ChatTemplate, Conversation, ModelFormat, PROMPTING_FILE};
use fleetune_test_support::FamilyTemplate;
use serde_json::{Map, Value, json};
use tempfile::{TempDir, tempdir};

use crate::prompts::{assistant, user};

const SCHEMA: &str = include_str!("../../../../tests/fixtures/tools/schema.json");
const TEMPLATES: &str = include_str!("../fixtures/chat/chat.json");

fn schema() -> Value {
    serde_json::from_str(SCHEMA).unwrap()
}

/// Returns a base whose template is `name` of the fixtures.
fn base(name: &str) -> TempDir {
    let folder = tempdir().unwrap();
    let templates: Value = serde_json::from_str(TEMPLATES).unwrap();
    let family = match (name, templates["templates"][name].as_str()) {
        (_, Some(source)) => {
            FamilyTemplate { source: source.into(), ..FamilyTemplate::named("qwen3") }
        }
        ("lfm2", None) => FamilyTemplate::like_lfm2(),
        _ => FamilyTemplate::named(name),
    };
    family.write_tokenizer(folder.path());
    folder
}

fn read(base: &Path, adapter: Option<&Path>) -> ModelFormat {
    ModelFormat::resolve(base, adapter, None).unwrap()
}

fn saved(format: &ModelFormat) -> TempDir {
    let folder = tempdir().unwrap();
    format.files(false).unwrap().write(folder.path()).unwrap();
    folder
}

/// Returns the format of a program that knows only the saved template.
fn by_template(base: &Path, trained: &ModelFormat) -> ModelFormat {
    let adapter = saved(trained);
    fs::remove_file(adapter.path().join(PROMPTING_FILE)).unwrap();
    read(base, Some(adapter.path()))
}

/// Returns the prompts of a conversation with two calls, without and with a system message.
fn prompts(format: &ModelFormat, tools: &[Value]) -> Vec<String> {
    let call = |arguments: Value| json!({"function": {"name": "lookup", "arguments": arguments}});
    let calls = [call(json!({"key": "é <a>"})), call(json!({"a": [1, 2.5], "b": true}))];
    let messages = [
        json!({"role": "system", "content": "Be brief."}),
        user("Go."),
        json!({"role": "assistant", "content": "I look.", "tool_calls": calls}),
        json!({"role": "tool", "content": "3"}),
        json!({"role": "tool", "content": "4"}),
        assistant("7"),
        user("Again."),
    ];
    let template = ChatTemplate::of(format.tokenizer()).unwrap().unwrap();
    let prompt = |part: &[Value]| {
        template.prompt_text(&Conversation::read(part, tools, Map::new()).unwrap()).unwrap()
    };
    Vec::from([1..2, 1..5, 1..7, 0..2, 0..7].map(|range| prompt(&messages[range])))
}

#[test]
fn a_saved_template_writes_tools_calls_and_results_as_training_did() {
    let mut without_return = schema();
    without_return["function"].as_object_mut().unwrap().shift_remove("return");
    let other =
        [json!({"type": "function", "function": {"name": "lookup", "description": "New."}})];
    for name in ["smollm2", "gemma3", "phi3", "qwen3", "smollm3", "lfm2"] {
        let base = base(name);
        let trained = read(base.path(), None).with_tools(&[schema()]);
        let (expected, portable) =
            (prompts(&trained, &[schema()]), by_template(base.path(), &trained));
        assert!(expected.iter().all(|it| it.contains("Returns the value of a key.")), "{name}");
        for tools in [vec![], vec![schema()], vec![without_return.clone()]] {
            assert_eq!(prompts(&portable, &tools), expected, "{name}");
        }
        assert_eq!(prompts(&portable, &other), prompts(&trained, &other), "{name}");
    }
}

#[test]
fn the_tools_of_rows_reach_the_template_and_are_no_default() {
    let base = base("smollm2");
    let trained = read(base.path(), None).with_tools_of_rows();
    let portable = by_template(base.path(), &trained);
    assert!(portable.tokenizer().chat_template().unwrap().0.contains("<tool_call>"));
    for tools in [vec![], vec![schema()]] {
        assert_eq!(prompts(&portable, &tools), prompts(&trained, &tools));
    }
}

#[test]
fn a_result_keeps_its_schemas_and_is_read_with_the_template_of_its_training() {
    let base = base("smollm2");
    let plain = read(base.path(), None);
    let adapter = saved(&plain.clone().with_tools(&[schema()]));
    let result = read(base.path(), Some(adapter.path()));
    assert_eq!(result.tool_schemas(), [schema()]);
    assert_eq!(result.difference(&plain), Some("set of tools"));

    let toolless = saved(&result.clone().without_tools());
    let toolless = read(base.path(), Some(toolless.path()));
    assert!(toolless.knows_tools() && toolless.tool_schemas().is_empty());
    assert!(!plain.clone().without_tools().knows_tools());

    let later = saved(&result.with_tools_of_rows());
    assert_eq!(read(base.path(), Some(later.path())).tool_schemas(), [schema()]);
    let template = |folder: &Path| fs::read(folder.join("chat_template.jinja")).unwrap();
    assert_eq!(template(later.path()), template(adapter.path()));
    assert_eq!(template(saved(&plain).path()), template(base.path()));
}
