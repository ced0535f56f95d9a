//! `task: generate`: its answers, its rows, and their independence of batches and interruptions.

use std::fs;
use std::path::{Path, PathBuf};

use fleetune_shared::{EvalOrder, FileName};
use fleetune_train::checkpoint;
use fleetune_train::preflight::Preflight;
use fleetune_train::tasks::{EvalOptions, evaluate_with};
use serde_json::{Value, json};

use super::{Scenario, Watch, fixture};

fn demo() -> PathBuf {
    fixture("../../cli/assets/demo/model")
}

/// Returns a run on `rows`, with `task: generate` unless `keys` name another.
fn scenario(model: &Path, rows: &[Value], keys: &Value) -> Scenario {
    let mut all = json!({"task": "generate", "dataset_format": null, "train_sampling_strategy": null, "max_length": null});
    all.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    let mut run = Scenario::new(model, Path::new(""), all);
    let path = run.out.path().join("rows.jsonl");
    fs::write(&path, Vec::from_iter(rows.iter().map(Value::to_string)).join("\n")).unwrap();
    run.order.data = path.into();
    run
}

fn written(run: &Scenario) -> String {
    run.run().0.unwrap();
    let parts = (0..3).map(FileName::of_rows).filter(|part| run.has(part.as_str()));
    String::from_utf8(parts.flat_map(|part| run.bytes(part.as_str())).collect()).unwrap()
}

