//! Tools, schemas and stop strings, with models that say a given text.

use fleetune_serve::ServerOptions;
use fleetune_test_support::FamilyTemplate;
use serde_json::{Value, json};

use crate::families::{scripted, trained_lab};
use crate::lab::{CHAT, Lab, TEXT, chat, copy_folder, fixture, joined, options, text, with};

pub(crate) const CALL: [&str; 3] = [
    "Sure.<tool_call>\n{\"name\": \"f\", \"arguments\": {\"input\": \"",
    "kelvin",
    "\"}}\n</tool_call>",
];

/// Returns a template that writes everything, and shows its notation by `marks`.
pub(crate) fn marked(marks: &str) -> FamilyTemplate {
    let turns = "{% for m in messages %}{{ m | tojson }}{{ eos_token }}{% endfor %}>";
    let source = format!("{{# {marks} #}}{{{{ tools or '' }}}}{turns}");
    FamilyTemplate { source, ..FamilyTemplate::like_lfm2() }
}

fn tool(name: &str, input: &Value, strict: bool) -> Value {
    let parameters = json!({"properties": {"input": input}, "required": ["input"], "additionalProperties": false});
    json!({"type": "function", "function": {"name": name, "parameters": parameters, "strict": strict}})
}

fn asking(more: Value) -> Value {
    chat(with(json!({"parallel_tool_calls": false, "max_tokens": 150}), more))
}

#[tokio::test]
async fn a_request_without_tools_gets_those_of_the_training() {
    let [own, other] = ["f", "g"].map(|name| [tool(name, &json!({"type": "string"}), false)]);
    let model = tempfile::tempdir().unwrap();
    copy_folder(&fixture("models/tiny-llama"), model.path());
    marked("<tool_call>").write_tokenizer(model.path());
    let saved = json!({"tools": own}).to_string();
    std::fs::write(model.path().join("prompt_format.json"), saved).unwrap();
    let lab = Lab::with(ServerOptions { model: model.path().into(), ..options() });
    let prompt = async |more| lab.post("/tokenize", chat(more)).await.json()["tokens"].take();

    let trained = prompt(json!({"tools": own})).await;
    assert_eq!(prompt(json!({})).await, trained);
    assert_eq!(prompt(json!({"tool_choice": "none"})).await, trained);
    assert_ne!(prompt(json!({"tools": []})).await, trained);
    assert_ne!(prompt(json!({"tools": other})).await, trained);
}

