//! Preference pairs in the format of OpenAI give the rows of their twins under TRL's names.

use fleetune_data::{RowReader, format_with_preferences};
use fleetune_spec::recipe::{DataFormat, Prompting};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::bench::{Bench, rows};
use crate::forms::seeded;

fn turn(role: &str, text: &str) -> Value {
    json!([{"role": role, "content": text}])
}

fn pair() -> Value {
    json!({
        "input": {"messages": turn("user", "Hi"), "tools": [], "parallel_tool_calls": true},
        "preferred_output": turn("assistant", "Hello."),
        "non_preferred_output": turn("assistant", "No."),
    })
}

proptest! {
    #![proptest_config(seeded(8))]

    #[test]
    fn a_pair_is_its_twin(
        texts in prop::array::uniform3("[a-z][ -~é\n]{0,12}"),
        has_tools: bool,
        is_stored_as_text: bool,
    ) {
        let bench = Bench::with_template(
            "{{ tools | tojson if tools }}{% for m in messages %}<|im_start|>{{ m.role }}\n\
             {{ m.content }}<|im_end|>{% endfor %}{{ '<|im_start|>assistant\n' if add_generation_prompt }}",
        );
        let asked = turn("user", &texts[0]);
        let [good, bad] = [1, 2].map(|at| turn("assistant", &format!("{at}{}", texts[at])));
        let tools = if has_tools { json!([{"name": "look"}]) } else { Value::Null };
        let twin = json!({"prompt": asked, "tools": tools, "chosen": good, "rejected": bad});
        let cell = |value: Value| if is_stored_as_text { value.to_string().into() } else { value };
        let row = json!({
            "input": cell(json!({"messages": asked, "tools": tools})),
            "preferred_output": cell(good), "Non-preferred output": cell(bad),
        });
        let read = |row: &Value| rows(&bench.load(row.to_string(), "task: dpo").unwrap());
        prop_assert_eq!(read(&row), read(&twin));
    }
}

#[test]
fn a_pair_is_recognised_and_asked_and_its_other_members_are_reported() {
    let row = pair();
    let columns = row.as_object().unwrap();
    assert_eq!(format_with_preferences(columns), Some(DataFormat::Preference));
    let asked = RowReader::new(&Prompting::default(), true).unwrap().read(columns).unwrap();
    assert_eq!(asked.prompt, turn("user", "Hi"));
    assert_eq!(asked.answer.unwrap()["content"], "Hello.");
    assert_eq!(asked.unread, ["parallel_tool_calls"]);
}

#[test]
fn an_incomplete_pair_is_refused_by_its_own_names() {
    let bench = Bench::new();
    let refusal = |edit: &dyn Fn(&mut Value), keys: &str| {
        let mut row = pair();
        edit(&mut row);
        bench.refusal(row.to_string(), keys)
    };
    let error = refusal(&|row| row["input"] = json!({"text": "Hi"}), "task: dpo");
    assert!(error.contains("line 1: `input` has no list `messages`"), "{error}");
    let remove = |row: &mut Value| _ = row.as_object_mut().unwrap().remove("preferred_output");
    let error = refusal(&remove, "task: dpo");
    assert!(error.contains("column `preferred_output` is missing"), "{error}");
    let error = refusal(&|_| {}, "");
    assert!(
        error.contains("`task: sft` cannot") && error.contains("`preferred_output`"),
        "{error}"
    );
}

#[test]
fn an_input_of_plain_text_is_the_question_unless_it_is_a_damaged_object() {
    let bench = Bench::new();
    let with_input = |text: &str| {
        let mut row = pair();
        row["input"] = text.into();
        row.to_string()
    };
    let shown = |row: &str| bench.preview(row, "task: dpo");
    assert_eq!(shown(&with_input("Hi")), shown(&pair().to_string()));
    let error = bench.refusal(with_input("{\"messages\": ["), "task: dpo");
    assert!(error.contains("`input` has no list `messages`"), "{error}");
}

#[test]
fn keys_that_name_the_columns_keep_their_rows() {
    let bench = Bench::new();
    let keys = "prompt_template: 'Q: {{ input.messages[0].content }}'\n\
                completion_template: '{{ non_preferred_output[0].content }}'";
    let shown = bench.preview(&pair().to_string(), keys);
    assert!(shown[0].contains("Q: Hi") && shown[0].contains("[No."), "{shown:?}");
}
