//! Folders of multimodal models, and rows with media.

use std::fs;

use fleetune_data::{ChatTemplate, Conversation, Tokenizer};
use serde_json::{Map, Value, json};

use crate::bench::{Bench, fixtures};

#[test]
fn the_template_is_found_in_the_files_of_a_processor() {
    let folder = tempfile::tempdir().unwrap();
    fs::copy(fixtures().join("smollm2/tokenizer.json"), folder.path().join("tokenizer.json"))
        .unwrap();
    fs::write(folder.path().join("tekken.json"), "not read").unwrap();
    for name in ["processor_config.json", "chat_template.json", "tokenizer_config.json"] {
        let path = folder.path().join(name);
        fs::write(&path, json!({"chat_template": name}).to_string()).unwrap();
        assert_eq!(Tokenizer::load(folder.path()).unwrap().chat_template(), Some((name, &*path)));
    }
}

/// The template is SmolVLM's as TRL 1.20 has it, by Hugging Face under the Apache License 2.0. It
/// writes nothing of a `content` that is a string. The text is what `apply_chat_template` of
/// transformers 5.27 makes of the parts.
#[test]
fn a_template_that_reads_only_parts_gets_them() {
    let mut tokenizer = Bench::new().tokenizer;
    tokenizer.use_chat_template(&fixtures().join("smolvlm.jinja")).unwrap();
    let template = ChatTemplate::of(&tokenizer).unwrap().unwrap();
    let parts = |texts: [&str; 2]| json!(texts.map(|text| json!({"type": "text", "text": text})));
    for [system, question] in [
        [parts(["Be ", "brief."]), parts(["How many ", "legs?"])],
        [json!("Be brief."), json!("How many legs?")],
    ] {
        let messages = [
            json!({"role": "system", "content": system}),
            json!({"role": "user", "content": question}),
        ];
        let conversation = Conversation::read(&messages, &[], Map::new()).unwrap();
        assert_eq!(
            template.prompt_text(&conversation).unwrap(),
            "<|im_start|>System: Be brief.<end_of_utterance>\nUser: How many legs?<end_of_utterance>\nAssistant:"
        );
    }
}

#[test]
fn rows_with_audio_or_video_are_refused() {
    let bench = Bench::new();
    let row = |question: Value| json!({"messages": [question, {"role": "assistant", "content": "A cat."}]});
    let with = |mut object: Value, key: &str, value: Value| {
        object[key] = value;
        object
    };
    let question = json!({"role": "user", "content": "What is it?"});
    let part = |part| {
        row(json!({"role": "user", "content": [{"type": "text", "text": "What is it?"}, part]}))
    };
    for (row, expected) in [
        (part(json!({"type": "input_audio", "input_audio": {"data": ""}})), "not text but audio"),
        (part(json!({"type": "video", "path": "a.mp4"})), "not text but a video"),
        (
            row(with(question.clone(), "audios", json!(["a.wav"]))),
            "`messages[0]` has audio as `audios`",
        ),
        (with(row(question.clone()), "Videos", json!(["a.mp4"])), "column `Videos` has a video"),
        (
            json!({"prompt": "Who?", "completion": "I.", "audio": "a.wav"}),
            "column `audio` has audio",
        ),
    ] {
        let refusal = bench.refusal(row.to_string(), "");
        assert!(
            refusal.contains(expected) && refusal.contains("only text and images are supported"),
            "{refusal}"
        );
    }
    // Column stores pad rows without media.
    let padded =
        with(part(json!({"type": "text", "text": "", "image": null})), "images", json!([]));
    assert_eq!(
        bench.preview(&padded.to_string(), ""),
        bench.preview(&row(question).to_string(), "")
    );
}
