//! The Responses API and the routes of the tokenizer.

use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};

use crate::families::scripted;
use crate::lab::{CHAT, CONTEXT, Lab, TEXT, chat, with};
use crate::tools::{CALL, marked};

const RESPONSES: &str = "/v1/responses";

fn asking(more: Value) -> Value {
    with(json!({"input": "Hello", "temperature": 0, "max_output_tokens": 12}), more)
}

#[tokio::test]
async fn the_events_of_a_response_build_its_items() {
    let script = ["<think>Hm", "m.</think>", CALL[0], CALL[1], CALL[2]];
    let lab = scripted(&marked("<think> <tool_call>"), &script);
    for (kind, key, said) in
        [("function", "arguments", r#"{"input":"kelvin"}"#), ("custom", "input", "kelvin")]
    {
        let body = asking(json!({"tools": [{"type": kind, "name": "f"}]}));
        let stream = lab.post(RESPONSES, with(body.clone(), json!({"stream": true}))).await.body;
        let (mut texts, mut done, mut last) = (Vec::new(), Vec::new(), Value::Null);
        for (number, event) in stream.split_terminator("\n\n").enumerate() {
            let (name, data) =
                event.strip_prefix("event: ").unwrap().split_once("\ndata: ").unwrap();
            last = serde_json::from_str(data).unwrap();
            assert!(last["type"] == name && last["sequence_number"] == number, "{event}");
            assert!(last.get("output_index").is_none_or(|index| *index == done.len()), "{event}");
            match (name, last["delta"].as_str()) {
                ("response.output_item.added", _) => texts.push(String::new()),
                ("response.output_item.done", _) => done.push(last["item"].take()),
                (_, Some(delta)) => texts[done.len()] += delta,
                _ => {}
            }
        }
        assert_eq!(texts, ["Hmm.", "Sure.", said]);
        assert!(last["type"] == "response.completed" && last["response"]["output"] == json!(done));
        for response in [last["response"].take(), lab.post(RESPONSES, body.clone()).await.json()] {
            let text = |i: usize| &response["output"][i]["content"][0]["text"];
            assert_eq!(json!([text(0), text(1), response["output"][2][key]]), json!(texts));
            assert_eq!(response["usage"]["output_tokens_details"]["reasoning_tokens"], 2);
            assert_eq!(response["tools"], body["tools"]);
        }
    }
}

/// Returns a request with every kind of item and field.
fn second_turn() -> Value {
    asking(json!({
        "instructions": "Be brief.",
        "input": [
            {"role": "user", "content": [{"type": "input_text", "text": "Go."}]},
            {"type": "reasoning", "summary": [], "content": [{"type": "reasoning_text", "text": "Hm."}]},
            {"type": "message", "role": "assistant", "content": [{"type": "output_text", "text": "Sure."}]},
            {"type": "function_call", "call_id": "a", "name": "f", "arguments": "{}"},
            {"type": "function_call_output", "call_id": "a", "output": "3"},
        ],
        "tools": [{"type": "function", "name": "f"}],
        "tool_choice": {"type": "allowed_tools", "mode": "auto", "tools": []},
        "text": {"format": {"type": "json_schema", "name": "s", "schema": {"type": "string", "minLength": 200}}},
        "reasoning": {"effort": "low"},
        "include": ["reasoning.encrypted_content"],
    }))
}

#[tokio::test]
async fn a_response_is_the_answer_of_the_chat_route() {
    let (lab, body) = (Lab::new(), second_turn());
    let same = chat(json!({
        "messages": [
            {"role": "system", "content": "Be brief."},
            {"role": "user", "content": "Go."},
            {"role": "assistant", "content": "Sure.", "tool_calls": [{"function": {"name": "f"}}]},
            {"role": "tool", "content": "3"},
        ],
        "tools": [{"function": {"name": "f"}}],
        "tool_choice": "none",
        "response_format": {"type": "json_schema", "json_schema": body["text"]["format"]},
    }));
    let (response, answer) =
        (lab.post(RESPONSES, body).await.json(), lab.post(CHAT, same).await.json());
    assert_eq!(
        response["output"][0]["content"][0]["text"],
        answer["choices"][0]["message"]["content"]
    );
    assert_eq!(response["usage"]["input_tokens"], answer["usage"]["prompt_tokens"]);
    assert_eq!(response["incomplete_details"]["reason"], "max_output_tokens");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_request_with_any_value_replaced_is_answered_or_refused() {
    fn pointers(value: &Value, at: &str, all: &mut Vec<String>) {
        let fields = value.as_object().into_iter().flatten().map(|(key, it)| (key.clone(), it));
        let items = value.as_array().into_iter().flatten().enumerate();
        for (key, inner) in fields.chain(items.map(|(i, it)| (i.to_string(), it))) {
            all.push(format!("{at}/{key}"));
            pointers(inner, &format!("{at}/{key}"), all);
        }
    }
    let (lab, mut places, mut runner) = (Lab::new(), Vec::new(), TestRunner::deterministic());
    pointers(&second_turn(), "", &mut places);
    let values = json!([null, 7, "", "type", "custom", "refusal", [], [[]], {}, true]);
    let edits = (prop::sample::select(places), 0..10_usize);
    for _ in 0..150 {
        let ((place, value), mut body) =
            (edits.new_tree(&mut runner).unwrap().current(), second_turn());
        *body.pointer_mut(&place).unwrap() = values[value].clone();
        let reply = lab
            .post(
                RESPONSES,
                with(body, json!({"max_output_tokens": 1, "truncate_prompt_tokens": 1})),
            )
            .await;
        assert!(reply.status == 400 || reply.json()["object"] == "response", "{place}");
    }
}

#[tokio::test]
async fn what_is_unsupported_is_named() {
    let lab = Lab::new();
    for (name, value, part) in [
        ("conversation", json!("conv_1"), "`previous_response_id`"),
        ("background", json!(true), "`background`"),
        ("truncation", json!("auto"), "`truncation`"),
        ("include", json!(["message.output_text.logprobs"]), "logprobs"),
        ("tools", json!([{"type": "web_search"}]), "`web_search` of `tools[0]`"),
        ("input", json!([{"type": "web_search_call"}]), "`web_search_call` of `input[0]`"),
    ] {
        let error = lab
            .post(RESPONSES, asking(json!({name: value})))
            .await
            .error(400, "unsupported_parameter");
        assert!(error["param"] == name && error.to_string().contains(part), "{error}");
    }
    let image = json!({"instructions": "Look.", "input": [{"role": "user", "content": [{"type": "input_image"}]}]});
    let error = lab.post(RESPONSES, image).await.error(400, "invalid_value");
    assert!(error["message"].as_str().unwrap().starts_with("`input[0]` has"), "{error}");
    for path in ["/v1/responses/resp_1", "/v1/embeddings", "/v1/messages"] {
        let error = lab.post(path, json!({})).await.error(404, "unknown_route").to_string();
        assert!(error.contains(&format!("`{path}` is not supported; ")), "{error}");
    }
}

#[tokio::test]
async fn tokens_are_those_of_the_prompts() {
    let (lab, ids) = (Lab::new(), json!({"return_token_ids": true, "max_tokens": 1}));
    let tokens = async |body| lab.post("/tokenize", body).await.json()["tokens"].take();
    let text = json!({"prompt": "Tromsø<|im_end|>"});
    assert_eq!(
        tokens(text.clone()).await,
        lab.choice(TEXT, with(text, ids.clone())).await["prompt_token_ids"]
    );
    assert_eq!(
        tokens(chat(json!({}))).await,
        lab.post(CHAT, chat(ids)).await.json()["prompt_token_ids"]
    );
    for times in [0, 1, 10 * CONTEXT] {
        let text = json!({"prompt": "Tromsø<|im_end|>".repeat(times)});
        assert_eq!(
            lab.post("/detokenize", json!({"tokens": tokens(text.clone()).await})).await.json(),
            text
        );
    }
    for tokens in [json!([512]), json!("a"), json!(null)] {
        let reply = lab.post("/detokenize", json!({"tokens": tokens})).await;
        assert_eq!(reply.error(400, "invalid_value")["param"], "tokens");
    }
    lab.until_idle().await;
}

#[tokio::test]
async fn an_address_names_the_model() {
    let (lab, family) = (Lab::new(), marked(""));
    lab.install("own", "lora");
    family.write_tokenizer(&lab.folder("own"));
    let info = lab.get("/models/own/tokenizer_info").await.json();
    assert!(info["eos_token"] == "<|im_end|>" && info["chat_template"] == family.source, "{info}");
    assert_ne!(lab.get("/tokenizer_info").await.json(), info);
    let text = json!({"prompt": " the"});
    assert_eq!(lab.post("/models/own/tokenize", text.clone()).await.json()["count"], 4);
    assert_eq!(lab.post("/tokenize", text.clone()).await.json()["count"], 1);
    assert_eq!(lab.post("/models/own/v1/completions", text.clone()).await.json()["model"], "own");
    lab.post("/models/own/tokenize", with(text, json!({"model": "tiny"})))
        .await
        .error(400, "invalid_value");
    lab.get("/models/absent/tokenizer_info").await.error(404, "model_not_found");
}