#[tokio::test]
async fn a_choice_without_tools_is_among_those_of_the_training() {
    let own = ["f", "g"].map(|name| tool(name, &json!({"const": 1}), true));
    let (lab, _) = trained_lab(&marked("<tool_call>"), &json!({"tools": own}));
    let named = |name: &str| json!({"type": "function", "function": {"name": name}});
    for (choice, names) in
        [(json!("required"), &["f", "g"][..]), (named("f"), &["f"]), (named("g"), &["g"])]
    {
        let answer = lab.choice(CHAT, asking(json!({"tool_choice": choice}))).await;
        let called = &answer["message"]["tool_calls"][0]["function"]["name"];
        assert!(names.iter().any(|name| called == name), "{answer}");
    }
    for more in
        [json!({"tool_choice": named("h")}), json!({"tool_choice": "required", "tools": []})]
    {
        let reply = lab.post(CHAT, asking(more)).await;
        assert_eq!(reply.error(400, "invalid_value")["param"], "tool_choice");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn strict_holds_for_calls_that_the_model_chooses_in_every_notation() {
    for (marks, head, tail) in [
        ("<tool_call>", CALL[0], CALL[2]),
        ("<tool_call> <think>", &format!("<think>A <tool_call>?</think>{}", CALL[0]), CALL[2]),
        ("", r#"{"type": "function", "name": "f", "parameters": {"input": ""#, "\"}}"),
        ("", r#"{"arguments": {"input": ""#, r#""}, "name": "f"}"#),
        (
            "<function= <parameter=",
            "Sure.<tool_call>\n<function=f>\n<parameter=input>\n",
            "\n</parameter>\n</function>\n</tool_call>",
        ),
        ("<|tool_call> <tool_call|>", "<|tool_call>call:f{input:<|\"|>", "<|\"|>}<tool_call|>"),
        ("[TOOL_CALLS] [ARGS]", r#"[TOOL_CALLS]f[ARGS]{"input": ""#, "\"}"),
        ("[TOOL_CALLS]", r#"[TOOL_CALLS] [{"name": "f", "arguments": {"input": ""#, "\"}}]"),
        ("List of tools: <|im_start|>", "<|tool_call_start|>[f(input=\"", "\")]<|tool_call_end|>"),
        ("<function_calls></function_calls>", "<function_calls>f(input=\"", "\")</function_calls>"),
        (
            "<|channel|><|message|>",
            r#"<|channel|>commentary to=functions.f <|constrain|>json<|message|>{"input": ""#,
            "\"}",
        ),
    ] {
        let lab = scripted(&marked(marks), &[head, "kelvin", tail]);
        for (unit, strict, said) in
            [("C", false, "kelvin"), ("C", true, "C"), ("kelvin", true, "kelvin")]
        {
            let tools = [tool("f", &json!({"type": "string", "enum": [unit]}), strict)];
            let body = asking(json!({"tools": tools, "parallel_tool_calls": said == "kelvin"}));
            let answer = lab.post(CHAT, body).await.json();
            let call = &answer["choices"][0]["message"]["tool_calls"][0]["function"];
            assert_eq!(call["arguments"], json!({"input": said}).to_string(), "{head}: {answer}");
            // A valid call keeps its own tokens.
            assert!(
                said == "C" || answer["usage"]["completion_tokens"].as_u64() <= Some(4),
                "{answer}"
            );
        }
    }
}

#[tokio::test]
async fn a_strict_tool_leaves_other_answers_free() {
    for (marks, text) in
        [("", r#"{"name": "Ann"} <tool"#), ("<think>", "Yes."), ("<|channel|><|message|>", "No.")]
    {
        let body = asking(json!({"tools": [tool("f", &json!({}), true)]}));
        let choice = scripted(&marked(marks), &[text]).choice(CHAT, body).await;
        assert!(
            choice["message"]["content"] == text && choice["finish_reason"] == "stop",
            "{choice}"
        );
    }
}

#[tokio::test]
async fn allowed_and_custom_tools_are_called_and_taken_back() {
    let lab = scripted(&marked("<tool_call>"), &["<tool_call>", &CALL[0][16..], CALL[1], CALL[2]]);
    let tools = json!([{"type": "custom", "custom": {"name": "f"}}, tool("g", &json!({"const": 1}), false)]);
    let message = lab.choice(CHAT, asking(json!({"tools": tools}))).await["message"].take();
    assert_eq!(message["tool_calls"][0]["custom"], json!({"name": "f", "input": "kelvin"}));
    let choice = json!({"type": "allowed_tools", "allowed_tools": {"mode": "auto", "tools": [{"function": {"name": "g"}}]}});
    let other = lab.choice(CHAT, asking(json!({"tools": tools, "tool_choice": choice}))).await;
    assert_eq!(other["message"]["tool_calls"][0]["function"]["name"], "g");
    let messages = json!([
        message,
        {"role": "assistant", "tool_calls": [{"function": {"name": "g", "arguments": ""}}]},
        {"role": "assistant", "content": [{"type": "refusal", "refusal": "Never."}]},
    ]);
    let tokens = lab.post("/tokenize", json!({"messages": messages})).await.json();
    let prompt = lab.post("/detokenize", tokens).await.json()["prompt"].take();
    for part in [r#"{"input": "kelvin"}"#, r#""arguments": {}"#, r#""content": "Never.""#] {
        assert!(prompt.as_str().unwrap().contains(part), "{prompt}");
    }
}

#[tokio::test]
async fn only_a_strict_schema_must_be_enforced_whole() {
    let lab = scripted(&marked("<function= <parameter="), &[]);
    for schema in [
        json!({"type": "array", "uniqueItems": true}),
        json!({"type": "string", "format": "path"}),
        json!({"type": "object", "propertyNames": {"enum": ["a"]}}),
        json!({"oneOf": [{"type": "integer"}, {"type": "number"}]}),
    ] {
        for (strict, status) in [(false, 200), (true, 400)] {
            let format =
                json!({"type": "json_schema", "json_schema": {"schema": schema, "strict": strict}});
            let call = json!({"tools": [tool("f", &schema, strict)], "tool_choice": "required"});
            for body in [json!({"response_format": format}), call] {
                assert_eq!(lab.post(CHAT, chat(body)).await.status, status, "{schema}");
            }
        }
    }
}

#[tokio::test]
async fn a_dropped_message_is_refused_by_the_client_s_number() {
    let source =
        "{% for m in messages if m.content != 'lost' %}{{ m.content + eos_token }}{% endfor %}";
    let lab = scripted(&FamilyTemplate { source: source.into(), ..marked("") }, &[]);
    for role in ["user", "assistant"] {
        let messages =
            json!([{"role": "user", "content": "Go."}, {"role": role, "content": "lost"}]);
        let body = chat(json!({"messages": messages, "tools": [tool("f", &json!({}), false)]}));
        let error = lab.post(CHAT, body).await.error(400, "invalid_value").to_string();
        assert!(error.contains(&format!("drops what the {role} says in message 2;")), "{error}");
    }
}

#[tokio::test]
async fn stop_strings_skip_the_reasoning() {
    let lab =
        scripted(&marked("<think>"), &["<think>Add.\n\nCheck.", "</think>\n\n4.\n", "\nMore"]);
    for (stop, content) in [("\n\n", "4."), ("</think>", "")] {
        let choice = lab.choice(CHAT, chat(json!({"stop": stop}))).await;
        assert_eq!(choice["message"]["reasoning_content"], "Add.\n\nCheck.");
        assert!(
            choice["message"]["content"] == content && choice["stop_reason"] == stop,
            "{choice}"
        );
        let chunks = lab.post(CHAT, chat(json!({"stop": stop, "stream": true}))).await.chunks();
        assert_eq!(joined(&chunks, 0, "/delta/content"), content);
    }
}

#[tokio::test]
async fn fields_of_other_servers_have_their_effect_or_are_refused() {
    let lab = Lab::new();
    let greedy = lab.choice(CHAT, chat(json!({}))).await;
    assert_eq!(lab.choice(CHAT, chat(json!({"temperature": 2, "top_p": 0}))).await, greedy);
    for name in ["documents", "adapter_id", "mirostat"] {
        let reply = lab.post(CHAT, chat(json!({name: true}))).await;
        assert_eq!(reply.error(400, "unsupported_parameter")["param"], name);
    }
}

#[tokio::test]
async fn documents_reach_a_template_that_reads_them() {
    let lab = Lab::new();
    lab.install("rag", "ia3");
    let template = "{% for it in documents %}{{ it.text }}{% endfor %}{{ messages[0].content }}";
    std::fs::write(lab.folder("rag").join("chat_template.jinja"), template).unwrap();
    let asked = json!({"documents": [{"text": "Tea. "}], "return_token_ids": true});
    let plain = text(json!({"prompt": "Tea. Hello", "add_special_tokens": false}));
    let reply = lab.post(CHAT, chat(with(asked.clone(), json!({"model": "rag"})))).await.json();
    assert_eq!(reply["prompt_token_ids"], lab.post("/tokenize", plain).await.json()["tokens"]);
    let twice = json!({"model": "rag", "chat_template_kwargs": {"documents": [{"text": "Jam. "}]}});
    lab.post(CHAT, chat(with(asked.clone(), twice))).await.error(400, "unsupported_parameter");
    lab.post("/tokenize", text(asked.clone())).await.error(400, "unsupported_parameter");
    let refusal = lab.post(CHAT, chat(asked)).await.error(400, "unsupported_parameter");
    assert!(refusal["message"].as_str().unwrap().contains("does not read them"), "{refusal}");
}

#[tokio::test]
async fn log_probabilities_name_tokens_by_their_ids_on_request() {
    let lab = Lab::new();
    let asked = json!({"return_tokens_as_token_ids": true, "return_token_ids": true});
    for (route, body, pointer) in [
        (CHAT, chat(json!({"logprobs": true, "top_logprobs": 1})), "/content/0/token"),
        (TEXT, text(json!({"logprobs": 1})), "/tokens/0"),
    ] {
        let choice = lab.choice(route, with(body, asked.clone())).await;
        let name = json!(format!("token_id:{}", choice["token_ids"][0]));
        assert_eq!(choice["logprobs"].pointer(pointer), Some(&name), "{choice}");
    }
}
