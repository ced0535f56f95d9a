//! Each way to shape a prompt, through each consumer of the result.
//!
//! A tiny model learns two answers. Only its recipe names the format; every later command must find
//! it in the result, ask with the tokens of training, and read the right answers.

use std::fs;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use fleetune_test_support::FamilyTemplate;
use fleetune_tests::{Process, Sandbox, fixture, wait_for};
use serde_json::{Value, json};

use crate::PROGRAM;
use crate::serving::{Api, read, with};

const FACTS: [[&str; 2]; 2] = [["sky?", "blue"], ["sun?", "gold"]];
/// Question of all rows with an image. Only the image, `ANSWER.png`, tells them apart.
const ABOUT_IMAGE: &str = "hue?";

/// A way to shape a prompt.
struct Shape {
    /// Published chat template of the base, if it has one.
    template: Option<&'static str>,
    /// Folder in `fixtures/vision` with the base and its own template, if the rows have images.
    tower: Option<&'static str>,
    keys: Value,
    /// Makes a row of a question and its answer.
    row: fn(&str, &str) -> Value,
    /// Cells of the first row, if its question is more than one message.
    columns: &'static [[&'static str; 2]],
    /// Text that the prompt of the first row has.
    prompt_has: &'static str,
}

fn chat(template: &'static str, keys: Value, prompt_has: &'static str) -> Shape {
    let row = |question: &str, answer: &str| messages(question, &json!({"content": answer}));
    Shape { template: Some(template), tower: None, keys, row, columns: &[], prompt_has }
}

fn seeing(family: &'static str, keys: Value, prompt_has: &'static str) -> Shape {
    let row = |_: &str, answer: &str| {
        let image = json!({"image": format!("{answer}.png")});
        with(messages(ABOUT_IMAGE, &json!({"content": answer})), &image)
    };
    Shape { template: None, tower: Some(family), keys, row, columns: &[], prompt_has }
}

fn messages(question: &str, reply: &Value) -> Value {
    let reply = with(json!({"role": "assistant"}), reply);
    json!({"messages": [{"role": "user", "content": question}, reply]})
}

fn reasoned(question: &str, answer: &str) -> Value {
    messages(question, &json!({"reasoning_content": "hm", "content": answer}))
}

fn plain(question: &str, answer: &str) -> Value {
    json!({"prompt": question, "completion": answer})
}

#[test]
#[ignore = "slow"]
fn qwen3_with_a_system_prompt() {
    check(&chat("qwen3", json!({"system_prompt": "Say \"it\"."}), "system\nSay \"it\".<|im_end|>"));
}

#[test]
#[ignore = "slow"]
fn qwen3_5_with_reasoning() {
    check(&Shape { row: reasoned, ..chat("qwen3_5_think", json!({}), "assistant\n<think>\n") });
}

#[test]
#[ignore = "slow"]
fn qwen3_5_with_a_variable() {
    let keys = json!({"chat_template_kwargs": {"enable_thinking": false}});
    check(&chat("qwen3_5_think", keys, "<think>\n\n</think>\n\n"));
}

#[test]
#[ignore = "slow"]
fn gemma_4_with_reasoning() {
    let keys = json!({"chat_template_kwargs": {"enable_thinking": true}});
    check(&Shape { row: reasoned, ..chat("gemma4_v10", keys, "<|think|>") });
}

#[test]
#[ignore = "slow"]
fn gpt_oss_with_reasoning() {
    let keys = json!({"chat_template_kwargs": {"reasoning_effort": "low", "model_identity": "I"}});
    check(&Shape { row: reasoned, ..chat("gptoss", keys, "Reasoning: low") });
}

#[test]
#[ignore = "slow"]
fn plain_text_on_a_chat_model() {
    let prompt = check(&Shape { row: plain, ..chat("qwen3", json!({}), "sky?") });
    assert_eq!(prompt, "sky?");
}

#[test]
#[ignore = "slow"]
fn mapped_columns_without_a_chat_template() {
    check(&Shape {
        template: None,
        tower: None,
        keys: json!({"dataset_columns": {"instruction": "text", "input": "hint", "output": "hue"}}),
        row: |question, answer| json!({"text": "Hue", "hint": question, "hue": answer}),
        columns: &[["text", "Hue"], ["hint", "sky?"]],
        prompt_has: "### Input:\nsky?",
    });
}

