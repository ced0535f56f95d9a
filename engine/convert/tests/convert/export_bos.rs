//! A GGUF file begins texts and chats with the tokens that training takes from its folder.

use std::fs;
use std::path::Path;

use fleetune_convert::export::{FileType, export_model};
use fleetune_data::{ChatTemplate, Conversation, Tokenizer};
use serde_json::{Value, json};

/// Copies tiny Llama, whose `config.json` names BOS 1, to `folder`. Its post-processor adds `added`,
/// its `tokenizer_config.json` names `named`, and its template writes that.
fn write_model(folder: &Path, added: &[u32], named: Option<&str>) {
    let source =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/models/tiny-llama");
    for file in ["config.json", "model.safetensors"] {
        fs::write(folder.join(file), fs::read(source.join(file)).unwrap()).unwrap();
    }
    let tokenizer = fs::read(source.join("tokenizer.json")).unwrap();
    let mut tokenizer: Value = serde_json::from_slice(&tokenizer).unwrap();
    let single = json!([{"SpecialToken": {"id": "bos", "type_id": 0}}, {"Sequence": {"id": "A", "type_id": 0}}]);
    let bos = json!({"id": "bos", "ids": added, "tokens": vec![""; added.len()]});
    tokenizer["post_processor"] = json!({"type": "TemplateProcessing", "single": single, "pair": single, "special_tokens": {"bos": bos}});
    fs::write(folder.join("tokenizer.json"), tokenizer.to_string()).unwrap();
    let template =
        "\n{{ bos_token }}{% for m in messages %}{{ m.content + eos_token }}{% endfor %}";
    let config = json!({"bos_token": named, "eos_token": "<|im_end|>", "chat_template": template});
    fs::write(folder.join("tokenizer_config.json"), config.to_string()).unwrap();
}

/// Returns the tokens before a text, and those of a prompt.
fn beginnings(model: &Path) -> (Vec<u32>, Vec<u32>) {
    let tokenizer = Tokenizer::load(model).unwrap();
    let template = ChatTemplate::of(&tokenizer).unwrap().unwrap();
    let prompt = template.prompt(&Conversation::question("Hi"), &tokenizer).unwrap();
    (tokenizer.prefix_ids().to_vec(), prompt)
}

#[test]
fn bos_is_that_of_training_wherever_it_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let (model, file) = (folder.path(), folder.path().join("model.gguf"));
    for added in [&[][..], &[0]] {
        for named in [None, Some("<|endoftext|>"), Some("<|im_start|>")] {
            write_model(model, added, named);
            export_model(model, &file, FileType::F32).unwrap();
            assert_eq!(beginnings(model).0, added);
            assert_eq!(beginnings(&file), beginnings(model), "{added:?} {named:?}");
        }
    }
    write_model(model, &[0, 1], None);
    let refused = export_model(model, &file, FileType::F32).unwrap_err().to_string();
    assert!(
        refused.contains("begins texts with 2 tokens, but GGUF can name only one"),
        "{refused}"
    );
}
