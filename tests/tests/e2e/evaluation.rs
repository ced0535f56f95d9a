//! The flags of `eval`, `generate` and `chat`, here and in a fleet.

use std::fs;

use fleetune_shared::result_files::VALIDATION_ROWS_FILE;
use fleetune_test_support::stand_in_driver;
use fleetune_tests::{Sandbox, command, fixture};
use serde_json::{Value, json};

use crate::PROGRAM;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn run(sandbox: &Sandbox, line: &str) -> Value {
    sandbox.json(&words(line)).unwrap_or_else(|| panic!("{:?}", sandbox.cli(&words(line))))
}

#[track_caller]
fn says(sandbox: &Sandbox, line: &str, status: i32, part: &str) {
    let output = sandbox.cli(&words(line));
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.code() == Some(status) && text.contains(part), "{line}: {text}");
}

fn write(sandbox: &Sandbox, name: &str, content: impl AsRef<[u8]>) {
    fs::write(sandbox.folder().join(name), content).unwrap();
}

fn write_recipe(sandbox: &Sandbox, name: &str, mut keys: Value) {
    keys["model_name_or_path"] = json!(fixture("models/tiny-llama"));
    (keys["dataset_name"], keys["max_steps"]) = (json!("rows.jsonl"), json!(1));
    write(sandbox, name, keys.to_string());
}

fn first_answer(sandbox: &Sandbox) -> Value {
    let text = fs::read_to_string(sandbox.folder().join("said.jsonl")).unwrap();
    serde_json::from_str(text.lines().next().unwrap()).unwrap()
}

#[test]
fn a_job_takes_the_options_of_a_local_evaluation() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("desk", "1GiB");
    let sandbox = &sandbox;
    write(sandbox, "rows.jsonl", r#"{"body": "calm", "kind": "sea"}"#);
    let layout =
        json!({"prompt_template": "Sort: {{ body }}", "completion_template": "{{ kind }}"});
    write_recipe(sandbox, "sort.yaml", layout);
    let job = sandbox.wait_job(sandbox.submit(&sandbox.folder().join("sort.yaml")));
    assert_eq!(job["phase"], "succeeded");
    run(sandbox, "adapters pull 1 --out sorted");

    write(sandbox, "test.csv", "body,kind\ndry,sea\n");
    write(
        sandbox,
        "t.jinja",
        "{{ mood }}{% for m in messages %}[{{ m.content }}]{{ eos_token if m.role == 'assistant' }}{% endfor %}",
    );
    let rewards = json!([{"name": "any", "regex": {"pattern": "(?s).*"}, "weight": 2}]);
    let keys = json!({
        "task": "grpo", "rewards": rewards, "max_completion_length": 3, "chat_template_path": "t.jinja",
    });
    write_recipe(sandbox, "rl.yaml", keys);
    let flags = r#"--data test.csv --recipe rl.yaml --answers said.jsonl --system Brief --chat-template-kwargs {"mood":"Glad"}"#;
    let [here, there] = ["sorted", "1 --fleet --wait"].map(|model| {
        let mut found =
            [run(sandbox, &format!("eval {model} {flags}"))[0].take(), first_answer(sandbox)];
        found.iter_mut().for_each(|it| it["adapter"] = Value::Null);
        found
    });
    assert_eq!(here, there);
    let [metrics, answer] = here;
    assert!(metrics["reward"] == 2.0 && metrics["rewards/any/mean"] == 1.0, "{metrics}");
    assert!(answer["prompt"] == "Glad[Brief][Sort: dry]" && answer["tokens"] == 3, "{answer}");

    // Quiet output stays the loss for training rows.
    let flags = "--data rows.jsonl --max-new-tokens 8";
    let found = run(sandbox, &format!("eval sorted {flags} --answers said.jsonl"));
    assert_eq!(found[0]["exact_match"], 0.0);
    let loss = found[0]["loss"].to_string();
    says(sandbox, &format!("eval 1 --fleet --wait {flags} --output quiet"), 0, &loss[..8]);

    let generate = "generate sorted --max-new-tokens 8";
    let asked = run(sandbox, &format!("{generate} --column body=calm"));
    for key in ["prompt_token_ids", "answer", "raw", "ended"] {
        assert_eq!(asked[key], first_answer(sandbox)[key], "{key}");
    }
    says(sandbox, &format!("{generate} calm"), 0, "`prompt_template` \"Sort: {{ body }}\"");
    says(sandbox, &format!("{generate} --column head=calm"), 2, "`body`");
    says(sandbox, &format!("{generate} --column body=a --column head=b"), 2, "`head` is not in");
    says(sandbox, &format!("{generate} --chat-template-kwargs [] calm"), 2, "a JSON object");
    says(sandbox, &format!("eval sorted {flags} --answers rows.jsonl"), 2, "also reads");
}

