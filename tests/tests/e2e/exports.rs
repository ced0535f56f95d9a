//! What `export` and `adapters show` say and write. `tests/interop` runs the files in llama.cpp and
//! Ollama.

use std::fs;

use fleetune_tests::{command, fixture};
use tempfile::TempDir;

use crate::PROGRAM;

/// Working folder with the tiny models as `base` and `tied`, and a copy of an adapter.
struct Folder(TempDir);

impl Folder {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let copies = [
            ("models/tiny-llama", "base"),
            ("models/tiny-llama-tied", "tied"),
            ("merge/lora.adapter", "adapter"),
        ];
        for (from, name) in copies {
            let to = folder.path().join(name);
            fs::create_dir(&to).expect("a folder");
            for file in fs::read_dir(fixture(from)).expect("a fixture") {
                let file = file.expect("a file");
                let bytes = fs::read(file.path()).expect("its bytes");
                fs::write(to.join(file.file_name()), bytes).expect("a copy");
            }
        }
        Self(folder)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).expect("a file");
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join(name)).expect("a file")
    }

    /// Trains an adapter for one module of `base`, into a folder with the module's name.
    fn train(&self, base: &str, module: &str) {
        self.write("rows.jsonl", r#"{"text": "one two three"}"#);
        let keys = "dataset_name: rows.jsonl\nmax_length: 64\nmax_steps: 1";
        let recipe = format!("model_name_or_path: {base}\ntarget_modules: [{module}]\n{keys}");
        self.write("recipe.yaml", &recipe);
        self.run(&format!("train recipe.yaml --out {module}"), 0);
    }

    /// Runs a command line that must end with `status`, and returns all that it printed.
    fn run(&self, line: &str, status: i32) -> String {
        let mut command = command(PROGRAM);
        command.args(["--output", "table"]).args(line.split(' ')).current_dir(self.0.path());
        let output = command.output().expect("the program runs");
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert_eq!(output.status.code(), Some(status), "{line}: {said}");
        said
    }
}

