//! Mixtures of data sets, held-out rows, and the token cache.

use std::path::Path;

use fleetune_data::{Dataset, Datasets, Result};
use fleetune_spec::{DataFiles, Recipe};
use serde_json::json;

use crate::bench::{Bench, rows, spec};

/// Writes data sets with rows `[n, n]`, where `n` counts up across all sets.
fn sets(bench: &Bench, sizes: &[u32]) -> DataFiles {
    let mut next = 10;
    let mut files = DataFiles::default();
    for (i, size) in sizes.iter().enumerate() {
        let lines = (next..next + size).map(|n| json!({"input_ids": [n, n]}).to_string() + "\n");
        files.sets.push(vec![bench.file(&format!("{i}.jsonl"), lines.collect::<String>())]);
        next += size;
    }
    files
}

fn load(bench: &Bench, files: &DataFiles, keys: &str) -> Result<Datasets> {
    let names: Vec<String> = (0..files.sets.len()).map(|i| format!("{i}.jsonl")).collect();
    let recipe = format!("model_name_or_path: base\ndataset_name: [{}]\n{keys}", names.join(", "));
    let settings = Recipe::read(&recipe).unwrap().data;
    Datasets::load(files, &settings, Some(&bench.tokenizer), &spec(), 42)
}

fn firsts(dataset: &Dataset) -> Vec<u32> {
    rows(dataset).iter().map(|row| row.input_ids[0]).collect()
}

#[test]
fn sets_are_concatenated_unless_mixed() {
    let bench = Bench::new();
    let files = sets(&bench, &[3, 2]);
    let plain = load(&bench, &files, "").unwrap();
    assert_eq!(firsts(&plain.train), [10, 11, 12, 13, 14]);
    assert!(plain.held_out.is_none());

    let files = sets(&bench, &[40, 40]);
    let mixed = load(&bench, &files, "dataset_probabilities: [3, 1]").unwrap().train;
    let found = firsts(&mixed);
    let (a, b): (Vec<u32>, Vec<u32>) = found.iter().partition(|n| **n < 50);
    assert!(a.len() == 40 && (5..25).contains(&b.len()), "{found:?}");
    assert_eq!(mixed.stats.rows, found.len() as u64);
    assert_eq!(mixed.stats.tokens, 2 * found.len() as u64);
    let all = "dataset_probabilities: [3, 1]\nstopping_strategy: all_exhausted\nmax_samples: 100";
    let found = firsts(&load(&bench, &files, all).unwrap().train);
    assert_eq!(found.len(), 100, "short sets repeat, and `max_samples` limits the mixture");
}

#[test]
fn a_mixture_counts_the_rows_that_it_leaves_unused() {
    let bench = Bench::new();
    let files = sets(&bench, &[100, 2]);
    let mixed = |keys: &str| {
        load(&bench, &files, &format!("dataset_probabilities: [1, 1]\n{keys}")).unwrap().train
    };
    let train = mixed("");
    let unused = 102 - train.len();
    let expected = format!(
        "leaves {unused} of 102 rows unused ({unused} of 100 in data set 1), because it ends when \
         data set 2 is exhausted"
    );
    assert!(train.notes.concat().contains(&expected), "{:?}", train.notes);
    assert_eq!(mixed("stopping_strategy: all_exhausted").notes, [""; 0]);
    let notes = mixed("stopping_strategy: all_exhausted\nmax_samples: 1").notes.concat();
    assert!(notes.contains("101 of 102") && notes.ends_with("`max_samples` is 1"), "{notes}");
    let notes = mixed("stopping_strategy: all_exhausted\ntest_split_size: 5").notes;
    assert_eq!(notes, [""; 0], "validation rows are used");
}

#[test]
fn held_out_rows_are_only_evaluated() {
    let bench = Bench::new();
    let files = sets(&bench, &[6, 6]);
    for (keys, held) in [("test_split_size: 0.25", 3), ("test_split_size: 5", 5)] {
        let Datasets { train, held_out } = load(&bench, &files, keys).unwrap();
        let (train, held_out) = (firsts(&train), firsts(&held_out.unwrap()));
        assert_eq!(held_out.len(), held);
        assert!(train.is_sorted() && held_out.is_sorted());
        let mut all = [train, held_out].concat();
        all.sort_unstable();
        assert_eq!(all, (10..22).collect::<Vec<_>>());
    }
    let error = load(&bench, &files, "test_split_size: 12").unwrap_err().to_string();
    assert!(error.contains("`test_split_size` holds out 12 of 12 rows"), "{error}");

    // Separate held-out rows are never packed.
    let mut files = sets(&bench, &[6]);
    files.held_out.push(bench.file("eval.jsonl", "{\"input_ids\": [7, 7]}\n"));
    let both =
        load(&bench, &files, "eval_dataset: eval.jsonl\npacking: true\nmax_length: 4").unwrap();
    assert_eq!((both.train.len(), firsts(&both.held_out.unwrap())), (3, vec![7]));
    files.held_out[0] = Path::new("none.jsonl").into();
    let error = load(&bench, &files, "eval_dataset: none.jsonl").unwrap_err().to_string();
    assert!(error.contains("none.jsonl"), "{error}");
}

