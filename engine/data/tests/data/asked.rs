//! Rows of an evaluation and single questions get the tokens of training.

use fleetune_data::encoding::text::TextEncoder;
use fleetune_data::tokens::Tokens;
use fleetune_data::{
    AskedRow, ChatTemplate, Conversation, ModelFormat, Question, RowReader, RowRules, Tokenizer,
};
use fleetune_spec::recipe::{PromptStyle, Prompting};
use serde_json::{Map, Value, json};

use crate::bench::{Bench, fixtures, rows, settings, spec};
use crate::prompting::{CLASSIFIER, PLAIN, TURNS};
use crate::prompts::{assistant, one, user};

pub(crate) fn without_template() -> Bench {
    let bench = Bench::new();
    bench.file("tokenizer.json", std::fs::read(fixtures().join("smollm2/tokenizer.json")).unwrap());
    bench.file("tokenizer_config.json", r#"{"eos_token": "<|im_end|>"}"#);
    Bench { tokenizer: Tokenizer::load(bench.folder.path()).unwrap(), ..bench }
}

fn ids(question: &Question, tokenizer: &Tokenizer) -> Vec<u32> {
    match question {
        Question::Chat(it) => ChatTemplate::of(tokenizer).unwrap().unwrap().prompt(it, tokenizer),
        text => Tokens::of_text(text, true, tokenizer).map(Tokens::into_holder),
    }
    .unwrap()
}

fn read(row: &Value, prompting: &Prompting) -> AskedRow {
    RowReader::new(prompting, true).unwrap().read(row.as_object().unwrap()).unwrap()
}

#[test]
fn a_row_and_its_question_alone_are_asked_as_in_training() {
    let labelled = json!({"text": "x", "label": 1});
    let mapped = "dataset_columns: {instruction: text, output: kind}\n";
    let layouts = [
        (CLASSIFIER, labelled.clone()),
        (&format!("{CLASSIFIER}{PLAIN}"), labelled),
        (mapped, json!({"text": "Q x?", "kind": "good", "label": 0})),
        ("", json!({"instruction": "Q x?", "output": "good"})),
        ("", json!({"prompt": "Q x?", "completion": "good"})),
        ("task: dpo\n", json!({"question": "Q x?", "chosen": "good", "rejected": "bad"})),
        ("task: kto\n", json!({"prompt": "Q x?", "completion": "good", "label": true})),
    ];
    for bench in [Bench::with_template(TURNS), without_template()] {
        let (tokenizer, has_template) =
            (&bench.tokenizer, bench.tokenizer.chat_template().is_some());
        let encoder = TextEncoder::new(tokenizer, &spec(), RowRules::Current).unwrap();
        for (layout, row) in &layouts {
            for defaults in ["", "system_prompt: S\nchat_template_kwargs: {mood: M}"] {
                let keys = format!("{layout}{defaults}");
                let loaded = bench.load(row.to_string(), &keys).unwrap();
                let mut prompting = settings(&keys).prompting();
                prompting.style = loaded.style();
                let format = ModelFormat::from(tokenizer.clone()).with(prompting.clone());
                let asked = RowReader::of(&format).unwrap().read(row.as_object().unwrap()).unwrap();
                let trained = rows(&loaded).remove(0);
                let example = encoder.example(&asked.example.unwrap(), &spec()).unwrap().remove(0);
                assert_eq!(example.into_text().unwrap(), trained);
                assert_eq!(asked.answer, Some(assistant("good")), "{keys}");
                let prompt = one(&bench, row, &keys);
                assert_eq!((asked.prompt, asked.columns), (prompt.prompt, prompt.columns));
                let before = trained.input_ids.len() - trained.supervised();
                assert_eq!(prompt.input_ids, trained.input_ids[..before], "{keys}");
                let typed = Question::Chat(Conversation::question("Q x?"));
                for question in [asked.question.unwrap(), typed.shaped(&prompting, has_template)] {
                    assert_eq!(ids(&question, tokenizer), prompt.input_ids, "{keys}");
                    assert_eq!(question.clone().shaped(&prompting, has_template), question);
                }
            }
        }
    }
}

#[test]
fn questions_keep_their_context_and_follow_the_style() {
    let mut prompting = settings(CLASSIFIER).prompting();
    let row = json!({"Question": "q", "Context": "c", "system": "s", "answer": 4, "id": 1});
    let asked = read(&row, &prompting);
    assert_eq!(asked.prompt, json!([{"role": "system", "content": "s"}, user("q\nc")]));
    assert_eq!((asked.answer, asked.example, asked.by_layout), (Some(assistant("4")), None, false));
    assert_eq!(asked.unread, ["id"]);
    for row in
        [json!({"prompt": "q"}), json!({"prompt": [user("q")]}), json!({"messages": [user("q")]})]
    {
        let asked = read(&row, &prompting);
        assert_eq!((asked.prompt, asked.answer, asked.example), (json!([user("q")]), None, None));
    }
    prompting.style = Some(PromptStyle::Plain);
    assert_eq!(read(&row, &prompting).prompt, "s\n\nq\nc");
    assert_eq!(read(&json!({"prompt": "q", "answer": "a"}), &prompting).prompt, "q");
    let turns = Conversation::read(&[user("q"), assistant("a"), user("r")], &[], Map::new());
    let turns = Question::Chat(turns.unwrap());
    assert_eq!(turns.clone().shaped(&prompting, true), turns);
    assert_eq!(turns.shaped(&prompting, false), Question::Literal("r".into()));
}

#[test]
fn text_without_a_label_is_a_question_only_in_a_request() {
    let reader = RowReader::new(&settings(CLASSIFIER).prompting(), true).unwrap();
    let row = |name: &str| Map::from_iter([(name.to_owned(), json!("x"))]);
    assert_eq!(reader.read(&row("text")).unwrap().question, None);
    assert_eq!(reader.question(&row("text")).unwrap().text(), "Q x?");
    assert!(reader.question(&row("txt")).unwrap_err().ends_with("needs the column `text`"));
}

#[test]
fn the_columns_of_rewards_do_not_change_the_question() {
    let (bench, other) = (Bench::new(), json!([user("other"), assistant("a")]));
    let mapped = "dataset_format: alpaca\ndataset_columns: {instruction: problem}";
    for (row, keys) in [
        (
            json!({"question": "q", "Context": "c", "answer": "a"}),
            "prompt_template: '{{ question }}'",
        ),
        (json!({"question": "q", "text": "t"}), ""),
        (json!({"prompt": [user("q")], "messages": other}), ""),
        (json!({"problem": "q", "messages": other}), mapped),
        (json!({"p": "q", "answer": ["a", "b"]}), "prompt_template: '{{ p }}'"),
    ] {
        let (trained, mut prompting) = (one(&bench, &row, keys), settings(keys).prompting());
        assert_eq!(trained.prompt, json!([user("q")]));
        let of_recipe = RowReader::new(&prompting, true).unwrap().for_rewards();
        prompting.layout.reward_columns = Some(trained.columns.keys().cloned().collect());
        for asked in [of_recipe.read(row.as_object().unwrap()).unwrap(), read(&row, &prompting)] {
            assert_eq!((&asked.prompt, &asked.columns), (&trained.prompt, &trained.columns));
        }
        let asked = read(&json!({"question": "q", "context": "c"}), &prompting).question.unwrap();
        assert_eq!(asked.text() == "q", row.get("Context").is_some(), "{row}");
    }
}

#[test]
fn a_conversation_beside_both_columns_of_answers_keeps_its_question() {
    let row = json!({"messages": [user("q"), assistant("a")], "answer": 1, "final_answer": 2});
    assert_eq!(read(&row, &Prompting::default()).prompt, json!([user("q")]));
}

#[test]
fn a_dropped_template_gets_a_warning_and_a_label_in_the_prompt_is_refused() {
    let trained = settings(CLASSIFIER).prompting();
    let reader = RowReader::new(&trained, true).unwrap();
    let [fitting, renamed] = [json!({"text": "x", "label": 1}), json!({"question": "x"})];
    assert_eq!(reader.warning(fitting.as_object().unwrap()), None);
    let renamed = renamed.as_object().unwrap();
    assert!(reader.warning(renamed).unwrap().contains("without the column `text`"));
    assert!(reader.question(renamed).unwrap_err().contains("needs the column `text`"));
    let unlabelled = json!({"text": "x", "class": 1});
    assert!(reader.warning(unlabelled.as_object().unwrap()).unwrap().contains("of the label"));

    let both = settings("prompt_template: '{{ topic }}: {{ text }}'\nid2label: [a, b]").prompting();
    let row = json!({"topic": "t", "text": "x", "other": "o"});
    let unasked = RowReader::new(&both, true).unwrap().unasked_columns(row.as_object().unwrap());
    assert_eq!(unasked.unwrap(), ["other"]);

    let leaking = "prompt_template: '{{ text }} {{ label }}'\nid2label: [bad, good]";
    let error = Bench::with_template(TURNS).load(fitting.to_string(), leaking).unwrap_err();
    assert!(error.to_string().contains("`label`, which is the answer"), "{error}");
}
