//! Later turns of agents: references to earlier items, namespaces and replayed calls.

use fleetune_spec::Endpoint;
use serde_json::{Value, json};

use crate::families::scripted;
use crate::lab::{CHAT, Lab, Reply, chat, with};
use crate::tools::{CALL, marked};

const RESPONSES: &str = "/v1/responses";

fn user(text: &str) -> Value {
    json!({"role": "user", "content": text})
}

/// Returns a response, also of a stream.
async fn respond(lab: &Lab, fields: Value) -> Value {
    let is_stream = fields["stream"] == true;
    let reply = lab.post(RESPONSES, with(json!({"temperature": 0}), fields)).await;
    if !is_stream {
        return reply.json();
    }
    let (_, last) = reply.body.rsplit_once("\ndata: ").expect(&reply.body);
    serde_json::from_str::<Value>(last).unwrap()["response"].take()
}

async fn input_tokens(lab: &Lab, fields: Value) -> u64 {
    respond(lab, fields).await["usage"]["input_tokens"].as_u64().unwrap()
}

#[tokio::test]
async fn references_give_the_prompt_of_the_whole_conversation() {
    let lab = scripted(&marked("<think>"), &["<think>Hm", "m.</think>", "Good day."]);
    for stream in [false, true] {
        let first = json!({"instructions": "Be brief.", "input": "Hi", "stream": stream});
        let first = respond(&lab, first).await;
        let [thought, said] = [0, 1].map(|at| &first["output"][at]);
        let [to_thought, to_said] =
            [thought, said].map(|item| json!({"type": "item_reference", "id": item["id"]}));
        let whole = json!({"input": [user("Hi"), thought, said, user("More")]});
        let expected = input_tokens(&lab, whole).await;
        for short in [
            json!({"input": [user("Hi"), to_thought, to_said, user("More")]}),
            json!({"previous_response_id": first["id"], "input": "More", "store": true}),
        ] {
            assert_eq!(input_tokens(&lab, short).await, expected);
        }
    }
    lab.until_idle().await;
}

#[tokio::test]
async fn an_unresolved_reference_names_store_false() {
    let lab = scripted(&marked(""), &["Good day."]);
    let first = respond(&lab, json!({"input": "Hi", "store": false})).await;
    let reference = json!({"type": "item_reference", "id": first["output"][0]["id"]});
    for (body, code) in [
        (json!({"input": [reference]}), "item_not_found"),
        (json!({"previous_response_id": first["id"]}), "previous_response_not_found"),
    ] {
        // Without its routes, a server stores nothing.
        let direct = lab.server.answer(Endpoint::Responses, 0, body.to_string().into(), None);
        let direct = Reply::of(direct.await).await.error(400, "unsupported_parameter");
        for error in [direct, lab.post(RESPONSES, body).await.error(400, code)] {
            assert!(error.to_string().contains("`store: false`"), "{error}");
        }
    }
}

#[tokio::test]
async fn a_call_has_its_namespace_and_is_replayed_with_it() {
    let head = CALL[0].replace("\"f\"", "\"sky.f\"");
    let lab = scripted(&marked("<tool_call>"), &[head.as_str(), CALL[1], CALL[2]]);
    let function = |name: &str| json!({"type": "function", "name": name});
    let space = |name: &str| json!({"type": "namespace", "name": name, "tools": [function("f")]});
    let tools = json!([function("f"), space("sea"), space("sky")]);
    for stream in [false, true] {
        let first = respond(&lab, json!({"input": "Hi", "tools": tools, "stream": stream})).await;
        let call = &first["output"][1];
        assert!(call["name"] == "f" && call["namespace"] == "sky", "{first}");
        let seen = with(call.clone(), json!({"name": "sky.f", "namespace": null}));
        assert_eq!(
            input_tokens(&lab, json!({"input": [user("Hi"), call]})).await,
            input_tokens(&lab, json!({"input": [user("Hi"), seen]})).await
        );
    }
    for choice in [function("sea.f"), with(function("f"), json!({"namespace": "sea"}))] {
        let forced =
            respond(&lab, json!({"input": "Hi", "tools": tools, "tool_choice": choice})).await;
        assert_eq!(forced["output"][0]["namespace"], "sea", "{forced}");
    }
    for (tools, part) in [
        (json!([function("sky.f"), space("sky")]), "several `tools` have the name `sky.f`"),
        (json!([space("")]), "`tools[0]` is a namespace, expected a `name`"),
        (json!([with(space("sky"), json!({"tools": [space("in")]}))]), "`tools[0].tools[0]`"),
        (json!([with(space("sky"), json!({"tools": vec![function("f"); 129]}))]), "at most 128"),
    ] {
        let reply = lab.post(RESPONSES, json!({"input": "Hi", "tools": tools})).await;
        assert!(reply.status == 400 && reply.body.contains(part), "{}", reply.body);
    }
}

#[tokio::test]
async fn a_broken_call_is_taken_back_but_not_a_chained_output_without_a_call() {
    let lab = scripted(&marked("<tool_call>"), &["Sorry."]);
    let input = json!([
        user("Hi"),
        {"type": "function_call", "call_id": "a", "name": "f", "arguments": "{\"city\": \"Os"},
        {"type": "function_call_output", "call_id": "a", "output": "Try again."},
    ]);
    let response = respond(&lab, json!({"input": input})).await;
    assert_eq!(response["output"][0]["content"][0]["text"], "Sorry.");

    // An output of no call is refused only beside a reference, which no release took.
    let output = json!({"type": "function_call_output", "call_id": "b", "output": "3"});
    let whole = respond(&lab, json!({"input": [input[0], input[1], output]})).await;
    assert_eq!(whole["status"], "completed");
    let chained = json!({"previous_response_id": response["id"], "input": [output]});
    let error = lab.post(RESPONSES, chained).await.error(400, "invalid_value");
    assert!(error.to_string().contains("`input[0]` has a `call_id` of no call"), "{error}");
}

#[tokio::test]
async fn fields_of_other_servers_are_followed_and_odd_values_ignored() {
    let mut family = marked("");
    family.source += "{{ 'plain' if enable_thinking is false }}";
    let lab = scripted(&family, &[]);
    let count = async |more| lab.post("/tokenize", chat(more)).await.json()["count"].take();
    let off = count(json!({"chat_template_kwargs": {"enable_thinking": false}})).await;
    assert_eq!(count(json!({"enable_thinking": false})).await, off);
    assert_ne!(count(json!({"enable_thinking": "no"})).await, off);
    let format = json!({"type": "json_object", "schema": {"const": "42"}});
    let choice = lab.choice(CHAT, chat(json!({"response_format": format}))).await;
    assert_eq!(choice["message"]["content"], "\"42\"");
}
