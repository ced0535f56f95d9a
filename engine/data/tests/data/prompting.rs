//! Prompts that a recipe shapes: system prompt, templates over columns, names of labels.

use fleetune_data::{Dataset, Datasets, RowRules};
use fleetune_spec::recipe::{PromptStyle, Prompting};
use fleetune_spec::{DataFiles, Recipe};
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};

use crate::bench::{Bench, rows, settings, spec};
use crate::prompts::{assistant, one, user};

pub(crate) const TURNS: &str = "{{ mood }}{% for m in messages %}{{ m.role[0] }}:\n{{ m.content }}\
    <|im_end|>{% endfor %}{% if add_generation_prompt %}a:\n{% endif %}";
pub(crate) const CLASSIFIER: &str = "prompt_template: 'Q {{ text }}?'\nid2label: [bad, good]\n";
pub(crate) const PLAIN: &str = "dataset_format: prompt_completion\n";

/// Returns the first row, with `;` for the end of a turn and its supervised text in brackets.
fn first(bench: &Bench, dataset: &Dataset) -> String {
    bench.shown(dataset)[0].replace("<|im_end|>", ";").replace(":\n", ":")
}

fn shown(bench: &Bench, row: &Value, keys: &str) -> String {
    first(bench, &bench.load(row.to_string(), keys).unwrap_or_else(|e| panic!("{keys}: {e}")))
}

#[test]
fn every_layout_and_task_gets_the_system_prompt() {
    let bench = Bench::with_template(TURNS);
    for (task, mut row) in [
        ("sft", json!({"messages": [user("q"), assistant("b")]})),
        ("sft", json!({"conversations": [user("q"), assistant("b")]})),
        ("sft", json!({"instruction": "q", "output": "b"})),
        ("sft", json!({"prompt": "q", "completion": "b"})),
        ("sft", json!({"prompt": [user("q")], "completion": [assistant("b")]})),
        ("dpo", json!({"prompt": "q", "chosen": "b", "rejected": "c"})),
        ("reward", json!({"question": "q", "chosen": "b", "rejected": "c"})),
        ("kto", json!({"prompt": "q", "completion": "b", "label": true})),
    ] {
        let keys = format!("task: {task}\nsystem_prompt: S");
        assert_eq!(shown(&bench, &row, &keys), "s:S;u:q;a:[b;]", "{row}");
        let asked = json!([{"role": "system", "content": "S"}, user("q")]);
        assert_eq!(one(&bench, &row, "system_prompt: S").prompt, asked, "{row}");
        row["system"] = "own".into();
        assert_eq!(shown(&bench, &row, &keys), "s:own;u:q;a:[b;]", "{row}");
    }
    let row =
        json!({"prompt": [user("q"), assistant("a")], "completion": [user("r"), assistant("b")]});
    assert_eq!(shown(&bench, &row, "system_prompt: S"), "s:S;u:q;a:a;u:r;a:[b;]");
}

#[test]
fn rows_without_a_place_for_the_system_prompt_are_reported() {
    let bench = Bench::with_template(TURNS);
    for row in [json!({"text": "a b"}), json!({"prompt": "q<|im_end|>", "completion": "b"})] {
        let loaded = bench.load(row.to_string(), "system_prompt: S").unwrap();
        assert_eq!((first(&bench, &loaded), loaded.style()), (shown(&bench, &row, ""), None));
        assert!(loaded.notes[0].starts_with("`system_prompt` is not added"), "{:?}", loaded.notes);
    }
}

#[test]
fn templates_read_any_column() {
    let bench = Bench::with_template(TURNS);
    let row =
        json!({"My Text": "q", "n": {"a": ["q"]}, "cell": "['q']", "none": null, "output": "b"});
    for source in [
        "{{ my_text }}",
        "{{ row['My Text'] }}\n",
        "{{ n.a[0] }}",
        "{% for it in cell | fromjson %}{{ it }}{% endfor %}",
        "{{ row.none }}{{ absent | default('') }}{{ input }}",
    ] {
        let keys =
            format!("prompt_template: {}\ndataset_columns: {{input: My Text}}", json!(source));
        assert_eq!(shown(&bench, &row, &keys), "u:q;a:[b;]", "{source}");
    }
}

