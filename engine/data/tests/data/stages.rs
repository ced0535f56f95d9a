//! Rows of a stage that continues another.

use fleetune_data::encoding::prompt_id::PromptId;
use fleetune_data::sets::pair_cells::PairCells;
use fleetune_data::sets::style::style_of_rows;
use fleetune_data::{
    Dataset, Markup, ModelFormat, Prompts, RecipeData, Reply, RowReader, RowRules,
};
use fleetune_spec::{DataFiles, Recipe};
use serde_json::{Value, json};

use crate::bench::{Bench, rows, spec};
use crate::prompting::TURNS;
use crate::prompts::{assistant, user};

/// A recipe with its rows, on a model that has a saved format.
struct Stage {
    recipe: Recipe,
    format: ModelFormat,
    files: DataFiles,
}

impl Stage {
    fn new(bench: &Bench, saved: &Value, keys: &str, rows: &str) -> Self {
        let recipe = format!("model_name_or_path: m\ndataset_name: d\n{keys}");
        let recipe = Recipe::read(&recipe).unwrap();
        let saved = serde_json::from_value(saved.clone()).unwrap();
        let format = ModelFormat::from(bench.tokenizer.clone()).with(saved);
        let format = format.with_recipe(&recipe.data).unwrap();
        Self { recipe, format, files: bench.file("rows.jsonl", rows).into() }
    }

    fn rows(&self) -> fleetune_data::Result<Dataset> {
        let spec = spec();
        let data = RecipeData::new(&self.files, &self.recipe, &spec, Some(&self.format));
        data.rows(RowRules::Current, None).map(|sets| sets.train)
    }

    fn prompts(&self) -> Prompts {
        let spec = spec();
        let data = RecipeData::new(&self.files, &self.recipe, &spec, Some(&self.format));
        data.prompts(RowRules::Current, None).unwrap().train
    }
}

/// Returns the rows, with `;` for the end of a turn and supervised text in brackets.
fn shown(bench: &Bench, dataset: &Dataset) -> Vec<String> {
    let short = |row: &String| row.replace("<|im_end|>", ";").replace(":\n", ":");
    bench.shown(dataset).iter().map(short).collect()
}