#[test]
#[ignore = "slow"]
fn every_evaluation_keeps_its_answers_and_reports_its_base() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("desk", "1GiB");
    let sandbox = &sandbox;
    let row = |(text, label)| format!("{}\n", json!({"instruction": text, "output": label}));
    write(sandbox, "rows.jsonl", row(("Calm?", "Yes")));
    write(sandbox, "test.jsonl", row(("Calm?", "Yes")).repeat(6) + &row(("Calm?", "\u{1b}[2J")));
    let recipe = json!({
        "model_name_or_path": fixture("models/tiny-llama"), "dataset_name": "rows.jsonl",
        "eval_dataset": "rows.jsonl", "eval_tasks": "test.jsonl", "eval_max_new_tokens": 8,
        "eval_steps": 20, "max_steps": 40, "max_length": 96, "learning_rate": 1e-2,
        "modules_to_save": ["lm_head"], "metric_for_best_model": "macro_f1",
        "load_best_model_at_end": true,
    });
    write(sandbox, "sort.yaml", recipe.to_string());
    run(sandbox, "submit sort.yaml");
    run(sandbox, "job clone 1 --set max_steps=41");
    let kept = run(sandbox, "job wait 1 2")[0]["results"].take();
    assert!(kept["eval_exact_match"] == 6.0 / 7.0 && kept["eval_macro_f1"] == 6.0 / 13.0, "{kept}");
    says(sandbox, "compare 1 2", 0, "eval_macro_f1 +0.0000 is within the noise");
    says(sandbox, "answers 1 --metric macro_f1", 0, "worst answers by macro_f1: 1");
    says(sandbox, "answers 1 --metric bleu", 2, "they have `exact_match`, `macro_f1`");
    says(sandbox, "answers 1 --against 2", 0, "disagreements: 0, among 7 common rows");
    says(sandbox, "answers 1 --against base --verdict right", 0, "disagreements: 6");

    let flags = "--data test.jsonl --max-new-tokens 8";
    let trained = run(sandbox, "answers 1");
    assert_eq!(trained["difference"]["paired"], json!({"only_first": 6, "only_second": 0}));
    assert!(trained["total"] == 1 && trained["rows"][0]["expected"] == "\u{1b}[2J", "{trained}");
    let in_fleet = run(sandbox, &format!("eval 1 --fleet --wait {flags}"));
    assert!(in_fleet[1].is_null() && in_fleet[0]["base"]["exact_match"] == 0.0, "{in_fleet}");
    assert_eq!(in_fleet[0]["difference"], trained["difference"]);
    run(sandbox, "adapters pull 1 --out sorted");
    let local = sandbox.cli(&words(&format!("eval sorted {flags}")));
    let [table, notes] = [local.stdout, local.stderr].map(|it| String::from_utf8(it).unwrap());
    assert!(table.contains(r"\u{1b}[2J") && !table.contains('\u{1b}'), "{table}");
    assert!(table.contains("sorted against base: exact_match +0.8571 is within"), "{table}");
    let cached = notes.trim_end().trim_end_matches('`').rsplit(' ').next().unwrap();
    for source in ["last", "1@best", "sorted", cached] {
        let found = run(sandbox, &format!("answers {source}"));
        assert_eq!(found["analysis"], trained["analysis"], "{source}");
        assert_eq!(found["difference"], trained["difference"], "{source}");
    }

    // The scores share a column, whether or not the base was measured.
    for (job, flag) in [(1, " --no-base"), (2, "")] {
        let found = run(sandbox, &format!("eval {job} --fleet --wait {flags} --limit 2{flag}"));
        assert!(found[0]["rows"] == 2 && found[0]["base"].is_null() == (job == 1), "{found}");
    }
    let columns = run(sandbox, "compare 1 2")["jobs"].take();
    let of_second = columns.as_array().unwrap().iter().find(|it| it["id"] == 2).unwrap();
    let mut columns = of_second["metrics"].as_object().unwrap().keys();
    let column = columns.find(|it| it.starts_with("loss@test.jsonl#")).unwrap();
    says(sandbox, &format!("compare 1 2 --metric {column}"), 0, "worse on 0 of 2 rows");
    says(sandbox, "answers 3 --against 4", 0, "unpaired, 7 and 2 rows");
    let found = run(sandbox, "answers 3 --against 5");
    assert_eq!(
        [&found["name"], &found["against"]],
        ["job:1 (evaluation 3)", "job:2 (evaluation 5)"]
    );
    assert_eq!(found["other"]["rows"], 2);
    says(sandbox, "answers 3 --against 5", 0, "job:2 (evaluation 5)  exact_match");
    says(sandbox, "answers rows.jsonl", 1, "rows.jsonl: line 1: missing field `answer`");

    let leaked = "3 of 3 evaluated rows also occur in the training rows";
    for source in ["1 --fleet --dry-run", "sorted --no-base"] {
        says(sandbox, &format!("eval {source} {flags} --sample 3"), 0, leaked);
    }

    run(sandbox, "merge sorted --out whole");
    let flags = format!("{flags} --base {}", fixture("models/tiny-llama").display());
    let whole = run(sandbox, &format!("eval whole {flags}"))[0].take();
    assert!(whole["adapter"] == "whole" && whole["difference"] == trained["difference"], "{whole}");
    says(sandbox, "eval whole --base sorted --data test.jsonl", 2, "one is an adapter");

    // Readers of a later job do not get the rows that the answers quote.
    let inputs = sandbox.show(3)["inputs"].to_string();
    assert!(inputs.contains("adapter_config.json") && !inputs.contains("answers"), "{inputs}");
}

