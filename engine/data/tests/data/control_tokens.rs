//! BOS, EOS and other control tokens in rows.

use std::fs;

use fleetune_data::encoding::text::TextEncoder;
use fleetune_data::{Boundaries, RowRules, Tokenizer};
use serde_json::{Value, json};

use crate::bench::{Bench, fixtures, rows, spec};

/// Returns a bench whose tokenizer begins texts with `<|endoftext|>` and ends them with it too.
pub(crate) fn with_bos() -> Bench {
    let folder = tempfile::tempdir().unwrap();
    let edit = |name: &str, key: &str, value: Value| {
        let text = fs::read_to_string(fixtures().join("smollm2").join(name)).unwrap();
        let mut json: Value = serde_json::from_str(&text).unwrap();
        json[key] = value;
        fs::write(folder.path().join(name), json.to_string()).unwrap();
    };
    let bos = "<|endoftext|>";
    let processor = json!({"type": "BertProcessing", "cls": [bos, 0], "sep": [bos, 0]});
    edit("tokenizer.json", "post_processor", processor);
    edit("tokenizer_config.json", "eos_token", bos.into());
    fs::write(folder.path().join("generation_config.json"), r#"{"eos_token_id": [7, 2]}"#).unwrap();
    Bench { tokenizer: Tokenizer::load(folder.path()).unwrap(), folder }
}

fn chat(question: &str, answer: &str) -> Value {
    json!({"messages": [{"role": "user", "content": question}, {"role": "assistant", "content": answer}]})
}

/// `make_rendered.py` wrote the reference.
#[test]
fn rendered_texts_have_the_ids_and_labels_of_trl() {
    let cases = fs::read_to_string(fixtures().join("rendered.json")).unwrap();
    let cases: [Value; 3] = serde_json::from_str(&cases).unwrap();
    for case in cases {
        let dataset =
            Bench::new().load(case["rows"].to_string(), &format!("task: {}", case["task"]));
        let found = rows(&dataset.unwrap()).into_iter();
        let found = found.map(|row| json!({"input_ids": row.input_ids, "labels": row.labels}));
        assert_eq!(found.collect::<Value>(), case["examples"], "{}", case["task"]);
    }
}

#[test]
fn a_text_gets_bos_and_eos_once() {
    let bench = with_bos();
    for (prompt, completion) in [("1+1?", "2"), ("<|endoftext|>1+1?", "2<|endoftext|>")] {
        let row = json!({"prompt": prompt, "completion": completion}).to_string();
        assert_eq!(bench.preview(&row, ""), ["<|endoftext|>1+1?[2<|endoftext|>]"]);
    }
}

#[test]
fn the_releases_spelled_control_tokens_out_and_always_added_eos() {
    let bench = with_bos();
    let (prompt, completion) = ("<|endoftext|>1+1?", "2<|endoftext|>");
    let row = json!({"prompt": prompt, "completion": completion}).to_string();
    let spelled = bench.tokenizer.encode(&format!("{prompt}{completion}")).unwrap();
    for rules in [RowRules::Previous, RowRules::Legacy] {
        let row = rows(&bench.load_by(rules, &row, "")).remove(0);
        assert_eq!(row.input_ids, [&[0], &*spelled, &[0]].concat());
        assert_eq!(row.supervised(), bench.tokenizer.encode(completion).unwrap().len() + 1);
    }
}

#[test]
fn a_control_token_in_a_message_is_named() {
    let bench = Bench::new();
    let lines =
        [chat("1 <", "2"), chat("Hi", "Yes.<|im_end|>"), chat("<|im_start|>", "<|im_end|>")];
    let dataset = bench.load(json!(lines).to_string(), "").unwrap();
    let [note] = &*dataset.notes else { panic!("{:?}", dataset.notes) };
    assert!(
        note.starts_with("in 2 rows, a message has a control token such as `<|im_end|>`"),
        "{note}"
    );
    assert!(note.contains("rows.jsonl: row 2)"), "{note}");
    let pair = json!({"instruction": "<|im_start|>user", "chosen": "a", "rejected": "b"});
    let notes = bench.load(pair.to_string(), "task: dpo").unwrap().notes;
    assert!(notes[0].starts_with("in 1 row, a message has a control token"), "{notes:?}");
}

#[test]
fn a_template_without_the_tokenizers_bos_is_named() {
    let mut bench = with_bos();
    let row = chat("Hi", "Yes.").to_string();
    let notes = bench.load(&row, "").unwrap().notes;
    assert!(notes[0].contains("the chat template leaves out `<|endoftext|>`"), "{notes:?}");
    let source = format!("<|endoftext|>{}", bench.tokenizer.chat_template().unwrap().0);
    let path = bench.file("template.jinja", source);
    bench.tokenizer.use_chat_template(&path).unwrap();
    assert_eq!(bench.load(&row, "").unwrap().notes, [""; 0]);
}

#[test]
fn the_ends_that_training_writes_come_first() {
    let expected =
        Boundaries { begin: vec![0], text_end: Some(0), turn_end: Some(2), ends: vec![2, 0, 7] };
    assert_eq!(Boundaries::of(&with_bos().tokenizer, &spec()), expected);
}

/// Many rows are tokenised in several blocks, with cached words.
#[test]
#[ignore = "slow"]
fn many_rows_have_the_tokens_of_each_alone() {
    let bench = Bench::new();
    let row = |i: usize| {
        let answer = format!(
            "The capital of France is Paris, in {}. <|im_end|> It's  here!\n\nSure?",
            i % 7
        );
        chat(&"What is it? ".repeat(i % 7 + 1), &answer).to_string() + "\n"
    };
    let alone: Vec<_> = (0..7).flat_map(|i| rows(&bench.load(row(i), "").unwrap())).collect();
    let text: String = (0..1100).map(row).collect();
    let together = rows(&bench.load(&text, "").unwrap());
    assert_eq!(together, alone.iter().cycle().take(1100).cloned().collect::<Vec<_>>());
    let unanswered = r#"{"messages": [{"role": "user", "content": "Hi"}]}"#;
    let refused = bench.refusal(format!("{text}{unanswered}\n{text}{{}}\n"), "");
    assert!(refused.starts_with(": line 1101: "), "{refused}");
}

#[test]
fn the_mark_of_an_unknown_word_does_not_make_a_text_rendered() {
    let mut tokenizer = Bench::new().tokenizer;
    let spelled = tokenizer.encode("a <unk> b").unwrap();
    tokenizer.add_tokens(&[], &["<unk>".into()]).unwrap();
    let mut spec = spec();
    spec.vocab_size += 1;
    let encoder = TextEncoder::new(&tokenizer, &spec, RowRules::Current).unwrap();
    let ids = |text: &str| encoder.bare_text(text, &spec).unwrap().into_holder().input_ids;
    assert_eq!(ids("a <unk> b"), spelled);
    assert_eq!(ids("<|im_start|>a <unk> b")[0], 1);
}