#[test]
#[ignore = "slow"]
fn a_prompt_template_with_names_of_labels() {
    let keys = json!({
        "prompt_template": "Hue of {{ text }}", "id2label": ["blue", "gold"], "chat_template": "zephyr",
    });
    check(&Shape {
        row: |question, answer| json!({"text": question, "label": u8::from(answer == "gold")}),
        columns: &[["text", "sky?"]],
        ..chat("qwen3", keys, "<|user|>\nHue of sky?")
    });
}

#[test]
#[ignore = "slow"]
fn a_template_file_and_tokens_in_spare_rows() {
    let keys = json!({"chat_template_path": "own.jinja", "add_tokens": ["sky", "gold"]});
    check(&chat("qwen3", keys, "user: sky?"));
}

#[test]
#[ignore = "slow"]
fn smaller_images_in_a_chat_with_a_trained_tower() {
    let keys = json!({"image_max_pixels": 512, "freeze_vision_tower": false});
    check(&seeing("qwen3_vl", keys, "<|vision_start|><|image_pad|><|vision_end|>hue?"));
}

#[test]
#[ignore = "slow"]
fn whole_images_with_a_prompt_template_and_labels() {
    let keys = json!({
        "prompt_template": ABOUT_IMAGE, "completion_template": "{{ label }}",
        "do_image_splitting": false,
    });
    check(&Shape {
        row: |_, answer| json!({"image": format!("{answer}.png"), "label": answer}),
        ..seeing("idefics3", keys, "User:<fake_token_around_image><global-img><image>")
    });
}

#[test]
fn a_recipes_template_replaces_that_of_its_adapter_in_a_fleet() {
    let mut lab = Lab::new(&chat("qwen3", json!({}), ""));
    lab.0.start_agent("desk", "2GiB");
    lab.recipe("first", &json!({"chat_template": "zephyr"}));
    lab.run("train first.json --out first");
    lab.job("second", &json!({"init_adapter": "first", "chat_template_path": "own.jinja"}));
    lab.run("adapters pull 1 --out second");
    assert_eq!(lab.text("second/chat_template.jinja"), lab.text("own.jinja"));
}

#[test]
#[ignore = "slow"]
fn a_stages_template_replaces_that_of_an_earlier_stage() {
    let mut lab = Lab::new(&chat("qwen3", json!({}), ""));
    lab.0.start_agent("desk", "2GiB");
    let own = |keys| with(keys, &json!({"chat_template_path": "own.jinja"}));
    lab.recipe("a", &json!({}));
    lab.recipe("b", &own(json!({"init_adapter": "job:a"})));
    lab.recipe("d", &own(json!({"model_name_or_path": "job:c"})));
    let stages = "name: p\nstages: {a: {recipe: a.json}, b: {recipe: b.json}, c: {merge: a}, \
        d: {recipe: d.json}}";
    fs::write(lab.0.folder().join("p.yaml"), stages).unwrap();
    lab.run("pipeline p.yaml --wait");
    for job in [2, 4] {
        lab.run(&format!("adapters pull {job} --out {job}"));
        assert_eq!(lab.text(&format!("{job}/chat_template.jinja")), lab.text("own.jinja"), "{job}");
    }
}

#[test]
fn combined_adapters_are_asked_as_the_first() {
    let lab = Lab::new(&chat("qwen3", json!({}), ""));
    for name in ["a", "b"] {
        lab.recipe(name, &json!({"system_prompt": name}));
        lab.run(&format!("train {name}.json --out {name}"));
    }
    lab.run("adapters combine a b --out both");
    let [a, b, both] = ["a", "b", "both"].map(|name| {
        let line = format!("generate {name} --base base --max-new-tokens 1 sky");
        lab.run(&line)["prompt_token_ids"].take()
    });
    assert!(both == a && both != b, "{both}");
}