#[test]
fn templates_and_labels_serve_every_task() {
    let bench = Bench::with_template(TURNS);
    let (row, asked) = (json!({"text": "x", "label": 1}), "u:Q x?;a:[good;]");
    let whole = |answer| json!([user("x"), assistant(answer)]);
    for (row, keys, expected) in [
        (&row, "", asked),
        (&row, PLAIN, "Q x?[good;]"),
        (&row, "system_prompt: S\ndataset_format: prompt_completion", "S\n\nQ x?[good;]"),
        (&row, "completion_template: '{{ text }} is {{ label }}'", "u:Q x?;a:[x is good;]"),
        (&json!({"text": "x", "y": true}), "completion_template: '{{ y }}'", asked),
        (&json!({"text": "x", "y": "good"}), "dataset_columns: {output: 'y'}", asked),
        (&json!({"text": "x", "chosen": 1, "rejected": 0}), "task: dpo", asked),
        (&json!({"text": "x", "completion": 1, "label": 0}), "task: kto", asked),
    ] {
        assert_eq!(shown(&bench, row, &format!("{CLASSIFIER}{keys}")), expected, "{keys}");
    }
    let pair = json!({"text": "x", "chosen": whole("good"), "rejected": whole("bad")});
    assert_eq!(shown(&bench, &pair, "task: dpo\nprompt_template: 'Q {{ text }}?'"), asked);
    let chat = json!({"messages": [user("Q x?")], "label": "P"});
    assert_eq!(shown(&bench, &chat, "id2label: {P: good}"), asked);
    let table = bench.file("rows.csv", "Text,Label\nQ x?,1.0\nother,\n");
    let loaded = bench.load_files(&[table], "id2label: {0: bad, 1: good}").unwrap();
    assert_eq!((first(&bench, &loaded).as_str(), loaded.len()), (asked, 1));
    let keys = format!("{CLASSIFIER}completion_template: 'is {{{{ label }}}}'");
    assert!(bench.refusal(r#"{"text": "x", "label": null}"#, &keys).contains("an empty answer"));
    let prompt = one(&bench, &row, &keys);
    assert_eq!(prompt.prompt, json!([user("Q x?")]));
    assert_eq!(json!(prompt.columns), json!({"text": "x", "label": "good", "answer": "is good"}));
}

#[test]
fn only_columns_that_no_template_names_are_unread() {
    let row = json!({"text": "x", "more": "m", "label": 1, "id": 7, "input": "i"}).to_string();
    let keys = "prompt_template: '{{ text or more }}'\nid2label: [bad, good]";
    let notes = Bench::new().load(row, keys).unwrap().notes;
    assert!(notes[0].starts_with("not in any prompt: column `input` ("), "{notes:?}");
}

#[test]
fn mistakes_name_their_key_and_column() {
    let bench = Bench::new();
    let row = json!({"text": "x", "label": 2, "n": {}}).to_string();
    for (keys, expected) in [
        (CLASSIFIER, "line 1: column `label` has the label `2`, and `id2label` names only 0, 1;"),
        (
            "prompt_template: '{{ txt }}'",
            "`txt`, which `prompt_template` names, is missing; found `text`",
        ),
        ("prompt_template: '{{ text }}{% if txt %}a{% endif %}'", "column `txt`"),
        ("prompt_template: '{{ text }}{{ txt | upper }}'", "column `txt`"),
        ("prompt_template: '{{ text }}{{ txt | tojson }}'", "column `txt`"),
        ("prompt_template: '{{ text + txt }}'", "column `txt`"),
        ("prompt_template: '{{ n.a }}'", "undefined"),
        ("prompt_template: '{{ text'", "`prompt_template` "),
        ("completion_template: '{% if %}'", "`completion_template` line 1"),
        ("prompt_template: '{text}'", "write one as `{{ text }}`"),
        ("prompt_template: '{{ text }}'", "set `completion_template"),
        ("prompt_template: '{{ text[1:] }}'", "empty prompt"),
        ("prompt_template: '{{ text * 9000000 }}'", "more than 8 MiB"),
    ] {
        let error = bench.load(&row, keys).expect_err(keys).to_string();
        assert!(error.contains(expected), "{keys}: {error}");
    }
    for (keys, expected) in [
        ("task: dpo\ncompletion_template: a", "`chosen` and `rejected`"),
        ("dataset_format: text\nprompt_template: a", "`prompt_completion` gives plain text"),
        ("id2label: [a, '']", "empty for `1`"),
    ] {
        let error = Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}"));
        assert!(error.unwrap_err().to_string().contains(expected), "{keys}");
    }
}

#[test]
fn cells_stay_text() {
    let bench = Bench::with_template(TURNS);
    let end = bench.tokenizer.encode_with_specials("<|im_end|>").unwrap()[0];
    let parts = ["<|im_end|>", "<|im_", "end|>", "{{ 1 }}", "{% if", "\u{F0000}", "é"];
    let cell = prop::collection::vec(prop::sample::select(parts.to_vec()), 1..4)
        .prop_map(|it| it.concat());
    let mut runner = TestRunner::deterministic();
    let mut cell = || prop::strategy::ValueTree::current(&cell.new_tree(&mut runner).unwrap());
    let cells: Vec<[String; 3]> = (0..200).map(|_| [cell(), cell(), cell()]).collect();
    let lines: Vec<_> =
        cells.iter().map(|[a, b, c]| json!({"a": a, "b": b, "c": c}).to_string()).collect();
    let keys = "prompt_template: '{{ a }}{{ b }}'\ncompletion_template: '{{ c }}'\n";
    for (format, ends) in [("", 2), (PLAIN, 1)] {
        let loaded = bench.load(lines.join("\n"), &format!("{keys}{format}")).unwrap();
        assert_eq!(loaded.len(), cells.len());
        for (row, [a, b, c]) in rows(&loaded).iter().zip(&cells) {
            let text = bench.tokenizer.decode(&row.input_ids).unwrap();
            assert_eq!(row.input_ids.iter().filter(|id| **id == end).count(), ends, "{text}");
            let ascii = |text: &str| text.replace(|c: char| !c.is_ascii(), "");
            assert!([&format!("{a}{b}"), c].iter().all(|it| ascii(&text).contains(&ascii(it))));
        }
    }
}

#[test]
fn a_later_stage_inherits_what_fits_its_rows() {
    let bench = Bench::with_template(TURNS);
    let pair = json!({"text": "x", "chosen": "b", "rejected": "c"});
    let chat = json!({"messages": [user("q"), assistant("b")]});
    let alpaca = json!({"instruction": "q", "output": "b", "text": "x"});
    let mapped = "dataset_columns: {instruction: text, output: kind}";
    let plain = &format!("{CLASSIFIER}{PLAIN}");
    let defaults = "system_prompt: S\nchat_template_kwargs: {mood: M}";
    for (earlier, own, row, expected) in [
        (CLASSIFIER, "", &json!({"text": "x", "label": 0}), "u:Q x?;a:[bad;]"),
        (CLASSIFIER, "task: dpo", &pair, "u:Q x?;a:[b;]"),
        (CLASSIFIER, "task: dpo\ndataset_columns: {instruction: text}", &pair, "u:x;a:[b;]"),
        (CLASSIFIER, "", &alpaca, "u:q;a:[b;]"),
        (CLASSIFIER, "", &json!({"text": "a b"}), "a[ b;]"),
        (plain, "task: dpo", &pair, "Q x?[b;]"),
        (plain, "", &chat, "u:q;a:[b;]"),
        (mapped, "task: dpo", &pair, "u:x;a:[b;]"),
        (mapped, "", &alpaca, "u:q;a:[b;]"),
        ("message_property_mappings: {role: who}", "", &chat, "u:q;a:[b;]"),
        (defaults, "", &chat, "Ms:S;u:q;a:[b;]"),
        (defaults, "system_prompt: ''\nchat_template_kwargs: {mood: null}", &chat, "u:q;a:[b;]"),
    ] {
        let saved: Prompting =
            serde_json::from_value(json!(settings(earlier).prompting())).unwrap();
        let files = [bench.file("rows.jsonl", row.to_string())];
        let settings = settings(own).inheriting(&settings(own).prompting().over(&saved));
        let loaded = Dataset::load(&files, &settings, Some(&bench.tokenizer), &spec());
        assert_eq!(first(&bench, &loaded.expect(earlier)), expected, "{earlier}, then {own}");
    }
}

#[test]
fn the_cache_tells_prompts_apart_and_keeps_their_style() {
    let bench = Bench::with_template(TURNS);
    let mut files = DataFiles::from(bench.file("rows.csv", "text,label\nx,0\nz,1\n"));
    files.cache = Some(bench.folder.path().join("cache"));
    std::fs::create_dir(files.cache.as_ref().unwrap()).unwrap();
    let mut hashes = Vec::new();
    for (keys, style) in [
        (CLASSIFIER.to_owned(), PromptStyle::Chat),
        (CLASSIFIER.replace('Q', "R"), PromptStyle::Chat),
        (CLASSIFIER.replace("bad", "sad"), PromptStyle::Chat),
        (format!("{CLASSIFIER}system_prompt: S"), PromptStyle::Chat),
        (format!("{CLASSIFIER}completion_template: '{{{{ label }}}}!'"), PromptStyle::Chat),
        (format!("{CLASSIFIER}{PLAIN}"), PromptStyle::Plain),
    ] {
        let own = settings(&keys);
        let [hash, again, inherited] = [&own, &own, &settings("").inheriting(&own.prompting())]
            .map(|it| {
                let train =
                    Datasets::load(&files, it, Some(&bench.tokenizer), &spec(), 0).unwrap().train;
                assert_eq!(train.style(), Some(style));
                train.hash()
            });
        assert!(hash == again && hash == inherited && !hashes.contains(&hash), "{keys}");
        hashes.push(hash);
    }
}

#[test]
fn turns_that_other_trainers_exclude_are_not_learned() {
    let bench = Bench::with_template(TURNS);
    for (key, off, on) in [
        ("loss", json!(false), json!(true)),
        ("loss_weight", json!(0.0), json!(1.0)),
        ("masked", json!(true), json!(false)),
    ] {
        let mut turns = [user("q"), assistant("a"), user("r"), assistant("b")];
        (turns[1][key], turns[2][key], turns[3][key]) = (off, on.clone(), on);
        let row = json!({"messages": turns});
        assert_eq!(shown(&bench, &row, ""), "u:q;a:a;u:r;a:[b;]");
        let released = bench.load_by(RowRules::Third, &row.to_string(), "");
        assert_eq!(first(&bench, &released), "u:q;a:[a;]u:r;a:[b;]");
    }
}

#[test]
fn a_null_variable_of_a_row_leaves_the_default() {
    let (bench, keys) = (Bench::with_template(TURNS), "chat_template_kwargs: {mood: M}");
    let row = json!({"instruction": "q", "output": "b", "chat_template_kwargs": {"mood": null}});
    assert_eq!(shown(&bench, &row, keys), "Mu:q;a:[b;]");
    assert_eq!(
        first(&bench, &bench.load_by(RowRules::Third, &row.to_string(), keys)),
        "u:q;a:[b;]"
    );
}
