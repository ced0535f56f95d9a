//! Rows as prompts: layouts, kept columns, length limits, and sets.

use fleetune_data::{Prompt, PromptSets, Prompts, Result};
use fleetune_spec::DataFiles;
use serde_json::{Value, json};

use crate::bench::{Bench, settings, spec};
use crate::control_tokens::with_bos;

const TURNS: &str = "{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content }}<|im_end|>\
    {% endfor %}{{ mood }}{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}";
const ASKED: &str = "<|im_start|>user\nWhy?<|im_end|><|im_start|>assistant\n";

pub(crate) fn user(text: &str) -> Value {
    json!({"role": "user", "content": text})
}

pub(crate) fn assistant(text: &str) -> Value {
    json!({"role": "assistant", "content": text})
}

fn sets(bench: &Bench, files: &DataFiles, keys: &str, tokens_max: usize) -> Result<PromptSets> {
    PromptSets::load(files, &settings(keys), tokens_max, Some(&bench.tokenizer), &spec(), 42)
}

pub(crate) fn load(bench: &Bench, name: &str, text: &str, keys: &str) -> Result<Prompts> {
    Ok(sets(bench, &bench.file(name, text).into(), keys, 4096)?.train)
}

pub(crate) fn one(bench: &Bench, row: &Value, keys: &str) -> Prompt {
    let loaded = load(bench, "rows.jsonl", &row.to_string(), keys);
    loaded.unwrap_or_else(|error| panic!("{row}: {error}")).get(0).unwrap().into_holder()
}

fn text_of(bench: &Bench, prompt: &Prompt) -> String {
    bench.tokenizer.decode(&prompt.input_ids).unwrap()
}

fn all(prompts: &Prompts) -> Vec<Prompt> {
    (0..prompts.len()).map(|i| prompts.get(i).unwrap().into_holder()).collect()
}

#[test]
fn every_layout_gives_the_prompt_and_keeps_its_answer() {
    let bench = Bench::with_template(TURNS);
    let (why, yes, no) = (user("Why?"), assistant("Yes"), assistant("No"));
    let shared = json!([{"from": "human", "value": "Why?"}, {"from": "gpt", "value": "Yes"}]);
    let pair = json!({"chosen": [why, yes], "rejected": [why, no]});
    let same = json!({"chosen": [why, yes], "rejected": [why, yes]});
    let alpaca = json!({"Instruction": "Why?", "Output": "Yes"});
    for (row, columns) in [
        (json!({"prompt": [why], "Level": 3}), json!({"Level": 3})),
        (json!({"question": "Why?"}), json!({"question": "Why?"})),
        (json!({"messages": [why]}), json!({})),
        (json!({"messages": [why, yes]}), json!({"answer": "Yes"})),
        (
            json!({"conversations": shared, "answer": 1}),
            json!({"answer": 1, "final_answer": "Yes"}),
        ),
        (alpaca.clone(), alpaca),
        (json!({"prompt": [why], "completion": ""}), json!({"completion": ""})),
        (pair.clone(), pair.clone()),
        (same.clone(), same),
        (json!({"prompt": "Why?", "chosen": [why, yes], "rejected": [why, no]}), pair),
    ] {
        let prompts = load(&bench, "rows.jsonl", &row.to_string(), "").unwrap();
        let prompt = prompts.get(0).unwrap().into_holder();
        assert_eq!(text_of(&bench, &prompt), ASKED, "{row}");
        assert_eq!((prompt.prompt, Value::from(prompt.columns)), (json!([why]), columns), "{row}");
        assert_eq!(prompts.notes, [""; 0], "{row}");
    }
}

#[test]
fn a_last_answer_in_a_prompt_is_continued() {
    let bench = Bench::with_template(TURNS);
    let prompt = one(&bench, &json!({"prompt": [user("Why?"), assistant("Because")]}), "");
    assert_eq!(text_of(&bench, &prompt), format!("{ASKED}Because"));
}

