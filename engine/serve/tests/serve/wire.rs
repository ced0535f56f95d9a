//! Answers have the shapes that OpenAI's clients read. `fixtures/wire.json` holds what the Python
//! client sent, and answers that it accepted.

use async_openai::error::WrappedError;
use async_openai::types::chat::{CreateChatCompletionResponse, CreateChatCompletionStreamResponse};
use async_openai::types::completions::CreateCompletionResponse;
use async_openai::types::models::{ListModelResponse, Model};
use fleetune_serve::ServerOptions;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::lab::{CHAT, Lab, Reply, events, options, request, with};

/// Returns the first key of `expected` that `found` lacks or has with another type.
fn difference(expected: &Value, found: &Value) -> Option<String> {
    match (expected, found) {
        // The keys of a completion's alternatives are tokens.
        (Value::Object(expected), Value::Object(found))
            if expected.keys().any(|key| key.starts_with([' ', '.'])) =>
        {
            (found.is_empty() || !found.values().all(Value::is_number)).then(|| "{}".into())
        }
        (Value::Object(expected), Value::Object(found)) => {
            expected.iter().find_map(|(key, value)| {
                let inner =
                    found.get(key).map_or(Some(" is missing".into()), |it| difference(value, it));
                // The recorded alternatives of a chat have alternatives, which OpenAI's have not.
                inner.filter(|_| *value != json!([])).map(|inner| format!(".{key}{inner}"))
            })
        }
        (Value::Array(expected), Value::Array(found))
            if expected.is_empty() == found.is_empty() =>
        {
            found.iter().find_map(|item| difference(&expected[0], item))
        }
        (Value::Null, Value::Null)
        | (Value::Number(_), Value::Number(_))
        | (Value::String(_), Value::String(_)) => None,
        _ => Some(format!(" is {found}, expected the type of {expected}")),
    }
}

/// Sends a recorded request with the fields of `more`, and compares the answer with the recorded
/// one. `T` is the type that async-openai reads it as.
async fn replay<T: DeserializeOwned>(lab: &Lab, name: &str, more: Value) -> Reply {
    let exchange = &recorded(name);
    let body = match &exchange["request"] {
        Value::Null => String::new(),
        body => with(body.clone(), more).to_string(),
    };
    let [method, path] = ["method", "path"].map(|key| exchange[key].as_str().unwrap());
    let reply = lab.send(request(method, path, body)).await;
    assert_eq!(reply.status, exchange["status"], "{name}: {}", reply.body);
    assert_eq!(reply.headers["content-type"], exchange["content_type"].as_str().unwrap(), "{name}");
    let parse = |body: &str| match body.starts_with("data: ") {
        true => events(body),
        false => vec![serde_json::from_str(body).unwrap()],
    };
    let [mut expected, mut found] =
        [exchange["response"].as_str().unwrap(), &reply.body].map(parse);
    for value in &found {
        T::deserialize(value).unwrap_or_else(|error| panic!("{name}: {error}: {value}"));
    }
    if name == "models" {
        [expected, found] = [expected, found].map(|it| it[0]["data"].as_array().unwrap().clone());
    }
    for value in &expected {
        let differences: Option<Vec<_>> = found.iter().map(|it| difference(value, it)).collect();
        assert_eq!(differences, None, "{name}: nothing is like {value}");
    }
    reply
}

fn recorded(name: &str) -> Value {
    serde_json::from_str::<Value>(include_str!("../fixtures/wire.json")).unwrap()[name].take()
}

fn lab() -> Lab {
    let lab = Lab::with(ServerOptions { queue: 0, ..options() });
    lab.install("support", "lora");
    lab
}

#[tokio::test]
async fn answers_have_the_recorded_keys_and_types() {
    let (lab, short) = (lab(), json!({"max_tokens": 4, "temperature": 0}));
    replay::<ListModelResponse>(&lab, "models", json!({})).await;
    replay::<Model>(&lab, "model", json!({})).await;
    replay::<CreateChatCompletionResponse>(&lab, "chat", json!({})).await;
    let chunks = replay::<CreateChatCompletionStreamResponse>(&lab, "chat stream", short.clone())
        .await
        .chunks();
    assert!(chunks.iter().all(|it| it["id"] == chunks[0]["id"] && it["model"] == "support"));
    replay::<CreateCompletionResponse>(&lab, "text", json!({})).await;
    replay::<CreateCompletionResponse>(&lab, "text stream", short).await;
}

#[tokio::test]
async fn tool_calls_have_the_recorded_keys_and_types() {
    let lab = lab();
    // A model with random weights calls a tool only if it must, and ends no string by itself.
    let mut tools = recorded("chat tools")["request"]["tools"].take();
    tools[0]["function"]["parameters"]["properties"]["city"] = json!({"const": "Oslo"});
    tools[0]["function"]["parameters"]["additionalProperties"] = false.into();
    let must = json!({"tools": tools, "tool_choice": {"type": "function", "function": {"name": "weather"}}});
    let whole =
        replay::<CreateChatCompletionResponse>(&lab, "chat tools", must.clone()).await.json();
    let choice = &whole["choices"][0];
    assert_eq!(choice["finish_reason"], "tool_calls");
    assert_eq!(choice["message"]["tool_calls"][0]["function"]["arguments"], r#"{"city":"Oslo"}"#);
    replay::<CreateChatCompletionStreamResponse>(&lab, "chat stream tools", must).await.chunks();
}

#[tokio::test]
async fn errors_have_the_recorded_keys_and_codes() {
    let lab = lab();
    let same_error = async |name, more| {
        let found: Value =
            serde_json::from_str(&replay::<WrappedError>(&lab, name, more).await.body).unwrap();
        let expected: Value =
            serde_json::from_str(recorded(name)["response"].as_str().unwrap()).unwrap();
        for key in ["type", "param", "code"] {
            assert_eq!(found["error"][key], expected["error"][key], "{name}");
        }
    };
    same_error("no such model", json!({})).await;
    same_error("bad request", json!({})).await;
    same_error("too long", json!({"messages": [{"role": "user", "content": "word ".repeat(600)}]}))
        .await;
    let many = json!({"n": 16, "max_tokens": 1, "stream": true});
    let _unread = lab.open(CHAT, &with(recorded("busy")["request"].take(), many)).await;
    same_error("busy", json!({})).await;
}

#[tokio::test]
async fn a_stream_that_fails_ends_with_an_error() {
    let lab = lab();
    let endless = json!({"n": 16, "ignore_eos": true});
    let stream =
        lab.open(CHAT, &with(recorded("chat stream that fails")["request"].take(), endless)).await;
    lab.server.stop();
    let body = Reply::of(stream).await.body;
    let last = events(&body).pop().unwrap();
    assert_eq!(last["error"]["code"], "shutting_down", "{last}");
    let expected =
        events(recorded("chat stream that fails")["response"].as_str().unwrap()).pop().unwrap();
    assert_eq!(difference(&expected, &last), None);
    assert!(!body.contains("[DONE]"));
    lab.server.ended().await;
    lab.get("/health").await.error(503, "unavailable");
}
