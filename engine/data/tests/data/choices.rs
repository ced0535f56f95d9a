//! The answers among which an evaluation chooses get the tokens of training.

use fleetune_data::encoding::choices::AnswerForm;
use fleetune_data::encoding::text::TextEncoder;
use fleetune_data::{Conversation, IGNORED, Question, Row, RowRules, Tokenizer};
use fleetune_test_support::FamilyTemplate;
use serde_json::json;

use crate::asked::without_template;
use crate::bench::{Bench, rows, spec};
use crate::prompts::{assistant, user};

fn choice(bench: &Bench, question: &Question, form: &AnswerForm) -> Row {
    let encoder = TextEncoder::new(&bench.tokenizer, &spec(), RowRules::Current).unwrap();
    let answers = ["card".into(), "card lost".into()];
    encoder.choices(question, &answers, form).unwrap().remove(1).into_holder()
}

fn labelled(bench: &Bench, row: &Row) -> String {
    let labels = row.labels.iter().filter(|it| **it != IGNORED).map(|it| *it as u32);
    bench.tokenizer.decode(&Vec::from_iter(labels)).unwrap()
}

#[test]
fn a_choice_follows_the_marks_of_its_template_and_can_have_its_end() {
    let question = Question::Chat(Conversation::question("Gone?"));
    let row = json!({"messages": [user("Gone?"), assistant("card lost")]}).to_string();
    for name in ["qwen3", "gptoss", "gemma4_v10", "mistral_v13"] {
        let bench = Bench::new();
        FamilyTemplate::named(name).write_tokenizer(bench.folder.path());
        let bench = Bench { tokenizer: Tokenizer::load(bench.folder.path()).unwrap(), ..bench };
        let trained = rows(&bench.load(&row, "").unwrap()).remove(0);
        let [bare, ended] = [false, true].map(|has_end| {
            choice(&bench, &question, &AnswerForm { has_end, ..Default::default() })
        });
        assert_eq!(labelled(&bench, &bare), "card lost", "{name}");
        assert!(trained.input_ids.starts_with(&ended.input_ids), "{name}");
        assert_eq!(ended.input_ids[..ended.input_ids.len() - 1], bare.input_ids, "{name}");
        assert_eq!(ended.supervised(), bare.supervised() + 1, "{name}");
    }
}

#[test]
fn a_choice_after_a_text_ends_as_a_completion_does() {
    let (bench, question) = (without_template(), Question::Text("Intent:".into()));
    let row = json!({"prompt": "Intent:", "completion": " card lost\n"}).to_string();
    let mut form = AnswerForm { before: " ".into(), after: "\n".into(), has_end: true };
    assert_eq!(choice(&bench, &question, &form), rows(&bench.load(row, "").unwrap())[0]);
    form.has_end = false;
    assert_eq!(labelled(&bench, &choice(&bench, &question, &form)), " card lost");
}