#[test]
fn a_result_keeps_no_tokens_of_the_one_that_it_replaces() {
    let lab = Lab::new(&chat("qwen3", json!({}), ""));
    let tokens = |keys| {
        lab.recipe("run", &keys);
        lab.run("train run.json --out out");
        lab.run("generate out --base base --max-new-tokens 1 sky")["prompt_token_ids"]
            .as_array()
            .unwrap()
            .len()
    };
    assert_eq!(tokens(json!({"add_tokens": ["sky"]})) + 2, tokens(json!({})));
}

#[test]
fn a_run_that_began_without_the_template_of_its_adapter_resumes_so() {
    let lab = Lab::new(&chat("qwen3", json!({}), ""));
    lab.recipe("first", &json!({}));
    lab.run("train first.json --out first");
    lab.recipe("second", &json!({"init_adapter": "first", "max_steps": 3, "save_steps": 1}));
    lab.run("train second.json --out whole");
    // Versions up to 0.3 wrote the same checkpoint with this file, which they did not read.
    fs::write(lab.0.folder().join("first/chat_template.jinja"), lab.text("own.jinja")).unwrap();
    lab.run("train second.json --out resumed --resume whole/checkpoint-2");
    let last = |out: &str| lab.lines(&format!("{out}/metrics.jsonl")).pop().unwrap();
    assert_close(&last("resumed")["loss"], &last("whole")["loss"], "the last step");
    assert_eq!(lab.text("resumed/chat_template.jinja"), lab.text("base/chat_template.jinja"));
}

#[test]
fn exports_warn_of_a_chat_template_that_was_not_trained() {
    let lab = Lab::new(&Shape { row: plain, ..chat("qwen3", json!({}), "") });
    lab.recipe("run", &json!({"chat_template": "zephyr"}));
    lab.run("train run.json --out adapter");
    lab.run("merge adapter --out merged");
    for what in ["adapter", "merged", "merged --modelfile Modelfile --system Ahoy"] {
        let summary = lab.run(&format!("export {what} --out out.gguf")).to_string();
        assert!(summary.contains("trained without its chat template"), "{summary}");
    }
    assert!(lab.text("Modelfile").contains("Ahoy"));
}

/// Trains in a fleet and checks every consumer. Returns the prompt of the first row.
fn check(shape: &Shape) -> String {
    let mut lab = Lab::new(shape);
    lab.0.start_agent("desk", "2GiB");
    let by_heart = json!({
        "max_steps": 60, "learning_rate": 0.01, "modules_to_save": ["embed_tokens", "lm_head"],
        "eval_dataset": "rows.jsonl", "eval_tasks": "rows.jsonl", "eval_steps": 60,
    });
    lab.job("first", &with(by_heart, &shape.keys));
    lab.run("adapters pull 1 --out adapter");
    let metrics = lab.lines("adapter/metrics.jsonl").pop().unwrap();
    assert_eq!(metrics["eval_exact_match"], 1.0, "{metrics}");
    let loss = &metrics["eval_loss"];
    assert_close(&metrics["eval_tasks_loss"], loss, "eval_tasks");

    lab.run("merge adapter --base base --out merged");
    let asked = lab.evaluate("adapter --base base", loss);
    let (prompt, ids) = (asked["prompt"].as_str().unwrap(), &asked["prompt_token_ids"]);
    let trained = lab.preview("first");
    assert!(
        trained.starts_with(prompt) && prompt.contains(shape.prompt_has),
        "{prompt}\n{trained}"
    );
    for source in ["1 --fleet --wait", "merged"] {
        assert_eq!(&lab.evaluate(source, loss)["prompt_token_ids"], ids, "eval {source}");
    }
    lab.check_later_stages(prompt, loss);
    lab.check_answers(shape, ids);
    prompt.to_owned()
}

#[track_caller]
fn assert_close(found: &Value, expected: &Value, what: &str) {
    let [found, expected] = [found, expected].map(|it| it.as_f64().expect(what));
    assert!((found - expected).abs() < 1e-3 * expected + 1e-6, "{what}: {found} for {expected}");
}

/// A fleet whose folder has a model `base`, `rows.jsonl` and `own.jinja`.
struct Lab(Sandbox);