#[test]
fn the_modelfile_of_an_adapter_has_the_template_of_its_training() {
    let folder = Folder::new();
    let template = "{% if messages[0].role != 'system' %}system: Ahoy.\n{% endif %}\
                    {% for m in messages %}{{ m.role }}: {{ m.content }}\n{% endfor %}assistant:";
    folder.write("adapter/chat_template.jinja", template);
    let line = "export adapter --base base --out out/adapter.gguf --modelfile out/Modelfile";
    assert!(folder.run(line, 2).contains("give --base-gguf"));
    folder.run("export tied --out tied.gguf", 0);
    let other = folder.run(&format!("{line} --base-gguf tied.gguf"), 1);
    assert!(other.contains("tied.gguf: is not a GGUF file of base"), "{other}");
    assert!(!folder.0.path().join("out").exists());

    folder.run("export base --out out/base.gguf", 0);
    let said = folder.run(&format!("{line} --base-gguf out/base.gguf"), 0);
    assert!(said.contains("--chat-template-file adapter/chat_template.jinja"), "{said}");
    let text = folder.read("out/Modelfile");
    assert!(text.starts_with("FROM \"./base.gguf\"\nADAPTER \"./adapter.gguf\"\n"), "{text}");
    assert!(text.contains("\nSYSTEM \"Ahoy.\"\n") && text.contains(r#"{{- "\nassistant: " }}"#));
    assert!(text.contains("PARAMETER stop \"<|im_end|>\"\n"), "{text}");
}

#[test]
fn an_adapter_that_ollama_does_not_apply_is_announced() {
    let folder = Folder::new();
    for name in ["config.json", "model.safetensors"] {
        let from = fixture("models/tiny-qwen3").join(name);
        fs::copy(from, folder.0.path().join("base").join(name)).expect("a copy");
    }
    folder.run("export base --out base.gguf", 0);
    folder.train("base.gguf", "q_proj");
    let said = folder.run("export q_proj --base base.gguf --out a.gguf --modelfile Modelfile", 0);
    assert!(said.contains("applies no adapter to a qwen3 model"), "{said}");
    assert!(folder.read("Modelfile").starts_with("FROM \"./base.gguf\""));
}

#[test]
fn a_modelfile_that_would_be_wrong_is_refused_before_the_export() {
    let folder = Folder::new();
    let line = "export base --out model.gguf --modelfile";
    assert!(folder.run(&format!("{line} model.gguf"), 1).contains("names a GGUF file"));
    assert!(folder.run(&format!("{line} base"), 1).contains("names a folder"));
    let numbered = "{% for m in messages %}{{ loop.index }}. {{ m.content }}{% endfor %}";
    folder.write("base/chat_template.jinja", numbered);
    let said = folder.run(&format!("{line} Modelfile"), 1);
    assert!(said.contains("chat_template.jinja: the chat template cannot be translated"), "{said}");
    assert!(!folder.0.path().join("model.gguf").exists());
}

#[test]
fn a_model_without_a_chat_template_gets_its_prompts_unchanged() {
    let folder = Folder::new();
    fs::remove_file(folder.0.path().join("base/chat_template.jinja")).expect("a file");
    folder.write("base/tokenizer_config.json", r#"{"eos_token": "<|endoftext|>"}"#);
    let line = "export base --out model.gguf --modelfile Modelfile";
    assert!(folder.run(&format!("{line} --system Ahoy"), 1).contains("no place for a system"));
    assert!(folder.run(line, 0).contains("warning: the model has no chat template"));
    assert!(folder.read("Modelfile").contains("TEMPLATE \"{{ .Prompt }}\"\n"));
}

#[test]
fn lora_on_a_tied_table_is_not_offered_to_llama_cpp() {
    let folder = Folder::new();
    for module in ["lm_head", "embed_tokens"] {
        folder.train("tied", module);
        let refused = folder.run(&format!("export {module} --base tied --out out.gguf"), 1);
        assert!(refused.contains("whose head is its embedding") && refused.contains("merge it"));
        let shown = folder.run(&format!("adapters show {module}"), 0);
        assert!(shown.contains("needs a base whose head is not tied"), "{shown}");
    }
}

#[test]
fn no_program_is_said_to_load_a_damaged_adapter() {
    let folder = Folder::new();
    assert!(folder.run("adapters show adapter", 0).contains("loads it unchanged"));
    folder.write("adapter/adapter_model.safetensors", "cut");
    let shown = folder.run("adapters show adapter", 0);
    assert!(shown.contains("unusable") && shown.contains("has 3 bytes"), "{shown}");
    assert!(!shown.contains("loads it"), "{shown}");
}

#[test]
fn an_export_that_loses_most_of_an_adapter_writes_no_file() {
    let folder = Folder::new();
    folder.write("rows.jsonl", r#"{"text": "one two three"}"#);
    let keys = "dataset_name: rows.jsonl\nmax_length: 64\nmax_steps: 1\nlearning_rate: 1e-9";
    folder.write("faint.yaml", &format!("model_name_or_path: base\n{keys}"));
    folder.run("train faint.yaml --out faint", 0);
    let refused = folder.run("export faint --out faint.gguf", 1);
    assert!(refused.contains("keeps only") && refused.contains("`--type f32`"), "{refused}");
    assert!(!folder.0.path().join("faint.gguf").exists());
    folder.run("export faint --out faint.gguf --type f32", 0);
}

#[test]
fn merge_and_export_say_what_they_keep_of_an_adapter() {
    let folder = Folder::new();
    let says = |line: &str, status: i32, text: &str| {
        let said = folder.run(line, status);
        assert!(said.contains(text), "{line}: {said}");
    };
    let (all, export) = ("100 % of the adapter's change", "export merged --out merged.gguf");
    says("merge adapter --base base --out merged --onto bfloat16 --rounding stochastic", 0, all);
    assert!(folder.read("merged/origin.json").contains(r#""rounding": "stochastic""#));
    says(export, 0, all);
    fs::rename(folder.0.path().join("base"), folder.0.path().join("moved")).expect("a move");
    says(export, 0, "the base of the merge was not found; name the base with --base");
    says(&format!("{export} --base tied"), 0, "has other weights");
    says(&format!("{export} --base moved"), 0, all);
    folder.write("merged/origin.json", "cut");
    says(export, 0, "warning: cannot measure how much of the adapter's change");
    says("export tied --out tied.gguf --base moved", 2, "--base has no effect");
}

#[test]
fn the_remarks_on_vllm_follow_the_base_that_the_adapter_names() {
    let folder = Folder::new();
    folder.train("base", "q_proj");
    let remark = || {
        let shown = folder.run("adapters show q_proj", 0);
        shown.lines().find(|line| line.contains("vLLM")).expect("a line for vLLM").to_owned()
    };
    assert!(remark().contains("loads it unchanged"), "{}", remark());
    let asymmetric = fixture("quantised/dense-gptq-asym/model/config.json");
    folder.write("base/config.json", &fs::read_to_string(asymmetric).expect("a fixture"));
    assert!(remark().contains("GPTQ with `sym: false`"), "{}", remark());
    fs::remove_dir_all(folder.0.path().join("base")).expect("the base is removed");
    assert!(remark().contains("were not checked"), "{}", remark());
}
