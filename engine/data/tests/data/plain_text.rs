//! Plain text: Markdown, the warning about running text, and blocks.

use fleetune_data::encoding::text::TextEncoder;
use fleetune_data::{Dataset, Datasets, RowRules};
use proptest::prelude::*;
use serde_json::json;

use crate::bench::{Bench, rows, settings, spec};
use crate::forms::seeded;

const SPLIT: &str = "packing: true\npacking_strategy: bfd_split";

#[test]
fn markdown_is_plain_text_unless_it_is_json() {
    let bench = Bench::new();
    for (bytes, first) in [
        (&b"[Home](a.md)\n\nText\n"[..], "Home](a.md)<|im_end|>]"),
        (b"text\tlabel\na\tb\nc\td\n", "\tlabel<|im_end|>]"),
        (b"The caf\xc3\xa9 is open\n", "café is open<|im_end|>]"),
        (b"{\"text\": \"As it was\"}\n", "it was<|im_end|>]"),
    ] {
        let shown = bench.preview_file(bench.file("page.MD", bytes), "");
        assert!(shown[0].ends_with(first), "{shown:?}");
    }
}

#[test]
fn running_text_that_is_read_by_lines_gets_one_warning() {
    let bench = Bench::new();
    let warnings = |names: &[&str], text: &str| {
        let files = Vec::from_iter(names.iter().map(|name| bench.file(name, text)));
        let notes = bench.load_files(&files, "").unwrap().notes;
        notes.iter().filter(|it| it.contains("`sample_by: document`")).count()
    };
    assert_eq!(warnings(&["a.txt", "b.txt"], &"First one:\nWe go.\n\n".repeat(5)), 1);
    assert_eq!(warnings(&["a.md"], "A joke. It ends.\n"), 1);
    assert_eq!(warnings(&["a.txt"], &"A joke. It ends.\n".repeat(9)), 0);
}

#[test]
fn held_out_texts_are_cut_like_the_trained_ones() {
    let bench = Bench::new();
    let lines = (0..4).map(|n| format!("{}\n", json!({"text": format!("ship {n} ").repeat(9)})));
    let files = bench.file("rows.jsonl", lines.collect::<String>()).into();
    let held_out = |length: usize| -> Dataset {
        let settings = settings(&format!("{SPLIT}\ntest_split_size: 1\nmax_length: {length}"));
        let sets = Datasets::load(&files, &settings, Some(&bench.tokenizer), &spec(), 0);
        sets.unwrap().held_out.unwrap()
    };
    let ids = |set: &Dataset| Vec::from_iter(rows(set).into_iter().flat_map(|it| it.input_ids));
    let (whole, cut) = (held_out(999), held_out(10));
    assert_eq!((whole.len(), cut.stats.longest), (1, 10));
    assert_eq!(ids(&cut), ids(&whole));
}

proptest! {
    #![proptest_config(seeded(8))]

    #[test]
    fn an_evaluation_has_the_blocks_of_training(text in "ab[a-c é\n]{0,60}", length in 2..9_usize) {
        let bench = Bench::new();
        let keys = format!("{SPLIT}\nmax_length: {length}");
        let trained = rows(&bench.load(json!({"text": text}).to_string(), &keys).unwrap());
        let encoder = TextEncoder::new(&bench.tokenizer, &spec(), RowRules::Current).unwrap();
        let blocks = encoder.blocks(&text, &spec(), length).unwrap();
        prop_assert_eq!(
            Vec::from_iter(blocks.iter().map(|it| (&it.input_ids, it.supervised()))),
            Vec::from_iter(trained.iter().map(|it| (&it.input_ids, it.supervised())))
        );
    }
}