impl Lab {
    fn new(shape: &Shape) -> Self {
        let sandbox = Sandbox::new(PROGRAM);
        let (folder, base) = (sandbox.folder(), sandbox.folder().join("base"));
        fs::create_dir(&base).unwrap();
        if let Some(family) = shape.tower {
            let files = fs::read_dir(fixture(&format!("vision/{family}/model"))).unwrap();
            for file in files.map(Result::unwrap) {
                fs::copy(file.path(), base.join(file.file_name())).unwrap();
            }
            // They have the same size, and so the same tokens.
            for (from, to) in [("rows-0.png", "blue.png"), ("rows-2.png", "gold.png")] {
                fs::copy(fixture("vision/idefics3/images").join(from), folder.join(to)).unwrap();
            }
        } else {
            for name in ["config.json", "model.safetensors"] {
                fs::copy(fixture("models/tiny-llama").join(name), base.join(name)).unwrap();
            }
            FamilyTemplate::named(shape.template.unwrap_or("qwen3")).write_tokenizer(&base);
            if shape.template.is_none() {
                fs::remove_file(base.join("chat_template.jinja")).unwrap();
            }
        }
        let rows = FACTS.map(|[question, answer]| (shape.row)(question, answer).to_string());
        fs::write(folder.join("rows.jsonl"), rows.join("\n")).unwrap();
        let own = "{% for m in messages %}{{ m.role }}: {{ m.content }}<|im_end|>{% endfor %}\
            {% if add_generation_prompt %}assistant: {% endif %}";
        fs::write(folder.join("own.jinja"), own).unwrap();
        Self(sandbox)
    }

