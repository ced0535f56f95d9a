//! Templates of published models: texts and prompts against transformers, labels against TRL.

use fleetune_data::{Boundaries, ChatTemplate, Conversation, Tokenizer, preview};
use fleetune_test_support::FamilyTemplate;
use serde_json::{Value, json};

use crate::bench::{Bench, rows, spec};

const LONG: &str = "max_length: 8192\n";
const ARGUMENTS: &str = r#"{"city": "Tromsø", "days": 2, "hours": [6, 7.5], "metric": true}"#;

pub(crate) fn bench(family: &FamilyTemplate) -> Bench {
    let folder = tempfile::tempdir().unwrap();
    family.write_tokenizer(folder.path());
    Bench { tokenizer: Tokenizer::load(folder.path()).unwrap(), folder }
}

/// Returns the text of a row and its learned part, or why it is refused.
pub(crate) fn encode(bench: &Bench, row: &Value, keys: &str) -> Result<(String, String), String> {
    let dataset =
        bench.load(row.to_string(), &format!("{LONG}{keys}")).map_err(|e| e.to_string())?;
    let segments = preview(&rows(&dataset)[0], &bench.tokenizer).unwrap();
    let learned = segments.iter().filter(|it| it.supervised).map(|it| it.text.as_str()).collect();
    Ok((segments.into_iter().map(|it| it.text).collect(), learned))
}

/// Returns the prompt that a server makes of the first `turns` messages of a row.
pub(crate) fn served(bench: &Bench, row: &Value, turns: usize) -> String {
    let [messages, tools] = ["messages", "tools"].map(|key| row[key].as_array().unwrap());
    let variables = row["chat_template_kwargs"].as_object().cloned().unwrap_or_default();
    let conversation = Conversation::read(&messages[..turns], tools, variables).unwrap();
    ChatTemplate::of(&bench.tokenizer).unwrap().unwrap().prompt_text(&conversation).unwrap()
}

/// Removes white space and the marks of reasoning. TRL's variants of templates write empty blocks into earlier turns.
fn squeezed(text: &str) -> String {
    text.replace("<think>", "").replace("</think>", "").split_whitespace().collect()
}

/// Returns what is learned where that is not what TRL marks, or a part of the refusal.
fn unlike_trl(family: &str, case: &str) -> Option<Result<String, &'static str>> {
    let tagged = format!(
        "<tool_call>{{\"name\": \"weather\", \"arguments\": {ARGUMENTS}}}</tool_call><|im_end|>"
    );
    let addressed =
        format!("to=functions.weather<|channel|>commentary json<|message|>{ARGUMENTS}<|call|>");
    let analysis = |text| format!("<|channel|>analysis<|message|>{text}<|end|><|start|>assistant");
    let last = "<|channel|>final<|message|>";
    let learned = match (family, case) {
        // Assistant messages whose reasoning the template removes are not learned.
        ("gemma4_v10", "reasoning") => {
            "<|channel>thought Still winter.<channel|>Yes.<turn|>".into()
        }
        ("qwen3" | "qwen3_5_think", "reasoning") => "Still winter. Yes.<|im_end|>".into(),
        ("gptoss", "reasoning") => format!("{}{last}Yes.<|return|>", analysis("Still winter.")),
        // `<|end|>` does not stop the model.
        ("gptoss", "turns" | "rounds") => format!("{last}No.{last}Yes.<|return|>"),
        ("gptoss", "reasoned call") => {
            format!(
                "{}{addressed}{}{last}No.<|return|>",
                analysis("It is winter."),
                analysis("Still winter.")
            )
        }
        // transformers drops reasoning and calls that these templates do not read.
        ("smollm3", "reasoning") => {
            "It is winter. No.<|im_end|>Still winter. Yes.<|im_end|>".into()
        }
        ("smollm3", "call") => tagged,
        ("smollm3", "rounds") => format!("I look.{tagged}No.<|im_end|>Yes.<|im_end|>"),
        ("smollm3", "reasoned call") => format!("It is winter.{tagged}Still winter. No.<|im_end|>"),
        ("olmo3_think", "reasoning") => {
            "It is winter. No.<|im_end|>Still winter. Yes.<|endoftext|>".into()
        }
        ("olmo3_think", "reasoned call") => {
            format!("It is winter.{tagged}Still winter. No.<|endoftext|>")
        }
        ("olmo3_think", _) => return Some(Err("cannot be located")),
        ("qwen3", "turns") => "Yes.<|im_end|>".into(),
        ("granite4" | "olmo3_instruct", "reasoning" | "reasoned call") => {
            return Some(Err("drops the reasoning"));
        }
        _ => return None,
    };
    Some(Ok(learned))
}

