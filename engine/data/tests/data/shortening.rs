//! `shorten_prompts_to` gives a row one prompt in training, evaluation and generation.

use std::collections::HashSet;

use fleetune_data::sets::overlap::{RowIds, trained_ids};
use fleetune_data::{
    ChatTemplate, Dataset, IGNORED, ModelFormat, Question, RecipeData, RowReader, RowRules,
};
use fleetune_spec::recipe::asking::prompting_of_recipe;
use fleetune_spec::{DataFiles, Recipe};
use serde_json::{Value, json};

use crate::bench::{Bench, rows, spec};
use crate::prompts::{assistant, user};

const LIMIT: usize = 120;
const TEMPLATE: &str = "system_prompt: Sort it.\nprompt_template: 'Subject: {{ subject }} {{ body }} Which team?'\n\
                        completion_template: '{{ team }}'";

fn recipe(keys: &str) -> Recipe {
    Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}")).unwrap()
}

fn limited(keys: &str) -> Recipe {
    recipe(&format!("shorten_prompts_to: {LIMIT}\n{keys}"))
}

fn document(words: usize) -> String {
    format!("FIRST {}LAST", "wé sail ".repeat(words))
}

/// Returns the format that a run of `recipe` saves.
fn format_of(bench: &Bench, recipe: &Recipe) -> ModelFormat {
    ModelFormat::from(bench.tokenizer.clone()).with(prompting_of_recipe(recipe))
}

fn load(bench: &Bench, row: &Value, recipe: &Recipe, format: &ModelFormat) -> Dataset {
    let files: DataFiles = bench.file("rows.jsonl", row.to_string()).into();
    let loaded =
        RecipeData::new(&files, recipe, &spec(), Some(format)).rows(RowRules::Current, None);
    loaded.unwrap().train
}

/// Returns the tokens before the first learned one of each row.
fn prompts(dataset: &Dataset) -> Vec<Vec<u32>> {
    let mut prompts = Vec::new();
    for row in rows(dataset) {
        let masked = row.labels.iter().take_while(|label| **label == IGNORED).count();
        prompts.push(row.input_ids[..masked].to_vec());
    }
    prompts
}

fn ids(bench: &Bench, question: &Question) -> Vec<u32> {
    let Question::Chat(conversation) = question else { panic!("{question:?}") };
    let template = ChatTemplate::of(&bench.tokenizer).unwrap().unwrap();
    template.prompt(conversation, &bench.tokenizer).unwrap()
}

#[test]
fn only_the_middle_of_the_long_text_is_lost() {
    let bench = Bench::new();
    let long = document(300);
    let nested = json!({"parts": [long]}).to_string();
    let parsing = "prompt_template: 'Sum up: {{ (page | fromjson).parts[0] }}'";
    let plain = format!("{long} Answer:");
    for (row, keys, kept) in [
        (json!({"subject": "Card", "body": long, "team": "Yes"}), TEMPLATE, "LAST Which team?"),
        (json!({"page": nested, "output": "Yes"}), parsing, "Sum up: FIRST"),
        (json!({"instruction": long, "input": "Is it?", "output": "Yes"}), "", "LAST\nIs it?"),
        (json!({"messages": [user(&long), assistant("Yes")]}), "", "LAST<|im_end|>"),
        (json!({"prompt": plain, "completion": " Yes"}), "", "LAST Answer:"),
        (
            json!({"prompt": plain, "chosen": " Yes", "rejected": " No"}),
            "task: dpo",
            "LAST Answer:",
        ),
    ] {
        let recipe = limited(keys);
        let dataset = load(&bench, &row, &recipe, &format_of(&bench, &recipe));
        let shown = &bench.shown(&dataset)[0];
        for part in ["FIRST", " ... ", kept, "Yes<|im_end|>"] {
            assert!(shown.contains(part), "{part}: {shown}");
        }
        let prompts = prompts(&dataset);
        assert!((LIMIT - 8..=LIMIT + 1).contains(&prompts[0].len()), "{shown}");
        assert!(prompts.iter().all(|prompt| *prompt == prompts[0]));
        let notes = dataset.notes.join("\n");
        assert!(notes.contains("in 1 row, the prompt is shortened to 120 tokens"), "{notes}");
    }
}

#[test]
#[ignore = "slow"]
fn a_row_has_one_prompt_for_every_answer_and_purpose() {
    let bench = Bench::new();
    let trained = limited(TEMPLATE);
    let format = format_of(&bench, &trained);
    let reader = RowReader::of(&format).unwrap();
    let unlabelled = json!({"subject": "Card", "body": document(200_000)});
    let asked = ids(&bench, &reader.question(unlabelled.as_object().unwrap()).unwrap());
    assert!(bench.tokenizer.decode(&asked).unwrap().contains("Sort it."));
    for team in ["a".to_owned(), document(20)] {
        let mut row = unlabelled.clone();
        row["team"] = json!(team);
        // The second is a later stage, which inherits the limit.
        for stage in [&trained, &recipe("")] {
            let dataset = load(&bench, &row, stage, &format);
            assert_eq!(prompts(&dataset)[0], asked);
            assert!(bench.shown(&dataset)[0].contains(&team));
        }
        let evaluated = reader.read(row.as_object().unwrap()).unwrap();
        assert_eq!(ids(&bench, &evaluated.question.unwrap()), asked);
        assert_eq!(evaluated.shortened_to, Some(LIMIT));
    }
    let generated = load(&bench, &unlabelled, &recipe("task: generate"), &format);
    assert_eq!(rows(&generated)[0].input_ids, asked);
}