    /// Runs a command, and returns the last value of its output.
    #[track_caller]
    fn run(&self, line: &str) -> Value {
        let output = self.0.cli(&Vec::from_iter(format!("--output json {line}").split(' ')));
        let [out, err] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        assert!(output.status.success(), "{line}: {out}{err}");
        serde_json::Deserializer::from_str(&out).into_iter().last().unwrap().unwrap()
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.0.folder().join(name)).expect(name)
    }

    fn lines(&self, name: &str) -> Vec<Value> {
        self.text(name).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn recipe(&self, name: &str, keys: &Value) {
        let recipe = json!({
            "model_name_or_path": "base", "dataset_name": "rows.jsonl", "max_steps": 1,
            "per_device_train_batch_size": 2, "max_length": 400,
        });
        let path = self.0.folder().join(format!("{name}.json"));
        fs::write(path, with(recipe, keys).to_string()).unwrap();
    }

    fn job(&self, name: &str, keys: &Value) -> u64 {
        self.recipe(name, keys);
        let id = self.0.submit(Path::new(&format!("{name}.json")));
        let job = self.0.wait_job(id);
        assert_eq!(job["phase"], "succeeded", "{job}");
        id
    }

    /// Returns the text of a recipe's first row, without the count and the size of its image.
    fn preview(&self, name: &str) -> String {
        let rows = self.run(&format!("train {name}.json --preview 1"));
        let segments = rows[0]["segments"].as_array().unwrap();
        let text: String = segments.iter().map(|it| it["text"].as_str().unwrap()).collect();
        match (text.split_once('×'), text.split_once(" pixels)")) {
            (Some((before, _)), Some((_, after))) => format!("{before}{after}"),
            _ => text.clone(),
        }
    }

    /// Checks the scores of `eval`, and returns its first answer.
    fn evaluate(&self, source: &str, loss: &Value) -> Value {
        let scores = self.run(&format!("eval {source} --data rows.jsonl --answers answers.jsonl"));
        let scores = scores.get(0).unwrap_or(&scores["summary"]["results"]);
        assert_eq!(scores["exact_match"], 1.0, "{source}: {scores}");
        assert_close(&scores["loss"], loss, source);
        self.lines("answers.jsonl").remove(0)
    }

    /// Checks SFT in the fleet, and then GRPO on its result. Neither recipe names a format.
    fn check_later_stages(&self, prompt: &str, loss: &Value) {
        let id = self.job("second", &json!({"init_adapter": "adapter", "learning_rate": 1e-9}));
        self.run(&format!("adapters pull {id} --out second"));
        assert_close(&self.lines("second/metrics.jsonl")[0]["loss"], loss, "the second stage");

        let rows = self.lines("rows.jsonl").into_iter().zip(FACTS);
        let rows =
            rows.map(|(row, [_, right])| format!("{}\n", with(row, &json!({"right": right}))));
        fs::write(self.0.folder().join("prompts.jsonl"), String::from_iter(rows)).unwrap();
        let keys = json!({
            "task": "grpo", "init_adapter": "second", "dataset_name": "prompts.jsonl", "top_k": 1,
            "num_generations": 2, "per_device_train_batch_size": 4, "max_completion_length": 64,
            "rewards": [{"exact_match": {"column": "right"}}],
        });
        self.recipe("third", &keys);
        assert_eq!(self.preview("third"), prompt);
        self.run("train third.json --out third");
        assert_eq!(self.lines("third/metrics.jsonl")[0]["reward"], 1.0);
    }

    /// Returns the arguments of `generate` and the request that ask about an image.
    fn about_image(&self, name: &str) -> (String, Value) {
        let encoded = BASE64_STANDARD.encode(fs::read(self.0.folder().join(name)).unwrap());
        let content = json!([
            {"type": "image_url", "image_url": {"url": format!("data:image/png;base64,{encoded}")}},
            {"type": "text", "text": ABOUT_IMAGE},
        ]);
        let request = json!({"messages": [{"role": "user", "content": content}]});
        (format!("--image {name} {ABOUT_IMAGE}"), request)
    }

    /// Checks `generate` and both kinds of server.
    fn check_answers(&self, shape: &Shape, ids: &Value) {
        let [question, answer] = FACTS[0];
        let cells = shape.columns.iter();
        let (arguments, request) = match shape.columns {
            [] if shape.tower.is_some() => self.about_image(&format!("{answer}.png")),
            [] => (question.into(), json!({"messages": [{"role": "user", "content": question}]})),
            _ => (
                Vec::from_iter(cells.clone().map(|it| format!("--column {}", it.join("="))))
                    .join(" "),
                json!({"columns": Value::from_iter(cells.map(|[name, cell]| (*name, *cell)))}),
            ),
        };
        // An image alone gets the question of training.
        if shape.keys["prompt_template"] == ABOUT_IMAGE {
            let reply = self.run(&format!("generate merged --image {answer}.png"));
            assert_eq!(&reply["prompt_token_ids"], ids);
        }
        // Idefics3's template writes a space after the prompt, which the model learns.
        let space = if shape.tower == Some("idefics3") { " " } else { "" };
        let answer = format!("{space}{answer}");
        self.run("export merged --out merged.gguf --type f32");
        for model in ["adapter --base base", "merged", "merged.gguf"] {
            // A GGUF file has no tower.
            if shape.tower.is_some() && model == "merged.gguf" {
                let line = format!("generate {model} {arguments}");
                let output = self.0.cli(&Vec::from_iter(line.split(' ')));
                let error = String::from_utf8_lossy(&output.stderr);
                assert!(!output.status.success() && error.contains("GGUF"), "{error}");
                continue;
            }
            let reply = self.run(&format!("generate {model} {arguments}"));
            assert_eq!(
                (&reply["prompt_token_ids"], &reply["answer"]),
                (ids, &json!(answer)),
                "{model}"
            );
        }

        let folder = self.0.folder().to_str().unwrap();
        let base = format!("{folder}/base");
        let line = ["--output=json", "serve", &base, "--adapters", folder, "--listen=127.0.0.1:0"];
        let server = Process::start(Path::new(PROGRAM), &line, self.0.folder().join("serve.log"));
        let ready: Value = wait_for("the server", || {
            server.output().lines().find_map(|line| serde_json::from_str(line).ok())
        });
        let url = format!("http://{}/v1", ready["address"].as_str().unwrap());
        let local = Api::new(url, "unused");
        for (api, model) in [(local, "adapter"), (Api::of(&self.0), "job:1")] {
            let body = json!({"model": model, "temperature": 0, "return_token_ids": true});
            let (_, reply) = read(api.send("/chat/completions", &with(body, &request)));
            let content = &reply["choices"][0]["message"]["content"];
            assert_eq!((&reply["prompt_token_ids"], content), (ids, &json!(answer)), "{reply}");
        }
    }
}
