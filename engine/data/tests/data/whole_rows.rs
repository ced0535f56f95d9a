//! Columns and message fields of rows: each is used in the prompt or reported.

use fleetune_data::Dataset;
use serde_json::{Value, json};

use crate::bench::Bench;

const CHATML: &str = "{% for m in messages %}{{ '<|im_start|>' + m.role + '\n' + m.content + '<|im_end|>\n' }}{% endfor %}\
    {% if add_generation_prompt %}{{ '<|im_start|>assistant\n' }}{% endif %}";

fn turn(role: &str, content: &str) -> Value {
    json!({"role": role, "content": content})
}

fn noted(bench: &Bench, row: &Value) -> String {
    let dataset: Dataset = bench.load(row.to_string(), "").unwrap();
    dataset.notes.join("\n")
}

#[test]
fn extra_columns_behave_as_in_other_tools() {
    let bench = Bench::with_template(CHATML);
    let chat = [turn("user", "Hi"), turn("assistant", "Yes")];
    let expected = "<|im_start|>system\nTerse.<|im_end|>\n<|im_start|>user\nHi<|im_end|>\n<|im_start|>assistant\n\
                    [Yes<|im_end|>\n]";
    for row in [
        json!({"messages": chat, "system": "Terse."}),
        json!({"messages": chat, "system_prompt": "Terse."}),
        json!({"conversations": [{"from": "human", "value": "Hi"}, {"from": "gpt", "value": "Yes"}], "system": "Terse."}),
        json!({"prompt": [chat[0]], "completion": [chat[1]], "system": "Terse."}),
        json!({"messages": [turn("system", "Terse."), chat[0], chat[1]], "system": "Terse."}),
    ] {
        assert_eq!(bench.preview(&row.to_string(), ""), [expected], "{row}");
        assert_eq!(noted(&bench, &row), "", "{row}");
    }
    // The assistant turns in `history` are supervised, as in LLaMA-Factory.
    let earlier = json!({"instruction": "Sure?", "output": "Yes", "history": [["1+1?", "2"]]});
    assert_eq!(
        bench.preview(&earlier.to_string(), ""),
        [
            "<|im_start|>user\n1+1?<|im_end|>\n<|im_start|>assistant\n[2<|im_end|>\n]<|im_start|>user\nSure?<|im_end|>\n\
             <|im_start|>assistant\n[Yes<|im_end|>\n]"
        ]
    );
    let pair = json!({"system": "Terse.", "question": "Hi", "chosen": "Yes", "rejected": "No"});
    assert_eq!(bench.preview(&pair.to_string(), "task: dpo")[0], expected);
    let wrong = json!({"instruction": "a", "output": "b", "history": ["c"]});
    let refused = bench.refusal(wrong.to_string(), "");
    assert!(
        refused.contains("`history[0]` is `\"c\"`, expected a list of a question"),
        "{refused}"
    );
}

#[test]
fn arguments_of_the_template_reach_it() {
    let bench = Bench::with_template(
        &("{% if mood %}{{ '<|im_start|>system\n' + mood + '<|im_end|>\n' }}{% endif %}"
            .to_owned()
            + CHATML),
    );
    let mut row = json!({
        "messages": [turn("user", "Hi"), turn("assistant", "Yes")],
        "chat_template_kwargs": {"mood": "Merry", "volume": 3},
    });
    let preview = bench.preview(&row.to_string(), "");
    assert!(preview[0].starts_with("<|im_start|>system\nMerry<|im_end|>"), "{preview:?}");
    assert!(noted(&bench, &row).contains("`chat_template_kwargs.volume`"));
    row["chat_template_kwargs"] = json!({"messages": []});
    let refused = bench.refusal(row.to_string(), "");
    assert!(refused.contains("sets `messages`, which the trainer sets"), "{refused}");
}

#[test]
fn unused_content_is_reported_once() {
    let bench = Bench::with_template(CHATML);
    let row = json!({
        "messages": [{"role": "user", "content": "Hi", "mood": "merry", "name": null}, turn("assistant", "Yes")],
        "id": 7, "source": "web", "empty": "", "none": null,
    });
    let dataset = bench.load(format!("{row}\n{row}"), "").unwrap();
    let [note] = dataset.notes.as_slice() else { panic!("{:?}", dataset.notes) };
    assert!(
        note.starts_with("not in any prompt: `messages[].mood`, column `source` (first"),
        "{note}"
    );
    let other = json!({"messages": [turn("system", "A"), turn("user", "Hi"), turn("assistant", "Yes")], "system": "B"});
    assert!(noted(&bench, &other).contains("column `system`"));
}

#[test]
fn a_text_of_any_role_that_a_template_drops_is_refused() {
    for (dropped, number) in [("system", 1), ("user", 2), ("tool", 4)] {
        let bench =
            Bench::with_template(&CHATML.replace(
                "for m in messages",
                &format!("for m in messages if m.role != '{dropped}'"),
            ));
        let row = json!({"messages": [
            turn("system", "Be brief"),
            turn("user", "Warm?"),
            turn("assistant", "weather()"),
            turn("tool", "18C"),
            turn("assistant", "It has 18C."),
        ]});
        for keys in ["", "assistant_only_loss: false"] {
            let refused = bench.load(row.to_string(), keys).unwrap_err().to_string();
            let expected = format!("drops what the {dropped} says in message {number}");
            assert!(refused.contains(&expected), "{refused}");
        }
    }
}