#[test]
#[ignore = "slow"]
fn the_memory_of_a_job_does_not_grow_with_its_rows() {
    let mut sandbox = Sandbox::new(PROGRAM);
    // The limit rules out the `gemm` crate, which takes a buffer of the size of the L2 cache once for each
    // thread. Whether it runs depends on the size of the last batch.
    sandbox.start_agent_with("desk", &["--vram", "1GiB"], &[("FLEETUNE_MAX_CPU_ISA", "avx2")]);
    let sandbox = &sandbox;
    write(sandbox, "rows.jsonl", r#"{"prompt": "a", "completion": "b"}"#);
    write_recipe(sandbox, "one.yaml", json!({}));
    run(sandbox, "submit one.yaml --wait");
    // A repeated question would be answered only once.
    let rows = |at: usize| {
        let rows = [
            json!({"question": format!("a{at:03}"), "pattern": "^", "unread": "x".repeat(3000)}),
            json!({"question": format!("b{at:03}"), "answer": "never"}),
            json!({"question": format!("c{at:03}"), "choices": ["d", "d"], "answer": "A"}),
        ];
        rows.map(|it| format!("{it}\n")).concat()
    };
    let [few, many] = [(2, 200_usize), (3, 500)].map(|(job, copies)| {
        write(sandbox, "test.jsonl", (0..copies).map(rows).collect::<String>());
        let line = "eval 1 --fleet --wait --no-base --data test.jsonl --max-new-tokens 1";
        let found = run(sandbox, line)[0].take();
        assert!(found["rows"] == 3 * copies && found["exact_match"] == 0.5 && found["acc"] == 1.0);
        let wrong = run(sandbox, &format!("answers {job}"));
        assert_eq!(wrong["rows"][copies - 1]["row"], 3 * copies - 1);
        sandbox.show(job)["summary"]["memory_bytes_peak"].as_u64().unwrap()
    });
    assert!(many < few + (1 << 20), "{few} and {many} bytes");
}

#[test]
fn a_folder_gives_its_test_split_and_a_long_answer_its_limit() {
    let sandbox = &Sandbox::new(PROGRAM);
    fs::create_dir(sandbox.folder().join("set")).unwrap();
    for split in ["train", "validation", "test"] {
        let row = json!({"question": split, "answer": "No, ".repeat(40)});
        write(sandbox, &format!("set/{split}.jsonl"), row.to_string());
    }
    let line =
        format!("eval {} --answers said.jsonl --overwrite", fixture("models/tiny-llama").display());
    run(sandbox, &format!("{line} --data set"));
    let answer = first_answer(sandbox);
    assert!(answer["question"] == "test" && answer["token_limit"].as_u64() > Some(64), "{answer}");
    run(sandbox, &format!("{line} --data set#validation --max-new-tokens 2"));
    let answer = first_answer(sandbox);
    assert!(answer["question"] == "validation" && answer["token_limit"].is_null(), "{answer}");
}

#[test]
#[ignore = "slow"]
fn trained_rows_are_left_out_for_a_job_its_version_and_its_base() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("desk", "1GiB");
    let sandbox = &sandbox;
    let row = |text: &str| format!("{}\n", json!({"prompt": text, "completion": "sea"}));
    write(sandbox, "rows.jsonl", row("calm"));
    write(sandbox, "test.jsonl", row("calm") + &row("dry"));
    write_recipe(sandbox, "one.yaml", json!({}));
    run(sandbox, "submit one.yaml --wait");
    run(sandbox, "model register 1 tone");
    for model in ["job:1", "model:tone", "base:1"] {
        for place in ["", " --fleet --wait"] {
            let line = format!("eval {model} --data test.jsonl --max-new-tokens 2{place}");
            let found = run(sandbox, &line)[0].take();
            assert!(found["rows"] == 1 && found["trained_rows"] == 1, "{line}: {found}");
        }
    }
    assert_eq!(run(sandbox, "eval job:1 --data test.jsonl --keep-trained-rows")[0]["rows"], 2);

    // The readers of a job that names the version may not be those of job 1.
    write_recipe(sandbox, "two.yaml", json!({"init_adapter": "model:tone"}));
    run(sandbox, "submit two.yaml --wait");
    run(sandbox, "adapters pull 1 --out first");
    let private = fs::read(sandbox.folder().join("first/trained_prompts.hashes")).unwrap();
    let private = blake3::hash(&private).to_string();
    let has_them = [2, 3, 5].map(|id| sandbox.show(id)["inputs"].to_string().contains(&private));
    assert_eq!(has_them, [true, false, false]);
}

