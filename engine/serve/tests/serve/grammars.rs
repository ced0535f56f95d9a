//! JSON Schemas and required tool calls. The model has random weights, so only the grammar can make
//! its answers valid.

use std::fs;

use fleetune_data::Tokenizer;
use fleetune_serve::ServerOptions;
use serde_json::{Map, Value, json};

use crate::lab::{CHAT, Lab, TEXT, chat, copy_folder, fixture, options, text, with};

fn schema() -> Value {
    json!({
        "type": "object",
        "properties": {"city": {"$ref": "#/$defs/city"}, "days": {"type": "integer", "minimum": 1, "maximum": 9}},
        "required": ["city", "days"],
        "additionalProperties": false,
        "$defs": {"city": {"enum": ["Tromsø", "東京"]}},
    })
}

#[track_caller]
fn assert_follows_schema(text: &Value) {
    let value: Map<String, Value> = serde_json::from_str(text.as_str().unwrap()).unwrap();
    assert!(value.len() == 2 && (value["city"] == "Tromsø" || value["city"] == "東京"), "{text}");
    assert!((1..=9).contains(&value["days"].as_u64().unwrap()), "{text}");
}

fn sampled(more: Value) -> Value {
    chat(with(json!({"n": 4, "temperature": 1, "seed": 3, "max_tokens": 150}), more))
}

fn format_of(schema: Value) -> Value {
    json!({"response_format": {"type": "json_schema", "json_schema": {"name": "s", "schema": schema, "strict": true}}})
}

/// Starts a server whose tokenizer is of SentencePiece's kind, as Llama 2's, with a template that
/// reads tools as Llama 3's does.
fn sentencepiece_lab() -> (Lab, Tokenizer) {
    let model = tempfile::tempdir().unwrap();
    copy_folder(&fixture("models/tiny-llama"), model.path());
    let path = model.path().join("tokenizer.json");
    let mut file: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    let words = ["<|endoftext|>", "<|im_start|>", "<|im_end|>", "▁", "▁\"", "\":", "{\"", "▁the"]
        .map(String::from);
    let bytes = (0..=255).map(|byte| format!("<0x{byte:02X}>"));
    let letters = ('!'..='~').map(String::from);
    let vocab: Value = words.into_iter().chain(bytes).chain(letters).zip(0..).collect();
    file["model"] = json!({"type": "BPE", "byte_fallback": true, "vocab": vocab, "merges": []});
    file["pre_tokenizer"] =
        json!({"type": "Metaspace", "replacement": "▁", "prepend_scheme": "first", "split": false});
    file["post_processor"] = Value::Null;
    file["decoder"] = json!({"type": "Sequence", "decoders": [
        {"type": "Replace", "pattern": {"String": "▁"}, "content": " "},
        {"type": "ByteFallback"},
        {"type": "Fuse"},
        {"type": "Strip", "content": " ", "start": 1, "stop": 0},
    ]});
    fs::write(path, file.to_string()).unwrap();
    let template =
        "{% for it in tools or [] %}{{ it.function.name }}{% endfor %}{{ messages[-1].content }}";
    fs::write(model.path().join("chat_template.jinja"), template).unwrap();
    let lab = Lab::with(ServerOptions { model: model.path().into(), ..options() });
    (lab, Tokenizer::load(model.path()).unwrap())
}

#[tokio::test]
async fn answers_follow_a_schema_with_both_kinds_of_vocabulary() {
    for lab in [Lab::new(), sentencepiece_lab().0] {
        let answer = lab.post(CHAT, sampled(format_of(schema()))).await.json();
        for choice in answer["choices"].as_array().unwrap() {
            assert_eq!(choice["finish_reason"], "stop");
            assert_follows_schema(&choice["message"]["content"]);
        }
        let object =
            lab.choice(TEXT, text(json!({"response_format": {"type": "json_object"}}))).await;
        let object = object["text"].as_str().unwrap();
        let parsed = serde_json::from_str::<Map<String, Value>>(object);
        assert!(object.starts_with('{') && parsed.err().is_none_or(|it| it.is_eof()), "{object}");
    }
}

