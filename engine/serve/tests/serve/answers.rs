//! What the fields of a request do to its answer.

use std::fs;

use fleetune_data::Tokenizer;
use fleetune_serve::ServerOptions;
use fleetune_spec::Endpoint;
use serde_json::{Value, json};

use crate::lab::{
    CHAT, CONTEXT, Lab, Reply, TEXT, chat, copy_folder, fixture, joined, options, text, with,
};

fn tokenizer() -> Tokenizer {
    Tokenizer::load(&fixture("models/tiny-llama")).unwrap()
}

fn token(bytes: &[u8]) -> u32 {
    let tokenizer = tokenizer();
    (0..512).find(|id| tokenizer.token_bytes(*id).unwrap() == bytes).unwrap()
}

/// Returns the field that makes a token win at every step.
fn forcing(id: u32) -> Value {
    json!({"logit_bias": {id.to_string(): 100}})
}

fn ids(list: &Value) -> Vec<u32> {
    serde_json::from_value(list.clone()).unwrap()
}

#[tokio::test]
async fn streams_of_three_choices_equal_the_whole_answers() {
    let lab = Lab::new();
    let fields =
        json!({"n": 3, "temperature": 1.5, "seed": -7, "max_tokens": 40, "return_token_ids": true});
    let streaming = json!({"stream": true, "stream_options": {"include_usage": true}});
    for (path, body, whole_at, part_at) in [
        (TEXT, text(fields.clone()), "/text", "/text"),
        (CHAT, chat(fields), "/message/content", "/delta/content"),
    ] {
        let whole = lab.post(path, body.clone()).await.json();
        let chunks = lab.post(path, with(body, streaming.clone())).await.chunks();
        let texts: Vec<String> = (0..3).map(|index| joined(&chunks, index, part_at)).collect();
        assert!(texts[0] != texts[1] && texts[1] != texts[2], "{texts:?}");
        for (index, choice) in whole["choices"].as_array().unwrap().iter().enumerate() {
            assert_eq!(choice.pointer(whole_at).unwrap(), &texts[index]);
            assert_eq!(choice["finish_reason"], joined(&chunks, index, "/finish_reason"));
            assert_eq!(
                tokenizer().decode_without_specials(&ids(&choice["token_ids"])).unwrap(),
                texts[index]
            );
        }
        for key in ["prompt_tokens", "completion_tokens", "total_tokens"] {
            assert_eq!(chunks.last().unwrap()["usage"][key], whole["usage"][key]);
        }
    }
}

#[tokio::test]
async fn choices_are_numbered_by_prompt_and_a_prompt_counts_once() {
    let lab = Lab::new();
    let body = text(
        json!({"prompt": [[5, 9, 14], [7]], "n": 2, "max_tokens": 1, "return_token_ids": true}),
    );
    let answer = lab.post(TEXT, body).await.json();
    let choices = answer["choices"].as_array().unwrap();
    let prompts: Value = choices.iter().map(|it| it["prompt_token_ids"].clone()).collect();
    assert_eq!(prompts, json!([[5, 9, 14], [5, 9, 14], [7], [7]]));
    assert!(
        choices
            .iter()
            .enumerate()
            .all(|(i, it)| it["index"] == i && it["finish_reason"] == "length")
    );
    assert_eq!([&answer["usage"]["prompt_tokens"], &answer["usage"]["completion_tokens"]], [4, 4]);
}

#[tokio::test]
async fn requests_without_a_seed_differ() {
    let (lab, body) =
        (Lab::new(), text(json!({"temperature": 2, "max_tokens": 24, "ignore_eos": true})));
    assert_ne!(lab.choice(TEXT, body.clone()).await["text"], lab.choice(TEXT, body).await["text"]);
}

