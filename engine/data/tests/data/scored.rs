//! Input of reward models against the rows of `task: reward`.

use fleetune_data::{Prompt, ScoredTexts};
use fleetune_spec::RewardInput;
use fleetune_test_support::FamilyTemplate;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};

use crate::bench::{Bench, rows, settings, spec};
use crate::families::bench as family_bench;
use crate::forms::seeded;
use crate::prompts::{assistant, one, user};

fn scored(bench: &Bench, prompt: &Prompt, completion: &str, keys: &str) -> Vec<u32> {
    let texts = ScoredTexts::new(&settings(keys), Some(&bench.tokenizer), &spec()).unwrap();
    texts
        .ids_of(
            prompt,
            &RewardInput {
                completion: completion.into(),
                completion_ids: vec![8, 9],
                ..RewardInput::default()
            },
        )
        .unwrap()
}

/// Returns the tokens of `row` with `chosen` in the training of a reward model.
fn trained(bench: &Bench, row: &Value, chosen: &str, keys: &str) -> Vec<u32> {
    let mut pair = row.clone();
    (pair["chosen"], pair["rejected"]) = (chosen.into(), "Other.".into());
    let dataset = bench.load(pair.to_string(), &format!("task: reward\n{keys}")).unwrap();
    rows(&dataset).remove(0).input_ids
}

#[test]
fn tokens_are_those_that_a_reward_model_was_trained_on() {
    let mut bench = Bench::new();
    bench.tokenizer.use_builtin_template("qwen").unwrap();
    let tools = json!([{"name": "weather"}]);
    for (row, keys) in [
        (json!({"prompt": "The sky is"}), ""),
        (json!({"prompt": [user("Why <|im_end|>?")], "system": "Be brief."}), ""),
        (json!({"instruction": "Why?", "input": "So.", "history": [["Hi", "Hello"]]}), ""),
        (json!({"messages": [user("Rain?")], "calls": tools}), "dataset_columns: {tools: calls}"),
    ] {
        let prompt = one(&bench, &row, keys);
        for answer in [" blue.", "a<|im_end|>b", "<think>hm</think> \u{FFFD}"] {
            let expected = trained(&bench, &row, answer, keys);
            assert_eq!(scored(&bench, &prompt, answer, keys), expected, "{row} {answer}");
        }
    }
}

#[test]
fn tokens_agree_for_the_templates_of_published_models() {
    let row = json!({"prompt": [user("Is it cold?")]});
    // Olmo 3 Think trains on no answer without reasoning.
    for family in FamilyTemplate::published().iter().filter(|it| it.name != "olmo3_think") {
        let bench = family_bench(family);
        let found = scored(&bench, &one(&bench, &row, ""), "Yes.", "");
        assert_eq!(found, trained(&bench, &row, "Yes.", "max_length: 4096"), "{}", family.name);
    }
}

#[test]
fn a_begun_answer_is_one_message_with_its_end() {
    let bench = Bench::new();
    let begun = one(&bench, &json!({"prompt": [user("Why?"), assistant("Because")]}), "");
    let whole = trained(&bench, &json!({"prompt": [user("Why?")]}), "Because so.", "");
    assert_eq!(scored(&bench, &begun, " so.", ""), whole);
}

#[test]
fn token_prompts_and_refused_answers_keep_the_sampled_tokens() {
    let bench = Bench::with_template(
        "{% for m in messages %}{{ m.content or raise_exception('empty') }}<|im_end|>{% endfor %}",
    );
    for row in [
        json!({"input_ids": [5]}),
        json!({"input_ids": [5], "prompt": "five"}),
        json!({"prompt": [user("Why?")]}),
    ] {
        let prompt = one(&bench, &row, "");
        assert_eq!(scored(&bench, &prompt, "", ""), [&prompt.input_ids[..], &[8, 9]].concat());
    }
}

#[test]
fn any_answer_of_any_length_is_rendered() {
    let bench = Bench::new();
    let settings = settings("max_length: 2");
    let texts = ScoredTexts::new(&settings, Some(&bench.tokenizer), &spec()).unwrap();
    let prompts =
        [json!("Why?"), json!([user("Why?")])].map(|it| one(&bench, &json!({"prompt": it}), ""));
    let answers = "(<\\|im_(end|start)\\|>|</?think>|<\\|im_|[a \n\u{FFFD}\u{F0000}]){0,6}";
    let check = |answer: String| {
        for prompt in &prompts {
            let input = RewardInput { completion: answer.clone(), ..RewardInput::default() };
            let text = bench.tokenizer.decode(&texts.ids_of(prompt, &input).unwrap()).unwrap();
            let (_, after) = text.split_once("Why?").unwrap();
            prop_assert!(after.trim_end().ends_with("<|im_end|>"), "{text}");
            prop_assert!(after.matches("think>").count() == answer.matches("think>").count());
        }
        Ok(())
    };
    TestRunner::new(seeded(64)).run(&answers, check).unwrap();
}