/// Returns whether the text has more than that of transformers.
fn is_completed(family: &str, case: &str) -> bool {
    matches!(
        (family, case),
        ("smollm3" | "olmo3_think", "reasoning" | "call" | "rounds" | "reasoned call")
    )
}

#[test]
#[ignore = "slow"]
fn texts_are_those_of_transformers_and_labels_those_of_trl() {
    let mut differences = Vec::new();
    for family in FamilyTemplate::published() {
        let bench = bench(&family);
        for (name, case) in family.reference["cases"].as_object().unwrap() {
            let mut check = |is_right: bool, what: &str, ours: &dyn std::fmt::Debug| {
                differences.extend(
                    (!is_right).then(|| format!("{} × {name}, {what}: {ours:?}", family.name)),
                );
            };
            let [text, prompt, of_trl] =
                ["text", "prompt", "learned"].map(|key| case[key].as_str().unwrap());
            let expected = unlike_trl(&family.name, name);
            let ours = encode(&bench, &case["row"], "");
            let is_right = match (&ours, &expected) {
                (Err(why), Some(Err(part))) => why.contains(part),
                (Ok((_, ours)), Some(Ok(expected))) => squeezed(ours) == squeezed(expected),
                // TRL has no variant of this template.
                (Ok((_, ours)), None) if of_trl.is_empty() => {
                    ours.ends_with(text.strip_prefix(prompt).unwrap())
                }
                // TRL's variant for Olmo ends the last turn like the others.
                (Ok((_, ours)), None) => {
                    squeezed(&ours.replace("<|endoftext|>", "<|im_end|>")) == squeezed(of_trl)
                }
                _ => false,
            };
            check(is_right, "labels", &ours.map(|(_, learned)| learned));
            if !is_completed(&family.name, name) && !matches!(expected, Some(Err(_))) {
                let whole = encode(&bench, &case["row"], "assistant_only_loss: false")
                    .map(|(text, _)| text);
                check(whole.as_deref() == Ok(text), "text", &whole);
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn prompts_are_those_of_transformers() {
    let mut differences = Vec::new();
    for family in FamilyTemplate::published() {
        let template = ChatTemplate::of(&bench(&family).tokenizer).unwrap().unwrap();
        for (name, case) in family.reference["cases"].as_object().unwrap() {
            let [messages, tools] =
                ["messages", "tools"].map(|key| case["row"][key].as_array().unwrap());
            let variables = case["row"]["chat_template_kwargs"].as_object().unwrap().clone();
            let conversation =
                Conversation::read(&messages[..messages.len() - 1], tools, variables).unwrap();
            let prompt = template.prompt_text(&conversation).map_err(|e| e.to_string());
            let gains_call =
                template.writes_calls_as_text() && messages.iter().any(|it| it["role"] == "tool");
            let gains_tools = family.name == "olmo3_think" && !tools.is_empty();
            if (prompt.as_deref().ok() == case["prompt"].as_str()) == (gains_call || gains_tools) {
                differences.push(format!("{} × {name}: {prompt:?}", family.name));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
#[ignore = "slow"]
fn the_last_turn_follows_its_prompt_and_ends_with_a_stop_token() {
    let mut checked = 0;
    for family in FamilyTemplate::published() {
        let bench = bench(&family);
        let ends = Boundaries::of(&bench.tokenizer, &spec()).ends;
        let ends: Vec<_> = ends.iter().map(|id| bench.tokenizer.token(*id).unwrap()).collect();
        for (name, case) in family.reference["cases"].as_object().unwrap() {
            let Ok((text, learned)) = encode(&bench, &case["row"], "") else { continue };
            let what = format!("{} × {name}: {text}", family.name);
            assert!(ends.iter().any(|end| learned.trim_end().ends_with(end)), "{what}");
            assert!(
                is_completed(&family.name, name)
                    || text.starts_with(case["prompt"].as_str().unwrap()),
                "{what}"
            );
            let turns = case["row"]["messages"].as_array().unwrap().len();
            // Like transformers, a server leaves out the earlier reasoning that these rows learn.
            let text = match is_completed(&family.name, name) && name == "reasoning" {
                true => text.replace("<think>\nIt is winter.\n</think>\n\n", ""),
                false => text,
            };
            assert!(text.starts_with(&served(&bench, &case["row"], turns - 1)), "{what}");
            checked += 1;
        }
    }
    assert_eq!(checked, 52);
}

fn answered(answer: &Value) -> Value {
    let mut answer = answer.clone();
    answer["role"] = "assistant".into();
    json!({"messages": [{"role": "user", "content": "Warm?"}, answer]})
}

#[test]
fn reasoning_may_be_given_in_any_form() {
    // The template of Ministral 3 Reasoning reads reasoning only as a part.
    let source = "{% for m in messages %}{% if m.content is string %}{{ m.content }}{% else %}{% for part in m.content %}\
        {{ '[THINK]' + part.thinking + '[/THINK]' if part.type == 'thinking' else part.text }}{% endfor %}{% endif %}</s>{% endfor %}";
    let of_parts = FamilyTemplate { source: source.into(), ..FamilyTemplate::named("mistral_v13") };
    let names = [
        "gemma4_v10",
        "gptoss",
        "mistral_v13",
        "olmo3_think",
        "qwen3_5_think",
        "qwen3_8_v2",
        "smollm3",
    ];
    for family in names.map(FamilyTemplate::named).into_iter().chain([of_parts]) {
        let bench = bench(&family);
        let learned = [
            json!({"reasoning_content": "Snow.", "content": "No."}),
            json!({"thinking": "Snow.", "content": "No."}),
            json!({"content": "<think>\nSnow.\n</think>\n\nNo."}),
            json!({"content": [{"type": "thinking", "thinking": "Snow."}, {"type": "text", "text": "No."}]}),
        ]
        .map(|answer| encode(&bench, &answered(&answer), "").unwrap().1);
        assert!(
            learned[0].contains("Snow.") && learned.iter().all(|it| *it == learned[0]),
            "{learned:?}"
        );
    }
}

#[test]
fn calls_need_no_content() {
    let function = json!({"name": "weather", "arguments": r#"{"city": "Oslo", "metric": true}"#});
    let call = |content| {
        answered(
            &json!({"content": content, "tool_calls": [{"type": "function", "function": function}]}),
        )
    };
    for family in FamilyTemplate::published().iter().filter(|it| it.name != "olmo3_think") {
        let bench = bench(family);
        assert_eq!(
            encode(&bench, &call(Value::Null), ""),
            Ok(encode(&bench, &call("".into()), "").unwrap())
        );
    }
    assert_eq!(
        encode(&bench(&FamilyTemplate::like_lfm2()), &call(Value::Null), "").unwrap().1,
        r#"<|tool_call_start|>[weather(city="Oslo", metric=True)]<|tool_call_end|><|im_end|>"#
    );
}

#[test]
fn missing_tools_are_not_iterable() {
    let source = "{% if tools is iterable and tools | length > 0 %}tools{% endif %}\
        {% for m in messages if m.content is iterable %}{{ m.content + eos_token }}{% endfor %}";
    let row = answered(&json!({"content": "No."}));
    assert_eq!(
        Bench::with_template(source).preview(&row.to_string(), ""),
        ["Warm?<|im_end|>[No.<|im_end|>]"]
    );
}