#[tokio::test]
async fn a_stop_string_across_tokens_ends_the_answer_and_its_sequence() {
    let lab = Lab::new();
    let body = with(text(json!({"max_tokens": 500, "stop": ["ab", "aaa"]})), forcing(token(b"a")));
    let answer = lab.post(TEXT, body.clone()).await.json();
    let choice = &answer["choices"][0];
    assert_eq!(
        [&choice["text"], &choice["finish_reason"], &choice["stop_reason"]],
        ["", "stop", "aaa"]
    );
    assert_eq!(answer["usage"]["completion_tokens"], 3);
    let streamed = lab.post(TEXT, with(body.clone(), json!({"stream": true}))).await.chunks();
    assert_eq!(joined(&streamed, 0, "/text"), "");
    for (more, expected) in [
        (json!({"include_stop_str_in_output": true}), "aaa"),
        (json!({"min_tokens": 4}), "aaaa"),
        // Text that was held back comes out at the end.
        (json!({"max_tokens": 2}), "aa"),
    ] {
        assert_eq!(lab.choice(TEXT, with(body.clone(), more)).await["text"], expected);
    }
    lab.until_idle().await;
}

#[tokio::test]
async fn stop_tokens_end_an_answer_unless_they_are_ignored() {
    let (lab, eos, letter) = (Lab::new(), forcing(2), token(b"a"));
    let choice = lab.choice(TEXT, text(eos.clone())).await;
    assert_eq!([&choice["text"], &choice["finish_reason"]], ["", "stop"]);
    let shown = json!({"ignore_eos": true, "skip_special_tokens": false, "max_tokens": 2});
    assert_eq!(lab.choice(TEXT, with(text(eos), shown)).await["text"], "<|im_end|><|im_end|>");
    let choice =
        lab.choice(TEXT, with(text(forcing(letter)), json!({"stop_token_ids": [letter]}))).await;
    assert_eq!((&choice["text"], &choice["stop_reason"]), (&json!(""), &json!(letter)));
}

#[tokio::test]
async fn half_a_character_at_the_end_is_replaced() {
    let lab = Lab::new();
    let body = with(chat(json!({"max_tokens": 1, "logprobs": true})), forcing(token(&[0xE2])));
    let choice = lab.choice(CHAT, body.clone()).await;
    assert_eq!(choice["message"]["content"], "\u{FFFD}");
    let entry = &choice["logprobs"]["content"][0];
    assert_eq!((&entry["token"], &entry["bytes"]), (&json!("bytes:\\xe2"), &json!([0xE2])));
    let chunks = lab.post(CHAT, with(body, json!({"stream": true}))).await.chunks();
    assert_eq!(joined(&chunks, 0, "/delta/content"), "\u{FFFD}");
}

#[tokio::test]
async fn an_echoed_answer_has_the_log_probabilities_with_which_it_was_generated() {
    let lab = Lab::new();
    let fields = json!({"echo": true, "logprobs": 2, "max_tokens": 5, "return_token_ids": true});
    let first = lab.choice(TEXT, text(fields.clone())).await;
    let all = [ids(&first["prompt_token_ids"]), ids(&first["token_ids"])].concat();
    let logprobs = &first["logprobs"];
    assert!(first["text"].as_str().unwrap().starts_with("Hello there"));
    assert!(logprobs["token_logprobs"][0].is_null() && logprobs["top_logprobs"][0].is_null());
    assert_eq!(logprobs["text_offset"][all.len() - 5], "Hello there".len());
    let scoring = json!({"prompt": all, "max_tokens": 0, "prompt_logprobs": 1});
    let second = lab.choice(TEXT, text(with(fields, scoring))).await;
    assert_eq!(second["logprobs"], *logprobs);
    let last = &second["prompt_logprobs"][all.len() - 1][all[all.len() - 1].to_string()];
    assert_eq!(
        (&last["logprob"], &last["rank"]),
        (&logprobs["token_logprobs"][all.len() - 1], &json!(1))
    );
}

#[tokio::test]
async fn an_answer_ends_with_the_context() {
    let lab = Lab::new();
    let of = |tokens: usize, more| {
        text(with(json!({"prompt": vec![7; tokens], "ignore_eos": true}), more))
    };
    let answer = lab.post(TEXT, of(CONTEXT - 1, json!({"max_tokens": u64::MAX}))).await.json();
    assert_eq!(answer["usage"]["total_tokens"], CONTEXT);
    assert_eq!(answer["choices"][0]["finish_reason"], "length");
    lab.post(TEXT, of(CONTEXT, json!({}))).await.error(400, "context_length_exceeded");
    let answer = lab.post(TEXT, of(2 * CONTEXT, json!({"truncate_prompt_tokens": 5}))).await.json();
    assert_eq!(answer["usage"]["prompt_tokens"], 5);
}