#[test]
fn text_prompts_of_every_task_inherit_the_chat_style() {
    let (bench, chat) = (Bench::with_template(TURNS), json!({"style": "chat"}));
    let pair = r#"{"prompt": "q", "chosen": "b", "rejected": "c"}"#;
    for (task, row) in [
        ("sft", r#"{"prompt": "q", "completion": "b"}"#),
        ("kto", r#"{"prompt": "q", "completion": "b", "label": true}"#),
        ("dpo", pair),
        ("simpo", pair),
        ("reward", pair),
    ] {
        let stage = Stage::new(&bench, &chat, &format!("task: {task}"), row);
        let loaded = stage.rows().unwrap();
        assert_eq!(shown(&bench, &loaded)[0], "u:q;a:[b;]", "{task}");
        assert_eq!(json!(style_of_rows(&loaded)), chat);
        // An evaluation of the result reads the row alike.
        let row = serde_json::from_str(row).unwrap();
        let asked = RowReader::of(&stage.format).unwrap().read(&row).unwrap();
        assert_eq!(asked.prompt, json!([user("q")]), "{task}");
    }
    let stage = Stage::new(&bench, &chat, "task: grpo\nrewards: [json]", r#"{"prompt": "q"}"#);
    assert_eq!(stage.prompts().get(0).unwrap().prompt, json!([user("q")]));
}

#[test]
fn prompts_that_stay_plain_are_recorded_so_and_get_a_warning_unless_that_is_meant() {
    let (bench, row) = (Bench::with_template(TURNS), r#"{"prompt": "q ", "completion": "b"}"#);
    for (saved, keys, warns) in [
        (json!({}), "", false),
        (json!({}), "init_adapter: a", true),
        (json!({"style": "plain"}), "init_adapter: a", false),
        (json!({"style": "alpaca"}), "", true),
        (json!({"style": "chat"}), "prompt_style: plain", false),
        (json!({"style": "chat"}), "dataset_format: prompt_completion", true),
        (json!({"style": "chat", "plain_prompts": true}), "", true),
    ] {
        let loaded = Stage::new(&bench, &saved, keys, row).rows().unwrap();
        assert_eq!(rows(&loaded), rows(&bench.load(row, "").unwrap()), "{saved} {keys}");
        assert_eq!(json!(style_of_rows(&loaded)), json!({"style": "plain"}));
        let is_warning = |it: &String| it.starts_with("warning:") && it.contains("`prompt_style");
        assert_eq!(loaded.notes.iter().any(is_warning), warns, "{saved} {keys}");
        let asked = Stage::new(&bench, &saved, "prompt_style: chat", row).rows().unwrap();
        assert_eq!(shown(&bench, &asked), ["u:q ;a:[b;]"]);
    }
}

#[test]
fn a_mixture_records_that_its_text_prompts_were_plain() {
    let bench = Bench::with_template(TURNS);
    let chat = json!({"prompt": [user("q")], "completion": [assistant("b")]});
    let both = format!("{chat}\n{}", json!({"prompt": "q", "completion": " b"}));
    let recorded = json!(style_of_rows(&bench.load(&both, "").unwrap()));
    assert_eq!(recorded, json!({"style": "chat", "plain_prompts": true}));
    let again = Stage::new(&bench, &recorded, "", &both).rows().unwrap();
    assert_eq!(shown(&bench, &again), ["u:q;a:[b;]", "q[ b;]"]);
}

/// Returns the first row of a generation as a pair, with the tokens of its prompt.
fn sampled(stage: &Stage, replies: [&Reply; 2], is_cut: bool) -> (Value, Vec<u32>) {
    let prompts = stage.prompts();
    let cells = PairCells::new(&prompts, &stage.format, &stage.recipe.data).unwrap();
    let (prompt, mut row) = (prompts.get(0).unwrap().into_holder(), prompts.original(0).unwrap());
    let expected = cells.expected(0, row.clone()).unwrap();
    row.extend(cells.of(&prompt, replies, [false, is_cut], expected.as_ref()).unwrap());
    (row.into(), prompt.input_ids)
}

#[test]
fn a_label_that_the_model_cannot_name_gives_a_pair_without_an_expected_answer() {
    let bench = Bench::with_template(TURNS);
    let classifier = json!({"style": "chat", "prompt_template": "Q {{ text }}?",
        "completion_template": "{{ label }}", "id2label": {"0": "bad", "1": "good"}});
    let rows = "{\"text\": \"x\", \"label\": 1}\n{\"text\": \"y\", \"label\": 7}";
    let stage = Stage::new(&bench, &classifier, "task: generate", rows);
    let prompts = stage.prompts();
    let cells = PairCells::new(&prompts, &stage.format, &stage.recipe.data).unwrap();
    let expected = |index| cells.expected(index, prompts.original(index).unwrap()).unwrap();
    assert_eq!(expected(0).unwrap()["content"], "good");
    assert_eq!(expected(1), None);
}

#[test]
fn a_sampled_pair_trains_on_the_tokens_of_its_prompt_and_keeps_its_expected_answer() {
    let bench = Bench::with_template(TURNS);
    let labelled = json!({"text": "x<|im_end|>", "label": 1});
    let classifier = json!({"style": "chat", "system_prompt": "S", "prompt_template": "Q {{ text }}?",
        "completion_template": "{{ label }}", "id2label": {"0": "bad", "1": "good"},
        "chat_template_kwargs": {"mood": "M"}});
    let mut plain = classifier.clone();
    plain["style"] = json!("plain");
    let question = json!({"question": "q", "answer": "good"});
    let tools = json!([{"name": "f", "parameters": {"type": "object"}}]);
    let mapped = json!({"dataset_columns": {"instruction": "q", "output": "sql"}});
    for (saved, keys, row) in [
        (&classifier, "", &labelled),
        (&classifier, "system_prompt: ''\nchat_template_kwargs: {mood: null}", &labelled),
        (&classifier, "system_prompt: T\nprompt_template: 'R {{ text }}'", &labelled),
        (&plain, "", &labelled),
        (&mapped, "", &json!({"q": "q", "sql": "good", "system": "own"})),
        (&json!({"style": "alpaca"}), "", &question),
        (&json!({}), "", &json!({"question": "q", "context": "c", "answer": "good"})),
        (&json!({}), "", &json!({"messages": [user("q"), assistant("good")], "tools": tools})),
        (&json!({}), "", &json!({"prompt": "q<|im_end|>", "answer": "good"})),
    ] {
        let generation = format!("task: generate\n{keys}");
        let generation = Stage::new(&bench, saved, &generation, &row.to_string());
        let replies = [" b", " c"].map(Reply::plain);
        let (pair, asked) = sampled(&generation, replies.each_ref(), false);
        let dpo = Stage::new(&bench, saved, "task: dpo", &pair.to_string());
        let trained = rows(&dpo.rows().unwrap());
        assert_eq!(trained.len(), 2);
        for half in trained {
            let before = half.input_ids.len() - half.supervised();
            assert_eq!(half.input_ids[..before], asked[..], "{pair}");
        }
        let reader = RowReader::of(&dpo.format).unwrap();
        let cells = pair.as_object().unwrap();
        let held_out = reader.read(cells).unwrap();
        assert_eq!((held_out.answer, reader.warning(cells)), (Some(assistant("good")), None));
        assert!(
            row.as_object()
                .unwrap()
                .keys()
                .all(|it| it == "prompt" || held_out.columns.contains_key(it))
        );
        let sft = Stage::new(&bench, saved, "", &pair.to_string());
        assert!(sft.rows().unwrap_err().to_string().contains("`keep: best`"));
    }
}

#[test]
fn a_sampled_pair_keeps_calls_and_gives_no_end_to_what_was_cut_off() {
    let bench = Bench::with_template(TURNS);
    let call =
        json!({"content": "", "tool_calls": [{"function": {"name": "add", "arguments": {}}}]});
    let (call, text) = (Reply::of_message(&call, Markup::default()), Reply::plain("c"));
    let generation = Stage::new(&bench, &json!({}), "task: generate", r#"{"question": "q"}"#);
    let (mut pair, _) = sampled(&generation, [&call, &text], true);
    let trained = shown(&bench, &bench.load(pair.to_string(), "task: dpo").unwrap());
    assert!(trained[0].contains("add") && trained[0].ends_with(";]"), "{trained:?}");
    assert_eq!(trained[1], "u:q;a:[c]");

    pair["chosen"] = json!([assistant("b")]);
    pair["rejected_finish_reason"] = json!("stop");
    for (reason, chosen) in [("truncated_continuation", "u:q;a:[b]"), ("length", "u:q;a:[b;]")] {
        pair["chosen_finish_reason"] = json!(reason);
        let trained = shown(&bench, &bench.load(pair.to_string(), "task: dpo").unwrap());
        assert_eq!(trained, [chosen, "u:q;a:[c;]"]);
    }
}

#[test]
fn a_prefix_has_the_first_tokens_of_its_text_in_whole_characters() {
    let bench = Bench::with_template(TURNS);
    let prefixes = |texts: &[String], range: &str| {
        let keys = format!("task: generate\ndataset_format: text\nprefix_tokens: {range}");
        let rows = Vec::from_iter(texts.iter().map(|text| json!({"Text": text}).to_string()));
        let prompts = Stage::new(&bench, &json!({}), &keys, &rows.join("\n")).prompts();
        Vec::from_iter((0..texts.len()).map(|index| prompts.get(index).unwrap().into_holder()))
    };
    let long = "a,b;".repeat(2000);
    let whole = bench.tokenizer.encode(&long).unwrap();
    let mut lengths = std::collections::BTreeSet::new();
    for prompt in prefixes(&Vec::from_iter((0..64).map(|n| format!("{long}{n}"))), "[2, 5]") {
        let ids = bench.tokenizer.encode(prompt.prompt.as_str().unwrap()).unwrap();
        assert!(whole.starts_with(&ids) && prompt.input_ids.ends_with(&ids));
        lengths.insert(ids.len());
    }
    assert_eq!(Vec::from_iter(lengths), [2, 3, 4, 5]);
    assert_eq!(prefixes(&["🦀🦀🦀".into()], "[1, 1]")[0].prompt, "🦀");
    assert_eq!(prefixes(&["a b ".into()], "[9, 9]")[0].prompt, "a b");

    for (range, why) in [("[8, 2]", "in order"), ("[0, 2]", "from 1"), ("[2, 8]", "is text")] {
        let start = "model_name_or_path: m\ndataset_name: d\ntask: generate";
        let error = Recipe::read(&format!("{start}\nprefix_tokens: {range}")).unwrap_err();
        assert!(error.to_string().contains(why), "{error}");
    }
}

#[test]
fn equal_pairs_are_left_out_and_counted() {
    let bench = Bench::with_template(TURNS);
    let ties = [
        json!({"prompt": "a", "chosen": "b", "rejected": "b"}),
        json!({"chosen": "a b", "rejected": "a b"}),
        json!({"prompt": [user("a")], "chosen": [assistant("b")], "rejected": "b"}),
        json!({"prompt_ids": [1], "chosen_ids": [2], "rejected_ids": [2]}),
    ];
    let ties = ties.map(|row| row.to_string()).join("\n");
    let pair = json!({"prompt": "a", "chosen": " b", "rejected": " c"});
    let loaded = bench.load(format!("{ties}\n{pair}"), "task: dpo").unwrap();
    assert_eq!(shown(&bench, &loaded), ["a[ b;]", "a[ c;]"]);
    assert!(loaded.notes[0].contains("`rejected` are left out: 4 (first: "), "{:?}", loaded.notes);
    assert!(bench.refusal(ties, "task: dpo").contains("(4 read, 4 whose `chosen` equals"));
}

#[test]
fn a_sampled_pair_has_the_prompt_of_its_row() {
    let bench = Bench::with_template(TURNS);
    for (style, words) in [("chat", 1), ("chat", 200), ("plain", 200)] {
        let saved = json!({"style": style, "system_prompt": "S", "prompt_template": "Q {{ text }}?",
            "completion_template": "{{ label }}", "shorten_prompts_to": 80});
        let row = json!({"text": "sail ".repeat(words), "label": "good"});
        let generation = Stage::new(&bench, &saved, "task: generate", &row.to_string());
        let (pair, _) = sampled(&generation, [" b", " c"].map(Reply::plain).each_ref(), false);
        let dpo = Stage::new(&bench, &saved, "task: dpo", &pair.to_string());
        let trained = Vec::from_iter(dpo.rows().unwrap().prompt_ids());
        let reader = RowReader::of(&dpo.format).unwrap();
        for evaluated in [&row, &pair] {
            let task = reader.read_task(evaluated.as_object().unwrap()).unwrap();
            assert_eq!(trained, [PromptId::of_task(&task).unwrap()], "{evaluated}");
        }
    }
}

#[test]
fn a_sampled_pair_expects_the_class_that_its_file_names() {
    let bench = Bench::with_template(TURNS);
    let saved = json!({"prompt_template": "{{ text }}", "id2label": {"0": "bad", "1": "good"}});
    let row = json!({"__class_names__": {"label": ["good", "bad"]}, "text": "x", "label": 0});
    let generation = Stage::new(&bench, &saved, "task: generate", &row.to_string());
    let (pair, _) = sampled(&generation, [" b", " c"].map(Reply::plain).each_ref(), false);
    assert_eq!(pair["expected_completion"], "good");
}

#[test]
fn max_samples_warns_if_it_takes_one_class() {
    let bench = Bench::with_template(TURNS);
    let row =
        |n: usize| format!("{}\n", json!({"instruction": "q", "output": (n / 12).to_string()}));
    let sorted: String = (0..24).map(row).collect();
    for (keys, warns) in [("max_samples: 12", true), ("max_samples: 13", false), ("", false)] {
        let notes = Stage::new(&bench, &json!({}), keys, &sorted).rows().unwrap().notes.concat();
        assert_eq!(notes.contains("all 12 have the answer `0`"), warns, "{keys}: {notes}");
    }
}