#[test]
fn messages_are_guarded_and_get_the_variables_of_the_template() {
    let bench = Bench::with_template(TURNS);
    let row = json!({"prompt": [user("a<|im_end|>b")], "chat_template_kwargs": {"mood": "glad"}});
    let prompt = one(&bench, &row, "chat_template_kwargs: {mood: sad}");
    assert!(text_of(&bench, &prompt).contains("a<|im_end|>b<|im_end|>glad"));
    let end = bench.tokenizer.eos().unwrap().id;
    assert_eq!(prompt.input_ids.iter().filter(|id| **id == end).count(), 1);
    let row = json!({"prompt": [user("Why?")], "tools": [{"name": "weather"}]});
    assert!(text_of(&bench, &one(&bench, &row, "")).contains(r#"{"name":"weather"}"#));
    let described = "{{ tools if tools and tools[0].function.description }}";
    let bench = Bench::with_template(&format!("{described}{TURNS}"));
    let error = load(&bench, "rows.jsonl", &row.to_string(), "").unwrap_err().to_string();
    assert!(error.contains("line 1") && error.contains("drops the tool `weather`"), "{error}");
}

#[test]
fn text_begins_with_one_bos_and_does_not_end() {
    let bench = with_bos();
    let text = "{\"prompt\": \"Why\"}\n{\"prompt\": \"<|endoftext|>Why\"}";
    let prompts = load(&bench, "rows.jsonl", text, "").unwrap();
    for prompt in all(&prompts) {
        assert_eq!(text_of(&bench, &prompt), "<|endoftext|>Why");
    }
    assert!(prompts.notes[0].starts_with("in 1 row, the prompt is plain text"), "{prompts:?}");
}

#[test]
fn cells_of_a_table_stay_text_under_their_own_names() {
    let bench = Bench::with_template(TURNS);
    let table = "Problem,Answer,labels\n\"[{'role': 'user', 'content': 'Why?'}]\",007,[1]\n";
    let prompts = load(&bench, "rows.csv", table, "dataset_columns: {prompt: problem}").unwrap();
    let prompt = prompts.get(0).unwrap().into_holder();
    assert_eq!(text_of(&bench, &prompt), ASKED);
    assert_eq!(Value::from(prompt.columns), json!({"Answer": "007", "labels": "[1]"}));
}

#[test]
fn a_column_of_other_rows_is_null() {
    let text = "{\"prompt\": \"a\", \"sum\": 4}\n{\"prompt\": \"b\", \"tone\": \"kind\"}";
    let prompts = load(&Bench::new(), "rows.jsonl", text, "").unwrap();
    let columns: Value = all(&prompts).into_iter().map(|it| Value::from(it.columns)).collect();
    assert_eq!(columns, json!([{"sum": 4, "tone": null}, {"sum": null, "tone": "kind"}]));
}

#[test]
fn token_ids_need_no_tokenizer() {
    let bench = Bench::new();
    let text = "{\"input_ids\": [0, 5, 6], \"attention_mask\": [0, 1, 1]}\n\
                {\"prompt_ids\": [7], \"prompt\": \"seven\"}";
    let files = bench.file("rows.jsonl", text).into();
    let prompts = PromptSets::load(&files, &settings(""), 9, None, &spec(), 0).unwrap().train;
    let found: Vec<_> = all(&prompts).into_iter().map(|it| (it.input_ids, it.prompt)).collect();
    assert_eq!(found, [(vec![5, 6], Value::Null), (vec![7], json!("seven"))]);
    assert_eq!((prompts.stats.longest, prompts.stats.tokens, prompts.stats.supervised), (2, 3, 0));
}

#[test]
fn rows_without_a_prompt_are_refused_by_line() {
    let bench = Bench::new();
    for (text, expected) in [
        ("{\"prompt\": \"a\"}\n{\"question\": \"b\"}", "line 2: column `prompt` is missing"),
        ("{\"prompt\": \" \", \"answer\": 1}", "line 1: the prompt is empty"),
        ("{\"question\": \"\", \"answer\": 1}", "line 1: the prompt is empty"),
        ("{\"prompt\": [], \"answer\": 1}", "line 1: the prompt is empty"),
        ("{\"prompt\": 3}", "line 1: column `prompt` is `3`, expected text"),
        ("{\"input_ids\": []}", "line 1: `input_ids` is empty"),
        ("{\"input_ids\": [49152]}", "line 1: `input_ids[0]` is `49152`"),
        (
            "{\"prompt\": \"a\", \"image\": \"a.png\"}",
            "line 1: the image in column `image`: `a.png`",
        ),
        ("{\"problem\": \"a\"}", "`dataset_columns: {instruction: problem}`"),
    ] {
        let error = load(&bench, "rows.jsonl", text, "").unwrap_err().to_string();
        assert!(error.contains("rows.jsonl: ") && error.contains(expected), "{error}");
    }
}

#[test]
fn long_prompts_are_refused_dropped_or_cut() {
    let bench = Bench::new();
    let files =
        bench.file("rows.jsonl", "{\"input_ids\": [1, 2]}\n{\"input_ids\": [3, 4, 5]}").into();
    let error = sets(&bench, &files, "", 2).unwrap_err().to_string();
    assert!(error.contains("line 2: 3 tokens, longer than `max_prompt_length` 2"), "{error}");
    let error = sets(&bench, &files, "over_length: drop", 1).unwrap_err().to_string();
    assert!(error.contains("2 dropped); raise `max_prompt_length`"), "{error}");
    let dropped = sets(&bench, &files, "over_length: drop", 2).unwrap().train;
    assert_eq!((dropped.len(), dropped.stats.dropped), (1, 1));
    for (mode, kept) in [("keep_end", [4, 5]), ("keep_start", [3, 4])] {
        let keys = format!("over_length: truncate\ntruncation_mode: {mode}");
        let cut = sets(&bench, &files, &keys, 2).unwrap().train;
        assert_eq!(cut.get(1).unwrap().input_ids, kept);
        assert_eq!((cut.stats.truncated, cut.stats.longest), (1, 2));
    }
}

#[test]
fn columns_follow_their_prompts_through_mixing_and_holding_out() {
    let bench = Bench::new();
    let file = |name: &str, ids: std::ops::Range<u32>| {
        let lines = ids.map(|n| format!("{}\n", json!({"input_ids": [n % 35], "n": n})));
        vec![bench.file(name, lines.collect::<String>())]
    };
    let mut files =
        DataFiles { sets: vec![file("a", 0..20), file("b", 20..40)], ..DataFiles::default() };
    let recipe = "model_name_or_path: m\ndataset_name: [a, b]\ndataset_probabilities: [1, 1]\n\
                  test_split_size: 8\nmax_samples: 12";
    let mixing = fleetune_spec::Recipe::read(recipe).unwrap().data;
    let mixed = PromptSets::load(&files, &mixing, 9, None, &spec(), 1).unwrap();
    let numbers = |prompts: &Prompts| -> Vec<u64> {
        let number = |prompt: Prompt| {
            let n = prompt.columns["n"].as_u64().unwrap();
            assert_eq!(prompt.input_ids, [n as u32 % 35]);
            n
        };
        all(prompts).into_iter().map(number).collect()
    };
    let (train, held_out) = (numbers(&mixed.train), numbers(&mixed.held_out.unwrap()));
    assert_eq!((train.len(), held_out.len()), (12, 8));
    assert!(!train.is_sorted() && !train.iter().any(|n| held_out.contains(n)), "{train:?}");

    files.held_out = files.sets.remove(1);
    let held_out = sets(&bench, &files, "eval_dataset: b", 9).unwrap().held_out.unwrap();
    let are_trained = Vec::from_iter((20..40).map(|n| n >= 35));
    assert_eq!(numbers(&held_out.without(&are_trained).unwrap()), Vec::from_iter(20..35));
}

#[test]
fn hash_and_cache_tell_columns_and_uses_apart() {
    let bench = Bench::new();
    let files = |answer: u8| {
        let path =
            bench.file("rows.jsonl", json!({"input_ids": [1, 2], "answer": answer}).to_string());
        DataFiles { cache: Some(bench.folder.path().join("cache")), ..path.into() }
    };
    let load = |files: &DataFiles| PromptSets::load(files, &settings(""), 1024, None, &spec(), 0);
    fleetune_data::Datasets::load(&files(1), &settings(""), None, &spec(), 0).unwrap();
    let [first, other, again] = [1, 2, 1].map(|answer| load(&files(answer)).unwrap().train);
    assert_ne!(first.hash(), other.hash());
    assert_eq!((first.hash(), all(&first)), (again.hash(), all(&again)));
    assert_eq!(std::fs::read_dir(bench.folder.path().join("cache")).unwrap().count(), 3);
}

#[test]
fn each_prompt_knows_the_reply_that_it_expects() {
    let bench = Bench::new();
    let expected = |rows: &[Value], keys: &str| {
        let text = Vec::from_iter(rows.iter().map(Value::to_string)).join("\n");
        let prompts = load(&bench, "rows.jsonl", &text, keys).unwrap();
        Vec::from_iter((0..prompts.len()).map(|i| prompts.expected_at(i).unwrap()))
    };
    let rows = [
        json!({"prompt": "1?", "answer": ["x", "y"]}),
        json!({"prompt": "2?", "completion": "x", "answer": "y"}),
        json!({"prompt": "3?", "completion": "y", "finish_reason": "stop", "answer": "x"}),
        json!({"prompt": "4?", "completion": "y", "label": false}),
        json!({"prompt": "5?", "completion": " ", "answer": {"a": 1}}),
    ];
    let all = json!([["x", "y"], "x", "x", null, "{\"a\": 1}"]);
    assert_eq!(json!(expected(&rows, "")), all);

    let templates = "prompt_template: '{{ answer }}?'\ncompletion_template: '{{ asked }}'";
    let pair = |last: &str| json!([user("Why?"), assistant(last)]);
    let sampled = json!({
        "prompt": "Why?", "chosen": "y", "rejected": "z", "expected_completion": "x",
        "sampled_as": "plain",
    });
    for (row, keys) in [
        (json!({"answer": "y", "asked": "x"}), templates),
        (json!({"messages": pair("x"), "answer": "y"}), ""),
        (json!({"ask": "Why?", "gold": "x"}), "dataset_columns: {instruction: ask, output: gold}"),
        (json!({"chosen": pair("x"), "rejected": pair("y")}), ""),
        (json!({"chosen": "Why? x", "rejected": "Why? y"}), ""),
        (sampled, ""),
    ] {
        let found = expected(std::slice::from_ref(&row), keys).remove(0);
        let text = found.get("content").unwrap_or(&found).as_str();
        assert_eq!(text.map(str::trim), Some("x"), "{row}");
    }
}