#[test]
#[ignore = "slow"]
fn a_training_from_a_version_knows_only_the_learned_rows_of_its_own_data() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("desk", "1GiB");
    let sandbox = &sandbox;
    let row = |text: &str| format!("{}\n", json!({"prompt": text, "completion": "sea"}));
    write(sandbox, "rows.jsonl", row("calm") + &row("secret"));
    write_recipe(sandbox, "one.yaml", json!({}));
    run(sandbox, "submit one.yaml --wait");
    run(sandbox, "model register 1 tone");

    write(sandbox, "rows.jsonl", row("wet"));
    write(sandbox, "held.jsonl", row("calm") + &row("dry"));
    write_recipe(
        sandbox,
        "two.yaml",
        json!({"init_adapter": "model:tone", "eval_dataset": "held.jsonl"}),
    );
    run(sandbox, "submit two.yaml --wait");
    run(sandbox, "adapters pull 2 --out second");
    let record = sandbox.folder().join("second").join(VALIDATION_ROWS_FILE);
    let record: Value = serde_json::from_slice(&fs::read(record).unwrap()).unwrap();
    assert_eq!(record["rows"], 1);

    write(sandbox, "test.jsonl", row("calm") + &row("secret") + &row("dry"));
    let line = "eval job:2 --data test.jsonl --max-new-tokens 2";
    let found = run(sandbox, line)[0].take();
    assert!(found["rows"] == 2 && found["trained_rows"] == 1, "{found}");
    says(sandbox, line, 0, "hides its training rows");

    // For their owner, versions know the rows of all their ancestors, also without the jobs.
    run(sandbox, "model register 2 tone");
    run(sandbox, "job remove 1 2 --yes");
    let found = run(sandbox, "eval model:tone --data test.jsonl --max-new-tokens 2")[0].take();
    assert!(found["rows"] == 1 && found["trained_rows"] == 2, "{found}");
}