fn answers(run: &Scenario) -> Vec<Value> {
    written(run).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns the text of a row as SFT with these keys reads it, with the learned part in brackets.
fn learned(row: &Value, mut keys: Value) -> String {
    keys["task"] = json!("sft");
    let run = scenario(&demo(), std::slice::from_ref(row), &keys);
    let checked = Preflight::default().training(&run.order).unwrap();
    let segments = checked.preview().unwrap().sequences[0][0].segments.iter();
    segments
        .map(|it| if it.supervised { format!("[{}]", it.text) } else { it.text.clone() })
        .collect()
}

#[test]
fn greedy_answers_are_those_of_transformers_and_peft() {
    // Each token is one character, so that texts stand for the ids of the fixture.
    let letter = |id: u64| char::from_u32(0x4e00 + id as u32).unwrap();
    let (folder, tiny) = (tempfile::tempdir().unwrap(), fixture("models/tiny-llama"));
    let read = |path| serde_json::from_slice::<Value>(&fs::read(path).unwrap()).unwrap();
    let (config, reference) = (read(tiny.join("config.json")), read(fixture("serving/serve.json")));
    let vocab: Value =
        (0..config["vocab_size"].as_u64().unwrap()).map(|id| (letter(id), id)).collect();
    let tokenizer = json!({"decoder": {"type": "Fuse"}, "model": {"type": "BPE", "vocab": vocab, "merges": []}});
    fs::write(folder.path().join("tokenizer.json"), tokenizer.to_string()).unwrap();
    for name in ["config.json", "model.safetensors"] {
        fs::copy(tiny.join(name), folder.path().join(name)).unwrap();
    }
    let cases = reference["cases"].as_array().unwrap();
    for cases in cases.chunk_by(|a, b| a["adapter"] == b["adapter"]) {
        let rows = Vec::from_iter(cases.iter().map(|case| {
            let prompt = case["prompt"].as_array().unwrap().iter().filter_map(Value::as_u64);
            let ids = case["tokens"].as_array().unwrap().iter().filter_map(|it| it["id"].as_u64());
            let ids = ids.take_while(|id| config["eos_token_id"] != *id);
            json!({"prompt": String::from_iter(prompt.map(letter)), "expected": String::from_iter(ids.map(letter))})
        }));
        let adapter = cases[0]["adapter"].as_str();
        let mut run = scenario(
            folder.path(),
            &rows,
            &json!({"max_completion_length": 24, "init_adapter": adapter}),
        );
        run.order.init_adapter = adapter.map(|name| {
            let plain = fixture(&format!("merge/{name}.adapter"));
            if plain.exists() { plain } else { fixture("adapters").join(name) }
        });
        let found = answers(&run);
        assert_eq!(found.len(), rows.len());
        found.iter().for_each(|row| assert_eq!(row["completion"], row["expected"], "{adapter:?}"));
    }
}

#[test]
#[ignore = "slow"]
fn neither_the_batch_nor_a_stop_changes_a_byte_or_a_complete_part() {
    let rows =
        Vec::from_iter((0..1150).map(|id| json!({"id": id, "prompt": (id % 50).to_string()})));
    let with = |sequences: u64| {
        let keys = json!({"max_num_seqs": sequences, "temperature": 1, "max_completion_length": 3, "stop": ["e"], "dataset_format": "prompt_completion"});
        scenario(&fixture("imports/model"), &rows, &keys)
    };
    let (whole, mut stopped) = (with(64), with(7));
    let expected = written(&whole);
    assert!(expected.contains(r#"e","finish_reason":"stop""#) && expected.contains("length"));
    assert!(
        (0..).zip(expected.lines()).all(|(id, line)| line.starts_with(&format!("{{\"id\":{id},")))
    );
    stopped.order.resume_from = Some(stopped.order.out.clone());
    for prompts in [64, 1056] {
        stopped.run_until(Some(prompts)).0.unwrap_err();
    }
    assert_eq!(written(&stopped), expected);
    for prompts in [64, 1056] {
        checkpoint::verify(&stopped.order.out.join(checkpoint::name_of(prompts))).unwrap();
    }
    assert_eq!(stopped.bytes("checkpoint-1056/rows-00000.jsonl"), whole.bytes("rows-00000.jsonl"));
    let totals = |run: &Scenario| {
        let report: Value = serde_json::from_slice(&run.bytes("report.json")).unwrap();
        ["rows", "tokens", "results"].map(|key| report[key].clone())
    };
    assert_eq!(totals(&stopped), totals(&whole));

    fs::write(&stopped.order.data.sets[0][0], rows[0].to_string()).unwrap();
    assert!(stopped.refusal().contains("cannot be resumed: the data"));
}

#[test]
fn numbers_keep_their_spelling_beside_a_row_that_is_left_out() {
    let asked = [r#"{"id":123456789012345678901234,"prompt":"a""#, r#"{"id":[1.50],"prompt":"b""#];
    let rows =
        [format!("{}}}", asked[0]), r#"{"id":1e3,"prompt":""}"#.into(), format!("{}}}", asked[1])];
    for text in [rows.join("\n"), format!("[{}]", rows.join(",\n"))] {
        let run = scenario(&demo(), &[], &json!({"max_completion_length": 1}));
        fs::write(&run.order.data.sets[0][0], text).unwrap();
        let lines = written(&run);
        let inputs = lines.lines().map(|line| line.split_once(r#","completion""#).unwrap().0);
        assert_eq!(Vec::from_iter(inputs), asked);
    }
}

#[test]
fn the_recipe_turns_quoting_off() {
    let keys = json!({"max_completion_length": 1, "dataset_quoting": false});
    let mut run = scenario(&demo(), &[], &keys);
    let path = run.out.path().join("rows.tsv");
    fs::write(&path, "prompt\tid\n\"a\t1\nb\"\t2\n").unwrap();
    run.order.data = path.into();
    assert_eq!(Vec::from_iter(answers(&run).iter().map(|row| &row["prompt"])), ["\"a", "b\""]);
}

#[test]
#[ignore = "slow"]
fn rows_of_each_layout_keep_their_columns_and_teach_the_answer() {
    let (question, answer) = ("What colour is snow?", "Snow is white.");
    let user = json!({"role": "user", "content": question});
    let asked = format!("<|im_start|>user\n{question}<|im_end|>\n<|im_start|>assistant\n");
    let (taught, none) = (format!("{asked}[{answer}<|im_end|>]\n"), json!({}));
    let template = json!({"prompt_template": "What colour is {{ thing }}?"});
    for (row, keys) in [
        (json!({"id": 7, "prompt": question}), &none),
        (json!({"Question": question, "answer": "old"}), &none),
        (json!({"instruction": question, "output": "old"}), &none),
        (json!({"text": question, "label": 1}), &none),
        (json!({"prompt": [user]}), &none),
        (json!({"conversations": [{"from": "human", "value": question}]}), &none),
        (json!({"query": question}), &json!({"dataset_columns": {"instruction": "query"}})),
        (json!({"thing": "snow", "output": "old"}), &template),
    ] {
        let found = answers(&scenario(&demo(), std::slice::from_ref(&row), keys)).remove(0);
        assert!(
            row.as_object().unwrap().iter().all(|(name, cell)| found[name] == *cell),
            "{found}"
        );
        assert_eq!([&found["completion"], &found["finish_reason"]], [answer, "stop"], "{row}");
        for keys in [&none, keys] {
            assert_eq!(learned(&found, keys.clone()), taught, "{found} with {keys}");
        }
    }
    let one = |row: Value, keys: Value| answers(&scenario(&demo(), &[row], &keys)).remove(0);
    let found =
        one(json!({"messages": [user, {"role": "assistant", "content": "old"}]}), json!({}));
    assert_eq!((&found["answer"], learned(&found, json!({}))), (&json!("old"), taught));

    let cut = one(
        json!({"prompt": question}),
        json!({"max_completion_length": 2, "system_prompt": "Hi."}),
    );
    assert_eq!(
        learned(&cut, json!({})),
        format!("{asked}[{}]", cut["completion"].as_str().unwrap())
    );
    let plain = json!({"prompt": "Snow", "completion": " is", "finish_reason": "length"});
    assert_eq!(learned(&plain, json!({})), "Snow[ is]");
    let template = json!({"completion_template": " really{{ completion }}"});
    assert_eq!(learned(&plain, template), "Snow[ really is]");
}

#[test]
fn the_outline_has_a_row_for_each_answer_up_to_a_fixed_size() {
    let rows = vec![json!({"prompt": "Who?", "notes": "a".repeat(100_000)}); 2];
    let outline_rows = |answers: u64| {
        let run = scenario(&demo(), &rows, &json!({"num_generations": answers}));
        let checked = Preflight::default().training(&run.order).unwrap();
        checked.write_outline(run.out.path()).unwrap();
        fs::read_to_string(run.out.path().join("rows-00000.jsonl")).unwrap().lines().count()
    };
    // 168 rows are just above 16 MiB.
    assert_eq!([3, 1000].map(outline_rows), [6, 168]);
}

#[test]
fn reasoning_has_its_own_column() {
    let template = "{% for m in messages %}<|im_start|>{{ m.role }}\n{% if m.reasoning_content %}<think>\
        {{ m.reasoning_content }}</think>{% endif %}{{ m.content }}<|im_end|>\n{% endfor %}\
        {% if add_generation_prompt %}<|im_start|>assistant\n<think>{% endif %}";
    let keys = json!({"chat_template": template, "max_completion_length": 2});
    let found = answers(&scenario(&demo(), &[json!({"prompt": "What colour is snow?"})], &keys));
    let (row, reasoning) = (&found[0], found[0]["reasoning_content"].as_str().unwrap());
    assert_eq!([&row["completion"], &row["messages"][1]["reasoning_content"]], ["", reasoning]);
    let student = scenario(&demo(), &found, &json!({"task": "sft"}));
    assert!(student.refusal().contains("1 with an empty answer"));
}

#[test]
fn a_class_gets_the_name_that_its_file_stores() {
    let rows = [
        json!({"__class_names__": {"kind": ["cat", "dog"]}, "prompt": "a", "kind": 1}),
        json!({"prompt": "b", "kind": -1}),
    ];
    let keys = json!({"max_completion_length": 1, "rename_columns": {"kind": "pet"}});
    let found = answers(&scenario(&demo(), &rows, &keys));
    let cells = Vec::from_iter(found.iter().map(|row| json!([row["pet"], row["pet_text"]])));
    assert_eq!(cells, [json!([1, "dog"]), json!([-1, null])]);
}

#[test]
fn no_column_is_overwritten() {
    let rows = [json!({"prompt": "Hi", "id": 1}), json!({"prompt": "Hi", "Completion": "old"})];
    let run = |names| scenario(&demo(), &rows, &json!({"rename_columns": names}));
    for names in [json!({}), json!({"Completion": "id"}), json!({"Completion": "finish_reason"})] {
        let run = run(names);
        assert!(run.refusal().contains("would overwrite the column"));
        assert_eq!(
            Preflight::default().training(&run.order).unwrap_err().to_string(),
            run.refusal()
        );
    }
    assert_eq!(answers(&run(json!({"Completion": "reference"})))[1]["reference"], "old");
}

#[test]
fn the_best_answers_are_among_all() {
    let rows = Vec::from_iter((0..6).map(|id| json!({"id": id, "prompt": "Who?"})));
    let run = |keep: &str, least: Option<f64>| {
        let keys = json!({"num_generations": 3, "temperature": 3, "max_completion_length": 3,
            "rewards": [{"regex": "o"}], "keep": keep, "min_reward": least});
        scenario(&demo(), &rows, &keys)
    };
    let (all, is_good) = (answers(&run("all", None)), |row: &&Value| row["reward"] == 1.0);
    assert_eq!(all.len(), 18);
    assert!(
        all.iter().all(|row| is_good(&row) == row["completion"].as_str().unwrap().contains('o'))
    );
    let good = Vec::from_iter(all.iter().filter(is_good).cloned());
    assert!((1..18).contains(&good.len()));
    assert_eq!(answers(&run("all", Some(1.0))), good);
    let best = answers(&run("best", None));
    assert_eq!(best.len(), 6);
    for (best, group) in best.iter().zip(all.chunks(3)) {
        assert!(group.contains(best) && is_good(&best) == group.iter().any(|row| is_good(&row)));
    }
    let refusal = run("best", Some(2.0)).refusal();
    assert!(refusal.contains("none of the 18 answers") && refusal.contains("best reward is 1,"));
}

#[test]
fn a_reward_model_scores_between_passes_and_changes_no_answer() {
    let pair = json!({"instruction": "Who?", "chosen": "Ann.", "rejected": "No."});
    let judge = scenario(
        &demo(),
        &[pair],
        &json!({"task": "reward", "max_steps": 2, "learning_rate": 0.1}),
    );
    judge.run().0.unwrap();
    let rows = vec![json!({"prompt": "Who?"}); 6];
    let mut keys = json!({"temperature": 2, "max_completion_length": 12, "generation_batch_size": 1, "max_num_seqs": 3});
    let plain = answers(&scenario(&demo(), &rows, &keys));
    keys["rewards"] = json!([{"model": "judge"}]);
    let mut run = scenario(&demo(), &rows, &keys);
    run.order.reward_models.push(judge.order.out);
    let scored = answers(&run);
    assert!(scored.iter().map(|it| &it["completion"]).eq(plain.iter().map(|it| &it["completion"])));
    assert!(scored.iter().any(|row| row["reward"] != scored[0]["reward"]));
}

#[test]
fn a_stop_string_ends_generated_trained_and_evaluated_answers_alike() {
    let rows = [json!({"question": "What colour is snow?"})];
    let mut keys = json!({"stop": ["w i"], "rewards": [{"regex": "^Snow i$"}], "temperature": 0.01,
        "num_generations": 2, "max_completion_length": 16});
    let generated = scenario(&demo(), &rows, &keys);
    assert_eq!(answers(&generated)[0]["completion"], "Snow i");
    (keys["task"], keys["max_steps"], keys["per_device_train_batch_size"]) =
        (json!("grpo"), json!(1), json!(2));
    let trained = scenario(&demo(), &rows, &keys);
    let [of_rows, of_step] = [&generated, &trained].map(|run| run.steps().remove(0).extra);
    assert_eq!([of_step["reward"], of_step["completions/clipped_ratio"]], [1.0, 0.0]);
    assert!(of_rows.iter().all(|(name, value)| of_step[name] == *value), "{of_rows:?}");

    let order = json!({"model": demo(), "data": trained.order.data.sets[0][0], "max_new_tokens": 16, "out": trained.out.path()});
    let (order, mut options) =
        (serde_json::from_value::<EvalOrder>(order).unwrap(), EvalOptions::default());
    options.recipe = Some(trained.order.recipe);
    assert_eq!(
        evaluate_with(&order, &options, &mut Watch::default()).unwrap().results["reward"],
        1.0
    );
}

#[test]
fn a_text_reward_compares_with_the_taught_reply_and_not_with_an_input() {
    let said = ["Snow is white.", "Blue."];
    let rows = said.map(|said| json!({"question": "What colour is snow?", "answer": said}));
    let keys = json!({"rewards": ["rouge_l"], "max_completion_length": 16});
    let found = answers(&scenario(&demo(), &rows, &keys));
    assert_eq!([&found[0]["rewards"]["rougeL"], &found[1]["rewards"]["rougeL"]], [1.0, 0.0]);

    let rows = said.map(|said| json!({"answer": "What colour is snow?", "said": said}));
    let keys = json!({"prompt_template": "{{ answer }}", "completion_template": "{{ said }}",
        "rewards": ["rouge_l"], "max_completion_length": 16, "task": "grpo", "temperature": 0.01,
        "num_generations": 2, "max_steps": 1, "per_device_train_batch_size": 4,
        "gradient_accumulation_steps": 1});
    assert_eq!(scenario(&demo(), &rows, &keys).steps()[0].extra["rewards/rougeL/mean"], 0.5);

    let unanswered = [json!({"question": "Who?"})];
    let refusal = scenario(&demo(), &unanswered, &json!({"rewards": ["chrf"]})).refusal();
    assert!(refusal.contains("reward `chrf` has no reference"), "{refusal}");
}

#[test]
fn the_continuation_of_a_prefix_can_be_chosen_without_an_end() {
    let rows = [json!({"text": "The sea is calm. ".repeat(200)})];
    let keys = json!({"dataset_format": "text", "prefix_tokens": [3, 3], "keep": "pairs",
        "num_generations": 4, "temperature": 1, "max_completion_length": 3,
        "rewards": [{"expression": "completion_ids | sum"}]});
    let model = fixture("models/tiny-llama");
    let pair = answers(&scenario(&model, &rows, &keys)).remove(0);
    assert!("The sea is".starts_with(pair["prompt"].as_str().unwrap()), "{pair}");
    assert_eq!(pair["chosen_finish_reason"], "truncated_continuation");
    let taken = [json!({"text": "The sea", "chosen_finish_reason": "stop"})];
    assert!(scenario(&model, &taken, &keys).refusal().contains("would overwrite"));
    let refusal = scenario(&model, &[json!({"body": "The sea"})], &keys).refusal();
    assert!(refusal.contains("`dataset_text_field` names another"), "{refusal}");
}

#[test]
fn a_pair_keeps_the_chosen_finish_reason_of_its_input_unless_training_would_read_it() {
    let rows = ["length", "truncated_continuation"].map(|reason| {
        json!({"question": "What colour is snow?", "answer": "Blue.",
            "chosen_finish_reason": reason})
    });
    let keys = json!({"keep": "pairs", "include_expected": true,
        "max_completion_length": 16, "rewards": ["exact_match"]});
    let pairs = answers(&scenario(&demo(), &rows, &keys));
    let reasons = Vec::from_iter(pairs.iter().map(|it| it["chosen_finish_reason"].as_str()));
    assert_eq!(reasons, [Some("length"), None]);
}

#[test]
fn pairs_are_counted_alike_after_a_stop_and_train_a_later_stage() {
    let row = |answer: &str| json!({"question": "What colour is snow?", "answer": answer});
    let rows = [row("Blue."), row("Snow is white."), row("Red."), row("Green.")];
    let mut keys = json!({"keep": "pairs", "include_expected": true,
        "generation_batch_size": 2, "max_num_seqs": 1,
        "rewards": [{"regex": "^(Blue|Green|Snow)"}, {"name": "short", "regex": "^(Blue|Green)"}],
        "max_completion_length": 16});
    let (whole, mut stopped) = (scenario(&demo(), &rows, &keys), scenario(&demo(), &rows, &keys));
    let pairs = answers(&whole);
    assert_eq!(pairs.len(), 2);
    for (pair, right) in pairs.iter().zip(["Blue.", "Green."]) {
        assert_eq!([&pair["chosen"][0]["content"], &pair["answer"]], [right, right]);
        assert_eq!(pair["rejected"][0]["content"], "Snow is white.");
        assert_eq!([&pair["chosen_reward"], &pair["rejected_reward"]], [2.0, 1.0]);
    }
    stopped.order.resume_from = Some(stopped.order.out.clone());
    stopped.run_until(Some(2)).0.unwrap_err();
    assert_eq!(answers(&stopped), pairs);
    for run in [&whole, &stopped] {
        let report: Value = serde_json::from_slice(&run.bytes("report.json")).unwrap();
        assert_eq!(report["rows"], 2);
        assert_eq!(report["results"]["pairs/equal_rewards"], 2.0);
        assert_eq!(report["results"]["pairs/expected_chosen"], 2.0);
    }
    assert_eq!(scenario(&demo(), &pairs, &json!({"task": "dpo", "max_steps": 1})).steps().len(), 1);

    let unanswered = scenario(&demo(), &[json!({"question": "Who?"})], &keys).refusal();
    assert!(unanswered.contains("`include_expected`"), "{unanswered}");
    keys["min_reward"] = json!(3);
    let refusal = scenario(&demo(), &rows[..1], &keys).refusal();
    assert!(refusal.contains("1 below `min_reward`") && refusal.contains(r#""Blue." (2)"#));
}

#[test]
fn a_second_stage_resumes_with_the_prompts_that_it_began_with() {
    let rows = [json!({"prompt": "Who?", "chosen": " Ann.", "rejected": " No."})];
    let folder = tempfile::tempdir().unwrap();
    for file in fs::read_dir(demo()).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), folder.path().join(file.file_name())).unwrap();
    }
    let keys = json!({"task": "dpo", "max_steps": 2, "per_device_train_batch_size": 1});
    let [whole, mut stopped, fresh, mut templated] =
        [(); 4].map(|()| scenario(folder.path(), &rows, &keys));
    whole.run().0.unwrap();
    stopped.order.resume_from = Some(stopped.order.out.clone());
    stopped.run_until(Some(1)).0.unwrap_err();
    // Version 0.4 gave the same tokens after a first stage in the chat style.
    let saved = folder.path().join("prompt_format.json");
    fs::write(&saved, r#"{"style": "chat", "plain_prompts": false}"#).unwrap();
    let (summary, watch) = stopped.run();
    summary.unwrap();
    assert!(watch.logged("earlier version") && watch.logged("`prompt_style: chat`"));
    fresh.run().0.unwrap();
    let weights = |run: &Scenario| run.bytes("adapter_model.safetensors");
    assert!(weights(&stopped) == weights(&whole) && weights(&fresh) != weights(&whole));
    let style = |run: &Scenario| {
        serde_json::from_slice::<Value>(&run.bytes("prompt_format.json")).unwrap()["style"].clone()
    };
    assert_eq!([style(&stopped), style(&fresh)], ["plain", "chat"]);

    templated.order.resume_from = Some(templated.order.out.clone());
    templated.run_until(Some(1)).0.unwrap_err();
    // Version 0.5 gave the same tokens after a first stage of 0.4.
    fs::write(&saved, r#"{"style": "chat"}"#).unwrap();
    let (summary, watch) = templated.run();
    summary.unwrap();
    assert!(watch.logged("earlier version") && weights(&templated) == weights(&fresh));
}

#[test]
fn a_run_from_a_later_part_writes_the_same_rows_and_the_totals_of_each_part() {
    let rows = Vec::from_iter((0..11).map(|id| json!({"id": id, "prompt": id.to_string()})));
    let mut keys = json!({"temperature": 1, "max_completion_length": 3, "generation_batch_size": 2, "dataset_format": "prompt_completion", "use_idle_gpus": true});
    let whole = written(&scenario(&fixture("imports/model"), &rows, &keys));
    keys["first_part"] = json!(1);
    let run = scenario(&fixture("imports/model"), &rows, &keys);
    run.run().0.unwrap();
    assert!(!run.has("rows-00001.jsonl") && !run.has("checkpoint-11/rows-00000.jsonl"));
    for (part, lines) in [(1, 4..8), (2, 8..11)] {
        let found = run.bytes(&format!("checkpoint-11/rows-0000{part}.jsonl"));
        let expected = whole.lines().skip(lines.start).take(lines.len());
        assert!(String::from_utf8(found).unwrap().lines().eq(expected), "part {part}");
        let totals = run.bytes(&format!("checkpoint-11/part-0000{part}.json"));
        assert_eq!(serde_json::from_slice::<Value>(&totals).unwrap()["tally"]["kept"], lines.len());
    }
}