#[test]
fn parts_of_a_content_are_its_text() {
    let row = json!({"messages": [
        {"role": "user", "content": [{"type": "text", "text": "How many "}, {"type": "text", "text": "legs?"}]},
        {"role": "assistant", "content": [{"type": "text", "text": "Eight."}]},
    ]});
    let parts = CHATML.replace("m.content +", "m.content[0].text +");
    for template in [CHATML, parts.as_str()] {
        assert_eq!(
            Bench::with_template(template).preview(&row.to_string(), ""),
            [
                "<|im_start|>user\nHow many legs?<|im_end|>\n<|im_start|>assistant\n[Eight.<|im_end|>\n]"
            ]
        );
    }
}

#[test]
fn any_order_of_roles_is_the_templates_to_judge() {
    let bench = Bench::with_template(CHATML);
    for (roles, expected) in [
        (["assistant", "user", "assistant"], "A[a<|im_end|>\n]Ub<|im_end|>\nA[c<|im_end|>\n]"),
        (["user", "user", "assistant"], "Ua<|im_end|>\nUb<|im_end|>\nA[c<|im_end|>\n]"),
        (["user", "assistant", "assistant"], "Ua<|im_end|>\nA[b<|im_end|>\n]A[c<|im_end|>\n]"),
    ] {
        let turns = roles.iter().zip(["a", "b", "c"]);
        let turns: Vec<Value> = turns.map(|(role, content)| turn(role, content)).collect();
        let preview = bench.preview(&json!({"messages": turns}).to_string(), "");
        let expected =
            expected.replace('A', "<|im_start|>assistant\n").replace('U', "<|im_start|>user\n");
        // Adjacent supervised turns form a single segment.
        assert_eq!(preview[0].replace("][", ""), expected.replace("][", ""));
    }
    let system = json!({"messages": [turn("system", "S"), turn("assistant", "Hello"), turn("user", "Hi"), turn("assistant", "Yes")]});
    let mut bench = Bench::new();
    for template in ["chatml", "mistral", "qwen", "zephyr", "alpaca"] {
        bench.tokenizer.use_builtin_template(template).unwrap();
        let preview = bench.preview(&system.to_string(), "");
        let learned: Vec<&str> = preview[0].split('[').filter(|part| part.contains(']')).collect();
        assert!(learned.iter().any(|text| text.contains("Hello")), "{template}: {preview:?}");
        assert!(learned.iter().any(|text| text.contains("Yes")), "{template}: {preview:?}");
    }
}

/// Tests chat templates like those of the distilled DeepSeek-R1 models.
#[test]
fn stripped_reasoning_is_supervised_in_the_last_answer() {
    let template = |opening: &str| {
        format!(
            "{{% for m in messages %}}{{% set said = m.content %}}{{% if m.role == 'assistant' and '</think>' in said %}}\
             {{% set said = said.split('</think>')[-1] %}}{{% endif %}}\
             {{{{ '<|im_start|>' + m.role + '\\n' + said + '<|im_end|>' }}}}{{% endfor %}}\
             {{% if add_generation_prompt %}}{{{{ '<|im_start|>assistant\\n{opening}' }}}}{{% endif %}}"
        )
    };
    let thought =
        |answer: &str| turn("assistant", &format!("<think>\nsum {answer}\n</think>\n\n{answer}"));
    let one = json!({"messages": [turn("user", "1+1?"), thought("2")]});
    let two = json!({"messages": [turn("user", "1+1?"), thought("2"), turn("user", "2+2?"), thought("4")]});
    for (opening, rest) in [("", "<think>\nsum 2\n"), ("<think>\\n", "sum 2\n")] {
        let bench = Bench::with_template(&template(opening));
        let learned = format!("[{rest}</think>\n\n2<|im_end|>]");
        let preview = bench.preview(&one.to_string(), "");
        assert!(preview[0].ends_with(&learned), "{preview:?}");
        assert!(bench.preview(&one.to_string(), "assistant_only_loss: false")[0].contains("sum"));
    }
    let bench = Bench::with_template(&template(""));
    let preview = bench.preview(&two.to_string(), "");
    assert_eq!(preview[0].matches('[').count(), 1, "{preview:?}");
    assert!(preview[0].ends_with("[<think>\nsum 4\n</think>\n\n4<|im_end|>]"), "{preview:?}");
    let notes = noted(&bench, &two);
    assert!(notes.contains("in a row of its own") && notes.contains("reasoning"), "{notes}");
}

#[test]
fn the_date_never_changes() {
    let bench = Bench::with_template(&(r#"{{ strftime_now("%d %b %Y") }}"#.to_owned() + CHATML));
    let row = json!({"messages": [turn("user", "Hi"), turn("assistant", "Yes")]});
    assert!(bench.preview(&row.to_string(), "")[0].starts_with("26 Jul 2024<|im_start|>"));
}

#[test]
fn parameters_that_only_a_column_store_knows_stay_out() {
    let mut bench = Bench::new();
    bench.tokenizer.use_builtin_template("qwen").unwrap();
    let properties = json!({"city": {"type": "string", "enum": null}, "query": null});
    let row = json!({
        "messages": [
            turn("user", "Warm?"),
            {"role": "assistant", "content": null, "name": null, "tool_calls":
                [{"function": {"name": "weather", "arguments": {"city": "Oslo", "query": null}}}]},
        ],
        "tools": [{"type": "function", "function": {"name": "weather", "parameters": {"properties": properties}}}],
    });
    let preview = bench.preview(&row.to_string(), "");
    assert!(preview[0].contains(r#"{"properties": {"city": {"type": "string"}}}"#), "{preview:?}");
    assert!(preview[0].contains(r#""arguments": {"city": "Oslo"}}"#), "{preview:?}");
}
