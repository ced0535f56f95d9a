//! Fleet with tiny models and rows for every task.

use std::fs;
use std::path::PathBuf;

use fleetune_test_support::FamilyTemplate;
use fleetune_tests::{Sandbox, fixture};
use serde_json::{Map, Value, json};

use crate::PROGRAM;
use crate::serving::{Api, read};

/// Keys of every recipe.
const COMMON: &str = "name=run model_name_or_path=base dataset_name=rows.jsonl max_steps=2 \
    per_device_train_batch_size=2 learning_rate=0.01";

/// Reads words of the form `KEY=VALUE`. A value that is no JSON is text.
pub(super) fn keys(words: &str) -> Map<String, Value> {
    let pairs = words.split_whitespace().map(|word| word.split_once('=').expect(word));
    let value = |text: &str| serde_json::from_str(text).unwrap_or_else(|_| text.into());
    pairs.map(|(key, text)| (key.to_owned(), value(text))).collect()
}

/// Returns the recipe with these words. A later word wins, and `null` removes its key.
pub(super) fn recipe(words: &str) -> Value {
    let mut recipe = keys(&format!("{COMMON} {words}"));
    recipe.retain(|_, value| !value.is_null());
    recipe.into()
}

/// Returns these words as flags.
pub(super) fn set(words: &str) -> String {
    Vec::from_iter(words.split_whitespace().map(|word| format!("--set {word}"))).join(" ")
}

pub(super) struct Lab(pub(super) Sandbox);

impl Lab {
    /// Starts a fleet without agents.
    pub(super) fn new() -> Self {
        let lab = Self(Sandbox::new(PROGRAM));
        lab.model("base", "models/tiny-llama");
        lab.model("other", "models/tiny-qwen2");
        let turn = |role: &str, text: &str| json!({"role": role, "content": text});
        let chat = |answer: &'static str| move |it: &str| json!({"messages": [turn("user", it), turn("assistant", answer)]});
        lab.rows("rows.jsonl", chat("blue"));
        lab.rows("more.jsonl", chat("gold"));
        lab.rows("set/a.jsonl", chat("red"));
        lab.rows("set/b.jsonl", chat("grey"));
        let configs = "- {config_name: a, data_files: a.jsonl, default: true}\n\
            - {config_name: b, data_files: b.jsonl}";
        lab.write("set/README.md", format!("---\nconfigs:\n{configs}\n---\n"));
        lab.rows("pairs.jsonl", |it| json!({"prompt": it, "chosen": "blue", "rejected": "no"}));
        lab.rows("votes.jsonl", |it| json!({"prompt": it, "completion": "a", "label": it < "p"}));
        lab.write("book.txt", (0..6).map(|n| format!("day {n}\nwas long\n\n")).collect::<String>());
        lab.rows("prompts.jsonl", |it| json!({"prompt": it}));
        lab.rows("questions.jsonl", |it| json!({"question": it, "answer": "blue"}));
        lab.rows("long.jsonl", |it| json!({"question": it.repeat(150), "answer": "blue"}));
        lab.rows("labels.jsonl", |it| json!({"text": it, "body": it.repeat(2), "label": 1}));
        lab.rows(
            "talks.jsonl",
            |it| json!({"talk": [{"who": "me", "said": it}, {"who": "you", "said": "green"}]}),
        );
        for (name, mark) in [("own.jinja", ":"), ("second.jinja", ">")] {
            let text = "{% for m in messages %}{{ m.role }}: {{ m.content }}<|im_end|>{% endfor %}\
                {% if add_generation_prompt %}assistant: {% endif %}";
            lab.write(name, text.replace(':', mark));
        }
        lab
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.folder().join(name)
    }

    pub(super) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), content).unwrap();
    }

    pub(super) fn model(&self, name: &str, from: &str) {
        for file in ["config.json", "model.safetensors"] {
            let content = fs::read(fixture(from).join(file)).unwrap();
            self.write(&format!("{name}/{file}"), content);
        }
        FamilyTemplate::named("qwen3").write_tokenizer(&self.path(name));
    }

    /// Copies a tiny model with a tower to `FAMILY`, and its rows with their images to `FAMILY-rows`.
    pub(super) fn vision_model(&self, family: &str) {
        let from = fixture(&format!("vision/{family}"));
        let rows = format!("{family}-rows");
        self.write(&format!("{rows}/rows.jsonl"), fs::read(from.join("rows.jsonl")).unwrap());
        for (folder, to) in [("model", family.to_owned()), ("images", format!("{rows}/images"))] {
            for file in fs::read_dir(from.join(folder)).unwrap().map(Result::unwrap) {
                let name = format!("{to}/{}", file.file_name().display());
                self.write(&name, fs::read(file.path()).unwrap());
            }
        }
    }

    fn rows(&self, name: &str, row: impl Fn(&str) -> Value) {
        let questions = ["sky?", "sun?", "sea?", "ice?", "fog?", "oak?"];
        self.write(name, questions.map(|it| format!("{}\n", row(it))).concat());
    }

    /// Writes the file `NAME.json`.
    pub(super) fn recipe(&self, name: &str, words: &str) {
        self.write(&format!("{name}.json"), recipe(words).to_string());
    }

    /// Trains into the folder `name`, without the fleet.
    pub(super) fn train(&self, name: &str, words: &str) {
        self.recipe(name, words);
        self.run(&format!("train {name}.json --out {name}")).unwrap();
    }

    /// Runs a command. Returns the last value of its output, or its error.
    pub(super) fn run(&self, line: &str) -> Result<Value, String> {
        let line = format!("--output json {line}");
        let output = self.0.cli(&Vec::from_iter(line.split_whitespace()));
        let values = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
        let last = values.last().expect(&line).unwrap();
        if output.status.success() { Ok(last) } else { Err(last["error"].to_string()) }
    }

    /// Sends a recipe for the files of job `from` to a route of the page.
    pub(super) fn post(&self, route: &str, from: u64, words: &str) -> Result<Value, String> {
        let api = Api::new(format!("{}/api", self.0.url()), "unused");
        let body = json!({"from": from, "recipe": recipe(words).to_string(), "as_written": true});
        let (status, reply) = read(api.send(route, &body));
        if status == 200 { Ok(reply) } else { Err(reply.to_string()) }
    }
}