#[tokio::test]
async fn a_model_that_prefers_white_space_indents_a_flat_object_by_one_level() {
    let (lab, tokenizer) = sentencepiece_lab();
    let tools = json!([{"type": "function", "function": {"name": "f", "parameters": schema()}}]);
    let call = json!({"tools": tools, "tool_choice": "required", "parallel_tool_calls": false});
    // The tokens of bytes follow eight words.
    let id = |byte: u8| (8 + byte).to_string();
    for grammar in [format_of(schema()), call] {
        for (byte, expected) in [(b' ', 4), (b'\t', 1)] {
            let bias = json!({id(b'\n'): 100, id(byte): 50});
            let more = json!({"logit_bias": bias, "max_tokens": 150, "return_token_ids": true});
            let choice = lab.choice(CHAT, chat(with(grammar.clone(), more))).await;
            let ids: Vec<u32> = serde_json::from_value(choice["token_ids"].clone()).unwrap();
            let text = tokenizer.decode(&ids).unwrap();
            let indents = text.lines().map(|line| line.len() - line.trim_start().len());
            assert_eq!(indents.max(), Some(expected), "{text:?}");
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn required_and_named_functions_are_called_in_both_formats() {
    let hostile = "a\"\nstart: /.*/ \\ é";
    let tools = json!([
        {"type": "function", "function": {"name": "weather", "parameters": schema()}},
        {"type": "function", "function": {"name": hostile}},
    ]);
    let (bare, tokenizer) = sentencepiece_lab();
    let tagged =
        (Lab::new(), Tokenizer::load(&fixture("models/tiny-llama")).unwrap(), "<tool_call>\n{");
    for (lab, tokenizer, start) in [tagged, (bare, tokenizer, "{")] {
        let first_calls = async |more| -> Vec<Value> {
            let body = sampled(with(json!({"tools": tools, "return_token_ids": true}), more));
            let answer = lab.post(CHAT, body).await.json();
            let first_call = |choice: &Value| {
                let ids: Vec<u32> = serde_json::from_value(choice["token_ids"].clone()).unwrap();
                assert!(tokenizer.decode(&ids).unwrap().starts_with(start), "{choice}");
                assert_eq!(choice["finish_reason"], "tool_calls", "{choice}");
                assert!(choice["message"]["content"].is_null(), "{choice}");
                choice["message"]["tool_calls"][0]["function"].clone()
            };
            answer["choices"].as_array().unwrap().iter().map(first_call).collect()
        };
        let named = |name| json!({"tool_choice": {"type": "function", "function": {"name": name}}});
        first_calls(named("weather"))
            .await
            .iter()
            .for_each(|it| assert_follows_schema(&it["arguments"]));
        assert_eq!(
            first_calls(named(hostile)).await[0],
            json!({"name": hostile, "arguments": "{}"})
        );
        let cut = sampled(json!({"tools": tools, "tool_choice": "required", "max_tokens": 4}));
        let cut = &lab.post(CHAT, cut).await.json()["choices"][0];
        assert_eq!(cut["finish_reason"], "length");
        assert_eq!(cut["message"]["content"].as_str().unwrap_or_default(), "", "{cut}");
        // The bias ends the answer where the grammar first allows it.
        first_calls(json!({"tool_choice": "required", "logit_bias": {"2": 100}})).await;
    }
}

#[tokio::test]
async fn sentencepiece_s_first_space_belongs_to_a_continuation_only() {
    let (lab, the) = (sentencepiece_lab().0, json!({"logit_bias": {"7": 100}, "max_tokens": 2}));
    assert_eq!(lab.choice(TEXT, text(the.clone())).await["text"], " the the");
    assert_eq!(lab.choice(CHAT, chat(the)).await["message"]["content"], "the the");
}

#[tokio::test]
async fn schemas_that_cannot_be_enforced_are_refused() {
    let lab = Lab::new();
    for schema in [
        json!({"type": "array", "uniqueItems": true}),
        json!({"type": "integer", "minimum": 5, "maximum": 4}),
        json!({"type": "colour"}),
        json!({"$ref": "other.json"}),
    ] {
        let error = lab.post(CHAT, chat(format_of(schema))).await.error(400, "invalid_value");
        assert_eq!(error["param"], "response_format", "{error}");
    }
}