#[test]
fn a_folder_is_scored_as_in_its_training() {
    let sandbox = &Sandbox::new(PROGRAM);
    write(sandbox, "rows.jsonl", r#"{"prompt": "calm", "completion": "sea"}"#);
    write(sandbox, "test.jsonl", r#"{"prompt": "dry", "completion": "sand"}"#);
    let keys = json!({"eval_dataset": "test.jsonl", "eval_max_new_tokens": 2,
        "scorers": ["rougeL"], "greater_is_better": false});
    write_recipe(sandbox, "recipe.yaml", keys);
    says(sandbox, "train recipe.yaml --out tuned", 0, "eval_rougeL");
    let line = "eval tuned --data test.jsonl --no-base --answers said.jsonl";
    says(sandbox, line, 0, "scoring as the training of tuned does, with `rougeL`");
    says(sandbox, line, 0, "\n1 row\n");
    for part in ["of 1 row, p", "among 1 common row\n"] {
        says(sandbox, "answers said.jsonl --against said.jsonl", 0, part);
    }
    for line in [line, "answers tuned"] {
        says(sandbox, line, 0, "taking lower as better");
    }
    let said = first_answer(sandbox);
    assert!(said["scores"]["rougeL"].is_number() && said["tokens"].as_u64() <= Some(2), "{said}");
    write(sandbox, "tuned/.fleetune-card.json", "{");
    says(sandbox, line, 1, "or add --no-tools");
    let line = format!("{line} --no-tools");
    says(sandbox, &line, 1, "say it with --quantization");
    let line = format!("{line} --max-new-tokens 2 --quantization as-stored");
    says(sandbox, &line, 0, "of tuned are unknown");
    says(sandbox, "answers tuned", 0, "the main score of tuned and its direction are unknown");
}

#[test]
#[ignore = "slow"]
fn an_evaluation_with_rewards_leads_with_the_one_that_its_training_chose() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("desk", "1GiB");
    let sandbox = &sandbox;
    write(sandbox, "rows.jsonl", r#"{"prompt": "calm"}"#);
    write(sandbox, "test.jsonl", r#"{"prompt": "dry"}"#);
    let keys = json!({"task": "grpo", "rewards": [{"name": "any", "regex": {"pattern": "(?s).*"}}],
        "max_completion_length": 3, "num_generations": 2, "per_device_train_batch_size": 2,
        "eval_dataset": "test.jsonl", "metric_for_best_model": "rewards/any/mean"});
    write_recipe(sandbox, "rl.yaml", keys);
    run(sandbox, "submit rl.yaml --wait");
    run(sandbox, "eval 1 --fleet --wait --no-base --data test.jsonl --recipe rl.yaml");
    assert_eq!(sandbox.show(2)["main_score"], "rewards/any/mean");
}

#[test]
#[ignore = "slow"]
fn an_export_downloads_no_base_to_measure_a_merge() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("desk", "1GiB");
    let sandbox = &sandbox;
    let [base, moved] = ["tiny", "moved"].map(|name| sandbox.folder().join(name));
    fs::create_dir(&base).unwrap();
    for entry in fs::read_dir(fixture("models/tiny-llama")).unwrap().map(Result::unwrap) {
        if entry.path().is_file() {
            fs::copy(entry.path(), base.join(entry.file_name())).unwrap();
        }
    }
    write(sandbox, "rows.jsonl", r#"{"prompt": "calm", "completion": "sea"}"#);
    let stages = "stages:
  sft: {recipe: {model_name_or_path: tiny, dataset_name: rows.jsonl, max_steps: 1}}
  whole: {merge: sft}";
    write(sandbox, "all.yaml", stages);
    run(sandbox, "pipeline all.yaml --wait");
    fs::rename(base, moved).unwrap();
    says(sandbox, "export job:2 --out a.gguf", 0, "not found; name the base with --base");
    assert!(run(sandbox, "export job:2 --out b.gguf --base moved")["change"].is_object());
}

#[test]
#[ignore = "slow"]
fn a_main_score_without_a_scorer_crosses_a_training_and_a_merge() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("desk", "1GiB");
    let sandbox = &sandbox;
    write(sandbox, "rows.jsonl", r#"{"prompt": "calm", "completion": "sea"}"#);
    write(sandbox, "pairs.jsonl", r#"{"prompt": "calm", "chosen": "sea", "rejected": "sand"}"#);
    write(sandbox, "test.csv", "prompt,completion\ncold,a\nwet,a\ndry,b\nhot,b\n");
    let keys = json!({"eval_dataset": "test.csv", "eval_max_new_tokens": 8,
        "predict_with_generate": true, "metric_for_best_model": "macro_f1"});
    write_recipe(sandbox, "sft.yaml", keys);
    let stages = "stages:
  sft: {recipe: sft.yaml}
  dpo: {recipe: {task: dpo, init_adapter: 'job:sft', dataset_name: pairs.jsonl, max_steps: 1}}
  whole: {merge: dpo}
  test: {eval: test.csv, of: whole, max_new_tokens: 8}";
    write(sandbox, "all.yaml", stages);
    run(sandbox, "pipeline all.yaml --wait");
    assert_eq!(sandbox.show(4)["main_score"], "macro_f1");
    says(sandbox, "pipeline show all", 0, "  macro_f1 0.");

    run(sandbox, "adapters pull 2 --out tuned");
    let card = fs::read_to_string(sandbox.folder().join("tuned/README.md")).unwrap();
    assert_eq!(card.matches("---|\n| `macro_f1` |").count(), 2, "{card}");
    let eval = "eval --data test.csv --max-new-tokens 8";
    for model in ["2 --fleet --wait", "job:2", "tuned", "job:3"] {
        says(sandbox, &format!("{eval} {model}"), 0, "MODEL  MACRO_F1");
    }
    let table = String::from_utf8(sandbox.cli(&words("compare 2")).stdout).unwrap();
    assert!(table.find("MACRO_F1@").unwrap() < table.find("EXACT_MATCH@").unwrap(), "{table}");
    run(sandbox, "adapters pull 1 --out first");
    run(sandbox, "adapters pull 4 --out scored");
    for line in ["answers first", "answers scored", "answers scored/answers.jsonl"] {
        let table = String::from_utf8(sandbox.cli(&words(line)).stdout).unwrap();
        assert!(table.find("macro_f1").unwrap() < table.find("exact_match").unwrap(), "{table}");
    }

    // A merged model has its own name in tables, and its job knows its base.
    let line = format!("{eval} job:3");
    says(sandbox, &line, 0, "\njob:3  ");
    assert_eq!(run(sandbox, &line)[0]["adapter"], "base");
    let exported = run(sandbox, "export job:3 --out whole.gguf");
    assert!(exported["change"].is_object(), "{exported}");
}

#[test]
#[ignore = "slow"]
fn a_later_stage_inherits_the_main_score() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("desk", "1GiB");
    let sandbox = &sandbox;
    write(sandbox, "rows.jsonl", r#"{"prompt": "calm", "completion": "sea"}"#);
    write(sandbox, "pairs.jsonl", r#"{"prompt": "calm", "chosen": "sea", "rejected": "sand"}"#);
    write(sandbox, "test.jsonl", r#"{"prompt": "dry", "completion": "sand"}"#);
    write(sandbox, "text.jsonl", r#"{"text": "dry sand"}"#);
    let keys = json!({"eval_dataset": "test.jsonl", "eval_max_new_tokens": 8,
        "scorers": ["chrf", "rougeL"], "metric_for_best_model": "rougeL"});
    write_recipe(sandbox, "sft.yaml", keys);
    let stages = "stages:
  sft: {recipe: sft.yaml}
  dpo: {recipe: {task: dpo, init_adapter: 'job:sft', dataset_name: pairs.jsonl, max_steps: 1}}
  test: {eval: test.jsonl, of: dpo}";
    write(sandbox, "both.yaml", stages);
    run(sandbox, "pipeline both.yaml --wait");
    for part in ["  eval_rougeL 0.", "  rougeL 0."] {
        says(sandbox, "pipeline show both", 0, part);
    }
    assert_eq!(sandbox.show(3)["main_score"], "rougeL");

    run(sandbox, "adapters pull 2 --out tuned");
    let card = fs::read_to_string(sandbox.folder().join("tuned/README.md")).unwrap();
    assert_eq!(card.matches("---|\n| `rougeL` |").count(), 2, "{card}");
    for model in ["2 --fleet --wait", "job:2", "tuned"] {
        says(sandbox, &format!("eval {model} --data test.jsonl"), 0, "ROUGEL     CHRF");
        says(sandbox, &format!("eval {model} --data text.jsonl"), 0, "earlier stage are left out");
        let line = format!("eval {model} --data test.jsonl");
        let quiet = sandbox.cli(&words(&format!("{line} --output quiet"))).stdout;
        let printed: f64 = String::from_utf8(quiet).unwrap().trim().parse().unwrap();
        let loss = run(sandbox, &line)[0]["loss"].as_f64().unwrap();
        assert!((printed - loss).abs() < 1e-6, "{model}: {printed}, expected {loss}");
    }
    for line in ["answers 1", "eval 1 --fleet --wait --data test.jsonl"] {
        says(sandbox, line, 0, "worst answers by rougeL");
    }
    assert_eq!(run(sandbox, "answers 1")["listed_by"], "chrf");
    let table = String::from_utf8(sandbox.cli(&words("compare 1 2")).stdout).unwrap();
    assert!(table.find("ROUGEL@").unwrap() < table.find("CHRF@").unwrap(), "{table}");
}

#[test]
#[ignore = "slow"]
fn a_job_that_generates_nothing_says_why_and_shows_no_token_limit() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("desk", "1GiB");
    let sandbox = &sandbox;
    write(sandbox, "rows.jsonl", r#"{"prompt": "calm", "completion": "the sea\nat night"}"#);
    write_recipe(sandbox, "one.yaml", json!({}));
    run(sandbox, "submit one.yaml --wait");
    let line = "eval 1 --fleet --wait --data rows.jsonl --max-new-tokens";
    says(sandbox, &format!("{line} 1"), 0, "no `exact_match`: 1 of 1");
    assert_eq!(sandbox.show(2)["max_new_tokens"], Value::Null);
    run(sandbox, &format!("{line} 20"));
    assert_eq!(sandbox.show(3)["max_new_tokens"], 20);
}

#[test]
fn a_preview_of_all_rows_lacks_those_that_validate() {
    let sandbox = &Sandbox::new(PROGRAM);
    let row = |n| format!("{}\n", json!({"prompt": format!("Bay {n}?"), "completion": " calm"}));
    write(sandbox, "rows.jsonl", String::from_iter((0..8).map(row)));
    write_recipe(sandbox, "one.yaml", json!({"test_split_size": 1}));
    let shown = run(sandbox, "train one.yaml --preview 8").to_string();
    let hidden = Vec::from_iter((0..8).filter(|n| !shown.contains(&format!("Bay {n}?"))));
    assert_eq!(hidden.len(), 1, "{shown}");
    run(sandbox, "train one.yaml --device cpu --out out");
    let flags = "--data rows.jsonl --no-base --max-new-tokens 4 --answers said.jsonl";
    assert_eq!(run(sandbox, &format!("eval out {flags}"))[0]["rows"], 1);
    assert!(first_answer(sandbox).to_string().contains(&format!("Bay {}?", hidden[0])));

    // A later stage keeps that row, and draws its second one from the new rows.
    write(sandbox, "rows.jsonl", String::from_iter((0..16).map(row)));
    write_recipe(sandbox, "two.yaml", json!({"test_split_size": 1, "init_adapter": "out"}));
    let shown = run(sandbox, "train two.yaml --preview 16").to_string();
    let later = Vec::from_iter((0..16).filter(|n| !shown.contains(&format!("Bay {n}?"))));
    assert!(later.len() == 2 && later[0] == hidden[0] && later[1] >= 8, "{later:?}");
}

#[test]
fn a_table_is_read_in_the_named_encoding() {
    let sandbox = &Sandbox::new(PROGRAM);
    write(sandbox, "test.csv", b"question,answer\n\xE4\xE0,yes\n");
    let flags = "--data test.csv --encoding windows-1251 --max-new-tokens 1 --answers said.jsonl";
    run(sandbox, &format!("eval {} {flags}", fixture("models/tiny-llama").display()));
    assert_eq!(first_answer(sandbox)["question"], "да");
}

#[test]
fn programs_and_reward_models_score_only_on_the_users_machine() {
    let sandbox = &Sandbox::new(PROGRAM);
    write(
        sandbox,
        "rows.jsonl",
        r#"{"prompt": "The sea is", "chosen": " calm", "rejected": " dry"}"#,
    );
    write_recipe(sandbox, "judge.yaml", json!({"task": "reward"}));
    run(sandbox, "train judge.yaml --device cpu --out judge");
    let program = ["sh", "-c", r#"while read -r line; do echo '{"rewards": [0.25]}'; done"#];
    let rewards = json!([{"name": "own", "command": program}, {"name": "judge", "model": "judge"}]);
    let keys = json!({"task": "grpo", "rewards": rewards, "max_completion_length": 3});
    write_recipe(sandbox, "rl.yaml", keys);
    write(sandbox, "test.jsonl", r#"{"prompt": "The sky is", "answer": ["blue", "grey"]}"#);
    let (flags, model) = ("--recipe rl.yaml --data test.jsonl", fixture("models/tiny-llama"));
    let found = run(sandbox, &format!("eval {} {flags} --answers said.jsonl", model.display()));
    let [sum, judged] = ["reward", "rewards/judge/mean"].map(|it| found[0][it].as_f64().unwrap());
    assert!(judged != 0.0 && (sum - judged - 0.25).abs() < 1e-9, "{found}");
    // Training continues a text without the chat template.
    assert!(first_answer(sandbox)["prompt"].as_str().unwrap().ends_with("The sky is"));
    says(
        sandbox,
        &format!("eval 1 --fleet {flags}"),
        1,
        "reward `own`: an evaluation job takes only",
    );
}

#[test]
#[ignore = "needs a C++ compiler"]
fn the_commands_compute_behind_the_stand_in_driver() {
    let folder = tempfile::tempdir().unwrap();
    let rows = folder.path().join("rows.jsonl");
    fs::write(&rows, r#"{"prompt": "The sea is", "completion": " a"}"#).unwrap();
    fs::write(folder.path().join("typed"), "Calm\n").unwrap();
    let run = |line: &str, gpus: &str| {
        let (verb, rest) = line.split_once(' ').unwrap();
        command(PROGRAM)
            .arg(verb)
            .arg(fixture("models/tiny-llama"))
            .args(words(&format!("{rest} --output json --prompt-style plain --max-new-tokens 3")))
            .current_dir(folder.path())
            .stdin(fs::File::open(folder.path().join("typed")).unwrap())
            .env("LD_LIBRARY_PATH", stand_in_driver().parent().unwrap())
            .env("CUDA_VISIBLE_DEVICES", gpus)
            .output()
            .unwrap()
    };
    let lines = ["eval --data rows.jsonl", "generate Calm", "chat --temperature 0"];
    let [measured, generated, chatted] = lines.map(|line| {
        let line = format!("{line} --device cuda");
        assert!(!run(&line, "").status.success(), "{line} needs no GPU");
        let output = run(&line, "0");
        assert!(output.status.success(), "{output:?}");
        output.stdout
    });
    let parsed = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).unwrap();
    let [gpu, cpu] = [measured, run(lines[0], "").stdout].map(|it| parsed(&it)[0].take());
    let difference = gpu["loss"].as_f64().unwrap() - cpu["loss"].as_f64().unwrap();
    assert!(difference.abs() < 0.1 && gpu["exact_match"] == 0.0, "{gpu} {cpu}");
    let letters = |text: &str| text.replace(|c: char| !c.is_ascii_alphanumeric(), "");
    let answer = letters(parsed(&generated)["answer"].as_str().unwrap());
    assert_eq!(letters(&String::from_utf8_lossy(&chatted)), answer);
}

#[test]
#[ignore = "slow"]
fn a_served_model_judges_here_and_in_jobs() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("desk", "2GiB");
    let sandbox = &sandbox;
    write(sandbox, "rows.jsonl", r#"{"prompt": "calm", "completion": "sea"}"#);
    write(sandbox, "test.jsonl", r#"{"prompt": "dry", "completion": "sand"}"#);
    let train = |keys: Value| {
        write_recipe(sandbox, "recipe.yaml", keys);
        let job = sandbox.wait_job(sandbox.submit(&sandbox.folder().join("recipe.yaml")));
        assert_eq!(job["phase"], "succeeded", "{job}");
        job
    };
    train(json!({"name": "critic"}));
    let judge = |model: &str| json!({"judge": {"model": model, "rubric": "True"}});
    let flags = "--data test.jsonl --max-new-tokens 2 --no-base --answers said.jsonl --score";
    let [here, there] = ["job:1", "1 --fleet --wait"].map(|model| {
        run(sandbox, &format!("eval {model} {flags} {}", judge("job:critic")));
        first_answer(sandbox)["scores"]["judge"].as_f64().unwrap()
    });
    assert!(here == there && [0.0, 0.25, 0.5, 0.75, 1.0].contains(&here), "{here}, {there}");
    says(
        sandbox,
        &format!("eval 1 --fleet --wait {flags} {}", judge("job:99")),
        1,
        "cannot use a judge: `job:99`: no model of yours",
    );

    let scorers = [judge("base:critic")];
    let job =
        train(json!({"eval_dataset": "test.jsonl", "eval_max_new_tokens": 2, "scorers": scorers}));
    let job = job.to_string();
    assert!(job.contains("eval_judge") && job.contains("base:1"), "{job}");
}