#[test]
fn tokens_are_kept_for_the_next_run_and_never_mistaken() {
    let bench = Bench::new();
    let cache = bench.folder.path().join("cache");
    let mut files = DataFiles { cache: Some(cache.clone()), ..DataFiles::default() };
    let text = |answer: &str| {
        format!("{{\"prompt\": \"The capital of France is\", \"completion\": \"{answer}\"}}\n")
    };
    files.sets.push(vec![bench.file("rows.jsonl", text(" Paris."))]);
    let count = || std::fs::read_dir(&cache).unwrap().count();
    let first = load(&bench, &files, "").unwrap().train;
    let first_rows = rows(&first);
    assert_eq!(count(), 1);
    let again = load(&bench, &files, "").unwrap().train;
    assert_eq!(
        (rows(&again), again.stats, again.hash()),
        (first_rows.clone(), first.stats, first.hash())
    );
    // The only cache file, which is damaged below.
    let kept = std::fs::read_dir(&cache).unwrap().next().unwrap().unwrap().path();
    let mut bytes = std::fs::read(&kept).unwrap();

    // Every setting that affects the rows leads to a new cache file.
    load(&bench, &files, "completion_only_loss: false").unwrap();
    load(&bench, &files, "max_length: 64").unwrap();
    assert_eq!(count(), 3);
    load(&bench, &files, "learning_rate: 0.1").unwrap();
    assert_eq!(count(), 3, "other settings do not");
    bench.file("rows.jsonl", text(" Lyon."));
    let changed = load(&bench, &files, "").unwrap().train;
    assert_ne!(changed.hash(), first.hash());
    assert_eq!(count(), 4);

    // A damaged cache file is written again.
    bench.file("rows.jsonl", text(" Paris."));
    bytes[3] ^= 0x40;
    std::fs::write(&kept, &bytes).unwrap();
    assert_eq!(rows(&load(&bench, &files, "").unwrap().train), first_rows);
    assert_eq!(count(), 4);
    // Refused data leaves no cache file.
    bench.file("rows.jsonl", "{}");
    load(&bench, &files, "").unwrap_err();
    assert_eq!(count(), 4);
}

#[test]
fn held_out_sequences_lead_back_to_their_rows_past_those_that_are_left_out() {
    let bench = Bench::new();
    let row = |n: usize| {
        let prompt = if n % 7 == 3 { "long ".repeat(99) } else { n.to_string() };
        let completion = if n % 5 == 1 { "" } else { " a" };
        format!("{}\n", json!({"prompt": prompt, "completion": completion, "kind": n / 10}))
    };
    let file = bench.file("0.jsonl", (0..60).map(row).collect::<String>());
    let folder = tempfile::tempdir().unwrap();
    let of = |path: &Path| DataFiles {
        sets: vec![vec![path.into()]],
        held_out: vec![path.into()],
        cache: Some(folder.path().join("cache")),
        ..DataFiles::default()
    };
    // The second loading comes from the cache.
    for held in ["test_split_size: 6", "eval_dataset: e\nmax_eval_samples: 6"] {
        let keys = format!("{held}\nmax_length: 32\nover_length: drop\nstratify_by_column: Kind");
        let held_out = load(&bench, &of(&file), &keys).unwrap().held_out.unwrap();
        let (copy, cut) = held_out.copy_whole_rows(32, folder.path()).unwrap();
        assert_eq!(rows(&load(&bench, &of(copy.path()), "").unwrap().train), rows(&held_out));
        let text = std::fs::read_to_string(copy.path()).unwrap();
        assert!(
            cut == 0 && (0..6).all(|kind| text.contains(&format!("\"kind\":{kind}"))),
            "{text}"
        );
        let error = load(&bench, &of(&file), &format!("{keys}s")).unwrap_err().to_string();
        assert!(error.contains("line 1: column `Kinds`, which `stratify_by_column`"), "{error}");
    }
    let keys = "eval_dataset: e\nmax_length: 32\nover_length: truncate\ntruncation_mode: keep_end";
    let held_out = load(&bench, &of(&file), keys).unwrap().held_out.unwrap();
    assert_eq!(held_out.copy_whole_rows(32, folder.path()).unwrap().1, 8);
}

#[test]
fn empty_prompts_get_a_warning() {
    let bench = Bench::new();
    for (table, is_warned) in [
        ("prompt,completion\n,a b c\n ,b c d\n", true),
        ("instruction,input,output\n,,a\n,,b\n", true),
        ("instruction,input,output\n,q,a\nq,,b\n", false),
    ] {
        let sets = vec![vec![bench.file("0.csv", table)]];
        let rows = load(&bench, &DataFiles { sets, ..DataFiles::default() }, "").unwrap().train;
        assert_eq!(rows.notes.concat().contains("2 of 2 rows have an empty prompt"), is_warned);
    }
}