#[test]
fn prompts_that_fit_or_cannot_fit_stay_whole() {
    let bench = Bench::new();
    let inherited = format_of(&bench, &limited(""));
    let instructed = |words| json!({"instruction": document(words), "output": "Yes"});
    let mut with_system = instructed(10);
    with_system["system"] = json!(document(100));
    for (row, keys) in
        [(instructed(3), ""), (instructed(60), "shorten_prompts_to: 0"), (with_system, "")]
    {
        let dataset = load(&bench, &row, &recipe(keys), &inherited);
        assert_eq!(rows(&dataset), rows(&bench.load(row.to_string(), "").unwrap()));
        assert_eq!(dataset.notes, [""; 0]);
    }
}

#[test]
fn the_note_on_lost_rows_names_the_key() {
    let bench = Bench::new();
    let text = json!([
        {"instruction": "Is it?", "output": "Yes"},
        {"instruction": document(100), "output": "Yes"},
    ]);
    for over_length in ["truncate", "drop"] {
        let keys = format!("max_length: {LIMIT}\nover_length: {over_length}");
        let notes = bench.load(text.to_string(), &keys).unwrap().notes.join("\n");
        assert!(
            notes.contains("row 2); to keep rows of text, set `shorten_prompts_to`"),
            "{notes}"
        );
    }
}

#[test]
fn a_prompt_of_one_token_is_masked() {
    let bench = Bench::new();
    let recipe = recipe("completion_only_loss: true");
    let row = json!({"prompt": "a", "completion": " b"});
    let dataset = load(&bench, &row, &recipe, &format_of(&bench, &recipe));
    assert_eq!(prompts(&dataset)[0].len(), 1);
    assert_eq!(dataset.notes, [""; 0]);
}

#[test]
fn a_row_whose_label_cannot_be_read_is_shortened_too() {
    let bench = Bench::new();
    let trained = limited("prompt_template: '{{ body }}'\nid2label: [bad, good]");
    let reader = RowReader::of(&format_of(&bench, &trained)).unwrap();
    let asked = |label: u32| {
        let row = json!({"body": document(300), "label": label});
        ids(&bench, &reader.question(row.as_object().unwrap()).unwrap())
    };
    assert!(asked(7).len() <= LIMIT);
    assert_eq!(asked(7), asked(1));
}

/// Loads rows of which only the first is read before the format of the file is known.
fn load_all(bench: &Bench, all: &[Value], recipe: &Recipe) -> Dataset {
    let lines = Vec::from_iter(all.iter().map(Value::to_string)).join("\n");
    let (files, format) =
        (DataFiles::from(bench.file("all.jsonl", lines)), format_of(bench, recipe));
    let data =
        RecipeData::new(&files, recipe, &spec(), Some(&format)).rows(RowRules::Current, None);
    data.unwrap().train
}

#[test]
fn rows_of_any_length_near_the_limit_get_the_prompts_of_an_evaluation() {
    let (bench, recipe) = (Bench::new(), limited(TEMPLATE));
    let reader = RowReader::of(&format_of(&bench, &recipe)).unwrap();
    let row = |letters| json!({"subject": "Card", "body": "a b".repeat(letters), "team": "Yes"});
    let all = Vec::from_iter((0..60).map(row));
    let asked = Vec::from_iter(all.iter().map(|it| reader.read(it.as_object().unwrap()).unwrap()));
    let dataset = load_all(&bench, &all, &recipe);
    let expected = asked.iter().map(|it| ids(&bench, it.question.as_ref().unwrap()));
    assert_eq!(prompts(&dataset), Vec::from_iter(expected));
    let shortened = asked.iter().filter(|it| it.shortened_to.is_some()).count();
    let note = format!("in {shortened} rows, the prompt is shortened");
    assert!(
        (2..58).contains(&shortened) && dataset.notes.join("\n").contains(&note),
        "{shortened}"
    );
}

#[test]
fn a_pair_is_judged_by_its_shortened_prompts() {
    let side = |middle: &str, answer: &str| {
        json!([user(&[document(20), middle.into(), document(20)].concat()), assistant(answer)])
    };
    let pair = json!({"chosen": side("one", "Yes"), "rejected": side("two", "No")});
    let dataset = load_all(&Bench::new(), &[pair.clone(), pair], &limited("task: dpo"));
    assert_eq!(dataset.len(), 2);
}

#[test]
fn a_pair_that_differs_only_in_the_removed_text_is_a_tie() {
    let side = |middle: &str| {
        json!([user(&[document(20), middle.into(), document(20)].concat()), assistant("Yes")])
    };
    let tie = json!({"chosen": side("one"), "rejected": side("two")});
    let pair = json!({"prompt": [user("Calm?")], "chosen": "Yes", "rejected": "No"});
    let dataset = load_all(&Bench::new(), &[pair, tie], &limited("task: dpo"));
    assert_eq!(dataset.len(), 1);
    assert!(dataset.notes.join("\n").contains("equals `rejected` are left out: 1"));
}

#[test]
fn a_padded_row_has_the_shortened_prompt_of_its_clean_twin() {
    let (bench, recipe) = (Bench::new(), limited(TEMPLATE));
    let row = |words, pad: &str| json!({"subject": format!("{pad}Card"), "body": document(words) + pad, "team": "Yes"});
    let clean = load_all(&bench, &[row(1, ""), row(60, "")], &recipe);
    let padded = load_all(&bench, &[row(1, "  "), row(60, "  ")], &recipe);
    let trained = HashSet::<_>::from_iter(trained_ids(&padded));
    assert_eq!(RowIds::of(&clean).are_trained(|id| trained.contains(&id)), [true, true]);
}
