//! Chat templates of published models, with what transformers and TRL make of them (`tests/fixtures/templates`).

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

/// Control tokens and bytes at the start of the vocabulary of the tiny models.
const BYTE_TOKENS: usize = 259;

/// A chat template with its special tokens.
#[derive(Clone, Debug)]
pub struct FamilyTemplate {
    pub name: String,
    pub source: String,
    /// `bos`, `eos`, `specials` and `cases`, as `make_rendered.py` writes them.
    pub reference: Value,
}

fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures")
}

impl FamilyTemplate {
    /// Returns the published templates.
    pub fn published() -> Vec<Self> {
        let read =
            |name: &str| fs::read_to_string(fixtures().join("templates").join(name)).unwrap();
        let family = |line: &str| {
            let reference: Value = serde_json::from_str(line).unwrap();
            let name = reference["name"].as_str().unwrap().to_owned();
            Self { source: read(&format!("{name}.jinja")), name, reference }
        };
        read("rendered.jsonl").lines().map(family).collect()
    }

    /// Returns the published template of this name.
    pub fn named(name: &str) -> Self {
        Self::published().into_iter().find(|family| family.name == name).expect(name)
    }

    /// Returns a template that lists tools and ignores calls, as that of LFM2 does. The licence of the original keeps
    /// it out of the fixtures.
    pub fn like_lfm2() -> Self {
        let source = "{% if tools %}List of tools: {{ tools | tojson }}{% endif %}\
            {% for m in messages %}<|im_start|>{{ m.role + '\n' + m.content }}<|im_end|>{% endfor %}\
            {% if add_generation_prompt %}{{ '<|im_start|>assistant\n' }}{% endif %}";
        let specials = ["<|tool_call_start|>", "<|tool_call_end|>"];
        let reference = json!({"eos": "<|im_end|>", "specials": specials});
        Self { name: "lfm2".into(), source: source.into(), reference }
    }

    /// Writes the template into `folder`, with a tokenizer of bytes and special tokens that fits the tiny models.
    pub fn write_tokenizer(&self, folder: &Path) {
        let tiny = fs::read(fixtures().join("models/tiny-llama/tokenizer.json")).unwrap();
        let mut file: Value = serde_json::from_slice(&tiny).unwrap();
        let vocab = file["model"]["vocab"].as_object_mut().unwrap();
        vocab.retain(|_, id| id.as_u64().unwrap() < BYTE_TOKENS as u64);
        let specials = self.reference["specials"].as_array().unwrap().iter();
        let new: Vec<_> = specials.filter(|it| !vocab.contains_key(it.as_str().unwrap())).collect();
        for (id, text) in (BYTE_TOKENS..).zip(new) {
            let mut token = file["added_tokens"][0].clone();
            (token["id"], token["content"]) = (id.into(), text.clone());
            file["added_tokens"].as_array_mut().unwrap().push(token);
        }
        file["model"]["merges"] = json!([]);
        let config =
            json!({"bos_token": self.reference["bos"], "eos_token": self.reference["eos"]});
        fs::write(folder.join("tokenizer.json"), file.to_string()).unwrap();
        fs::write(folder.join("tokenizer_config.json"), config.to_string()).unwrap();
        fs::write(folder.join("chat_template.jinja"), &self.source).unwrap();
    }
}
