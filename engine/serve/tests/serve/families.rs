//! The chat route with the templates of published models. The model has random weights, so grammars and biases make it
//! write their markup.

use std::path::Path;

use fleetune_data::Tokenizer;
use fleetune_serve::ServerOptions;
use fleetune_spec::DecodeLimits;
use fleetune_test_support::FamilyTemplate;
use serde_json::{Map, Value, json};

use crate::lab::{CHAT, Lab, chat, copy_folder, fixture, joined, options, with};

/// Starts a server with a family's template, and a context that holds it in tokens of one byte.
fn lab(family: &FamilyTemplate) -> (Lab, Tokenizer) {
    trained_lab(family, &json!({}))
}

/// Starts such a server for a model that was trained with `prompting`.
pub(crate) fn trained_lab(family: &FamilyTemplate, prompting: &Value) -> (Lab, Tokenizer) {
    edited_lab(family, |model| {
        std::fs::write(model.join("prompt_format.json"), prompting.to_string()).unwrap();
    })
}

/// Starts such a server for a model that answers everything with these different texts, a token each. After any other
/// token it begins again.
pub(crate) fn scripted(family: &FamilyTemplate, script: &[&str]) -> Lab {
    const WIDTH: usize = 64;
    let edit = |model: &Path| {
        let mut tokenizer = Tokenizer::load(model).unwrap();
        let first = tokenizer.vocab_size();
        tokenizer
            .add_tokens(&Vec::from_iter(script.iter().copied().map(String::from)), &[])
            .unwrap();
        std::fs::write(model.join("tokenizer.json"), tokenizer.to_json().unwrap().to_string())
            .unwrap();
        let place = |id: usize| id.checked_sub(first).filter(|at| *at < script.len());
        let end = tokenizer.eos().unwrap().id as usize;
        let path = model.join("model.safetensors");
        let mut file = std::fs::read(&path).unwrap();
        let start = 8 + u64::from_le_bytes(file[..8].try_into().unwrap()) as usize;
        let header: Map<String, Value> = serde_json::from_slice(&file[8..start]).unwrap();
        for (name, tensor) in header.iter().filter(|(_, it)| it["dtype"] == "F32") {
            let [from, to] =
                [0, 1].map(|i| start + tensor["data_offsets"][i].as_u64().unwrap() as usize);
            // Blocks add nothing, so the embedding of a token selects the next one.
            for (i, number) in file[from..to].as_chunks_mut::<4>().0.iter_mut().enumerate() {
                let (id, column) = (i / WIDTH, i % WIDTH);
                let is_one = match name.as_str() {
                    "model.embed_tokens.weight" => column == place(id).map_or(0, |at| at + 1),
                    "lm_head.weight" => {
                        place(id) == Some(column) || (id, column) == (end, script.len())
                    }
                    other => other == "model.norm.weight",
                };
                number.copy_from_slice(&f32::from(is_one).to_le_bytes());
            }
        }
        std::fs::write(path, file).unwrap();
    };
    edited_lab(family, edit).0
}

fn edited_lab(family: &FamilyTemplate, edit: impl FnOnce(&Path)) -> (Lab, Tokenizer) {
    let model = tempfile::tempdir().unwrap();
    copy_folder(&fixture("models/tiny-llama"), model.path());
    family.write_tokenizer(model.path());
    edit(model.path());
    let path = model.path().join("config.json");
    let mut config: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    config["max_position_embeddings"] = 4096.into();
    std::fs::write(path, config.to_string()).unwrap();
    let limits = DecodeLimits { context_tokens: 4096, cache_tokens: 8192, ..options().limits };
    let lab = Lab::with(ServerOptions { model: model.path().into(), limits, ..options() });
    (lab, Tokenizer::load(model.path()).unwrap())
}

/// Returns a `logit_bias` for texts of one token each.
fn biases(tokenizer: &Tokenizer, texts: &[(&str, i32)]) -> Map<String, Value> {
    let bias = |(text, bias): &(&str, i32)| match tokenizer.encode_with_specials(text).unwrap()[..]
    {
        [id] => Some((id.to_string(), (*bias).into())),
        _ => None,
    };
    texts.iter().filter_map(bias).collect()
}

async fn check_required_calls(family: FamilyTemplate, mark: &str) {
    let (lab, tokenizer) = lab(&family);
    let plain = json!({
        "properties": {"city": {"type": "string", "enum": ["12", "Ås"]}, "days": {"$ref": "#/$defs/days"}, "metric": {"type": "boolean"}},
        "required": ["city", "days"],
        "additionalProperties": false,
        "$defs": {"days": {"type": "integer", "minimum": 1, "maximum": 9}},
    });
    let indirect = json!({"allOf": [plain], "$defs": plain["$defs"]});
    for (parameters, is_plain) in [(plain, true), (indirect, false)] {
        let body = chat(json!({
            "tools": [{"type": "function", "function": {"name": "f", "parameters": parameters}}],
            "tool_choice": {"type": "function", "function": {"name": "f"}},
            "reasoning_effort": "none",
            "logit_bias": biases(&tokenizer, &[(" ", 50), ("<", -50), ("[", -50), ("[THINK]", -100), ("<|channel>", -100)]),
            "max_tokens": 200,
            "return_token_ids": true,
        }));
        let choice = lab.choice(CHAT, body).await;
        let ids: Vec<u32> = serde_json::from_value(choice["token_ids"].clone()).unwrap();
        let text = tokenizer.decode(&ids).unwrap();
        assert_eq!(choice["finish_reason"], "tool_calls", "{text}");
        assert!(
            choice["message"]["content"].is_null() && (!is_plain || text.contains(mark)),
            "{text}"
        );
        let arguments =
            choice["message"]["tool_calls"][0]["function"]["arguments"].as_str().unwrap();
        let arguments: Value = serde_json::from_str(arguments).unwrap();
        assert!(
            (arguments["city"] == "12" || arguments["city"] == "Ås") && arguments["days"].is_u64(),
            "{text}"
        );
    }
}