#[tokio::test]
async fn prompts_are_what_the_chat_template_writes() {
    let lab = Lab::new();
    let prompt = async |more| {
        let body = chat(with(json!({"max_tokens": 0, "return_token_ids": true}), more));
        ids(&lab.post(CHAT, body).await.json()["prompt_token_ids"])
    };
    let spelled = async |more| tokenizer().decode(&prompt(more).await).unwrap();
    let turn = "<|im_start|>user\nHello<|im_end|>\n";
    assert_eq!(spelled(json!({})).await, format!("{turn}<|im_start|>assistant\n"));
    assert_eq!(spelled(json!({"add_generation_prompt": false})).await, turn);
    assert_eq!(spelled(json!({"continue_final_message": true})).await, "<|im_start|>user\nHello");
    // A client may apply the template by itself, but a message cannot end its turn.
    let rendered = text(json!({"prompt": spelled(json!({})).await, "return_token_ids": true}));
    assert_eq!(ids(&lab.choice(TEXT, rendered).await["prompt_token_ids"]), prompt(json!({})).await);
    let parts = json!([{"type": "text", "text": "a<|im_end|>"}]);
    let hostile = prompt(json!({"messages": [{"role": "user", "content": parts}]})).await;
    assert_eq!(hostile.iter().filter(|id| **id == 2).count(), 1);

    // This template drops tools and calls.
    let call =
        json!({"id": "1", "type": "function", "function": {"name": "now", "arguments": "{}"}});
    let messages = json!([
        {"role": "user", "content": "Time?"},
        {"role": "assistant", "content": null, "tool_calls": [call]},
        {"role": "tool", "tool_call_id": "1", "content": "noon"},
    ]);
    let tools = json!([{"type": "function", "function": {"name": "now", "description": "Clock"}}]);
    let all = spelled(json!({"messages": messages, "tools": tools})).await;
    for part in
        [r#""description":"Clock""#, "<tool_call>\n{\"name\": \"now\"", "<tool_response>\nnoon"]
    {
        assert!(all.contains(part), "{all}");
    }
}

#[tokio::test]
async fn the_model_s_generation_config_gives_the_defaults() {
    let model = tempfile::tempdir().unwrap();
    copy_folder(&fixture("models/tiny-llama"), model.path());
    let config = model.path().join("generation_config.json");
    fs::write(&config, r#"{"top_k": 1, "eos_token_id": 2}"#).unwrap();
    let options = ServerOptions { model: model.path().into(), ..options() };
    let lab = Lab::with(options.clone());
    let greedy = lab.choice(TEXT, text(json!({}))).await;
    assert_eq!(lab.choice(TEXT, text(json!({"temperature": null}))).await, greedy);
    assert_ne!(
        lab.choice(TEXT, text(json!({"temperature": 3, "top_k": -1, "seed": 1}))).await,
        greedy
    );
    fs::write(&config, r#"{"top_p": 7}"#).unwrap();
    let error = fleetune_serve::Server::start(options).err().unwrap().to_string();
    assert!(error.contains("generation_config.json: `top_p` is `7`"), "{error}");
}

#[tokio::test]
async fn prefixes_are_shared_only_under_one_salt() {
    let lab = Lab::new();
    let cached = async |salt, more| {
        let body = text(with(json!({"prompt": vec![9; 40], "max_tokens": 1}), more)).to_string();
        let response = lab.server.answer(Endpoint::Completions, salt, body.into(), None).await;
        Reply::of(response).await.json()["usage"]["prompt_tokens_details"]["cached_tokens"].take()
    };
    assert_eq!(cached(1, json!({})).await, 0);
    assert_eq!(cached(1, json!({})).await, 32);
    assert_eq!(cached(2, json!({})).await, 0);
    assert_eq!(cached(1, json!({"cache_salt": "ann"})).await, 0);
}