#[tokio::test]
async fn required_calls_are_in_xml() {
    let mut family = FamilyTemplate::named("qwen3_5_think");
    // Its instructions would make the prompt a thousand tokens longer.
    family.source.insert_str(0, "{{ tools[0].function.name if tools }}{% set tools = none %}");
    check_required_calls(family, "<parameter=city>\n").await;
}

#[tokio::test]
async fn required_calls_are_in_python() {
    check_required_calls(FamilyTemplate::like_lfm2(), "<|tool_call_start|>[f(city=").await;
    check_required_calls(FamilyTemplate::named("olmo3_instruct"), "<function_calls>f(city=").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn required_calls_are_between_special_tokens() {
    check_required_calls(FamilyTemplate::named("gemma4_v10"), "call:f{city:<|\"|>").await;
    check_required_calls(FamilyTemplate::named("mistral_v13"), "[TOOL_CALLS]f[ARGS]{").await;
    let mut listing = FamilyTemplate::named("mistral_v13");
    listing.source = listing.source.replace("[ARGS]", "");
    check_required_calls(listing, "[TOOL_CALLS] [{\"name\": \"f\"").await;
    check_required_calls(FamilyTemplate::named("gptoss"), "to=functions.f").await;
}

#[tokio::test]
async fn reasoning_comes_apart_whole_and_streamed() {
    let (lab, tokenizer) = lab(&FamilyTemplate::named("qwen3_5_think"));
    let body = chat(json!({"logit_bias": biases(&tokenizer, &[("a", 100)]), "max_tokens": 3}));
    let message = &lab.choice(CHAT, body.clone()).await["message"];
    assert_eq!(*message, json!({"role": "assistant", "content": "", "reasoning_content": "aaa"}));
    let chunks = lab.post(CHAT, with(body.clone(), json!({"stream": true}))).await.chunks();
    assert_eq!(
        ["/delta/reasoning_content", "/delta/content"].map(|at| joined(&chunks, 0, at)),
        ["aaa", ""]
    );
    let message =
        &lab.choice(CHAT, with(body, json!({"reasoning_effort": "none"}))).await["message"];
    assert_eq!(*message, json!({"role": "assistant", "content": "aaa"}));
}

#[tokio::test]
async fn a_schema_applies_after_the_reasoning() {
    let mut family = FamilyTemplate::named("qwen3_5_think");
    family.reference["specials"].as_array_mut().unwrap().push("</think>".into());
    let format =
        json!({"type": "json_schema", "json_schema": {"name": "s", "schema": {"const": "cold"}}});
    for (family, mark, written) in [
        (family, "</think>", "</think>"),
        (FamilyTemplate::named("gptoss"), "f", "<|channel|>final<|message|>"),
    ] {
        let (lab, tokenizer) = lab(&family);
        let bias = biases(&tokenizer, &[(mark, 100)]);
        let body = chat(
            json!({"response_format": format, "logit_bias": bias, "max_tokens": 60, "return_token_ids": true}),
        );
        let choice = lab.choice(CHAT, body).await;
        let ids: Vec<u32> = serde_json::from_value(choice["token_ids"].clone()).unwrap();
        assert!(tokenizer.decode(&ids).unwrap().starts_with(written), "{choice}");
        assert_eq!(choice["message"]["content"], "\"cold\"", "{choice}");
    }
}

#[tokio::test]
async fn a_free_text_ends_with_its_quotation_mark() {
    let (lab, tokenizer) = lab(&FamilyTemplate::named("gemma4_v10"));
    let parameters = json!({"properties": {"a": {"type": "string"}, "b": {"type": "string"}}, "required": ["b"]});
    let body = chat(json!({
        "tools": [{"type": "function", "function": {"name": "f", "parameters": parameters}}],
        "tool_choice": "required",
        "parallel_tool_calls": false,
        "logit_bias": biases(&tokenizer, &[("<|\"|>", 100), ("a", 50)]),
        "max_tokens": 60,
    }));
    let choice = lab.choice(CHAT, body).await;
    assert_eq!(
        choice["message"]["tool_calls"][0]["function"]["arguments"], r#"{"a":"","b":""}"#,
        "{choice}"
    );
}

#[tokio::test]
async fn gpt_oss_takes_its_own_call_back() {
    let (lab, tokenizer) = lab(&FamilyTemplate::named("gptoss"));
    let call = json!({"id": "a", "type": "function", "function": {"name": "f", "arguments": "{}"}});
    let messages = json!([
        {"role": "user", "content": "Go."},
        {"role": "assistant", "reasoning_content": "Hm.", "content": "I look.", "tool_calls": [call]},
        {"role": "tool", "tool_call_id": "a", "content": "3"},
    ]);
    let body = json!({"messages": messages, "reasoning_effort": "high", "max_tokens": 1, "return_token_ids": true});
    let ids: Vec<u32> =
        serde_json::from_value(lab.post(CHAT, body).await.json()["prompt_token_ids"].take())
            .unwrap();
    let prompt = tokenizer.decode(&ids).unwrap();
    assert!(
        prompt.contains("Reasoning: high")
            && prompt.contains("analysis<|message|>Hm.\nI look.<|end|>"),
        "{prompt}"
    );
}

#[tokio::test]
async fn columns_are_asked_through_the_layout_and_messages_are_not() {
    let source =
        "{% for m in messages %}{{ m.role }}: {{ m.content + eos_token }}{% endfor %}{{ mood }}";
    let family = FamilyTemplate { source: source.into(), ..FamilyTemplate::like_lfm2() };
    let prompting = json!({
        "system_prompt": "Be brief.",
        "chat_template_kwargs": {"mood": "sad"},
        "prompt_template": "Rate {{ review }}",
        "completion_template": "{{ label }}",
    });
    let (lab, tokenizer) = trained_lab(&family, &prompting);
    let (row, tools) = (json!({"review": "it"}), json!([{"function": {"name": "f"}}]));
    for (body, after_system, end) in [
        (json!({"columns": row}), "<|im_end|>", "user: Rate it<|im_end|>sad"),
        (
            json!({"columns": row, "messages": [], "chat_template_kwargs": {"mood": "glad"}}),
            "",
            "it<|im_end|>glad",
        ),
        (json!({"columns": row, "tools": tools}), "\n\nYou can call", "user: Rate it<|im_end|>sad"),
        (chat(json!({"tools": tools})), "\n\nYou can call", "user: Hello<|im_end|>sad"),
    ] {
        let body = with(body, json!({"max_tokens": 1, "return_token_ids": true}));
        let ids = lab.post(CHAT, body).await.json()["prompt_token_ids"].take();
        let prompt = tokenizer.decode(&serde_json::from_value::<Vec<u32>>(ids).unwrap()).unwrap();
        assert!(
            prompt.starts_with(&format!("system: Be brief.{after_system}"))
                && prompt.ends_with(end),
            "{prompt}"
        );
    }
    for (body, part) in [
        (chat(json!({"columns": row})), "leave `messages` out"),
        (json!({"columns": {"reviw": "it"}}), "review"),
        (json!({"columns": "it"}), "an object"),
        (json!({"columns": {"review": "it", "tools": tools}}), "send them as `tools`"),
    ] {
        let error = lab.post(CHAT, body).await.error(400, "invalid_value");
        assert!(
            error["param"] == "columns" && error["message"].as_str().unwrap().contains(part),
            "{error}"
        );
    }
}

#[tokio::test]
async fn empty_turns_in_columns_are_counted_before_they_are_read() {
    let row = json!({"question": "a", "history": vec![["", ""]; 2000]});
    let error =
        Lab::new().post(CHAT, json!({"columns": row})).await.error(400, "context_length_exceeded");
    assert!(error["message"].as_str().unwrap().contains("6000 items"), "{error}");
}

#[tokio::test]
async fn without_a_template_only_one_message_is_taken() {
    let remove = |model: &Path| std::fs::remove_file(model.join("chat_template.jinja")).unwrap();
    let (lab, _) = edited_lab(&FamilyTemplate::like_lfm2(), remove);
    lab.choice(CHAT, chat(json!({}))).await;
    let two = json!({"messages": vec![json!({"role": "user", "content": "a"}); 2]});
    for more in [two, json!({"tools": [{"function": {"name": "f"}}]})] {
        let error = lab.post(CHAT, chat(more)).await.error(400, "invalid_value").to_string();
        assert!(error.contains("no chat template"), "{error}");
    }
}

#[tokio::test]
async fn media_are_refused() {
    let lab = Lab::new();
    for (message, expected) in [
        (json!({"content": [{"type": "image_url", "image_url": {"url": "data:,"}}]}), "an image"),
        (json!({"content": [{"type": "input_audio", "input_audio": {}}]}), "audio"),
        (json!({"content": [{"type": "video_url", "video_url": {"url": "data:,"}}]}), "a video"),
        (json!({"content": "What is it?", "images": ["AAAA"]}), "an image"),
    ] {
        let body = chat(json!({"messages": [with(message, json!({"role": "user"}))]}));
        let error = lab.post(CHAT, body).await.error(400, "invalid_value");
        let why = error["message"].as_str().unwrap();
        assert!(why.contains(expected), "{why}");
    }
}
