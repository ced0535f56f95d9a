//! Models with additional tokens.

use fleetune_convert::add_tokens;
use fleetune_data::Tokenizer;
use fleetune_model::{EMBEDDING, HEAD, WeightFiles};

use crate::fixture;

#[test]
fn new_tokens_get_the_mean_row() {
    let folder = tempfile::tempdir().unwrap();
    let base = fixture("imports/model");
    let old = WeightFiles::open(&base).unwrap();
    let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
    add_tokens(&base, &texts(&["[unit]"]), &texts(&["<|tool|>"]), folder.path()).unwrap();

    let tokenizer = Tokenizer::load(folder.path()).unwrap();
    let before = Tokenizer::load(&base).unwrap().vocab_size();
    assert_eq!(tokenizer.vocab_size(), before + 2);
    let ids = tokenizer.encode("5 [unit] <|tool|>").unwrap();
    let [plain, special] = [before as u32, before as u32 + 1];
    assert!(ids.contains(&plain), "{ids:?}");
    assert!(!ids.contains(&special), "user text must not become a special token: {ids:?}");
    assert!(tokenizer.is_special(special) && !tokenizer.is_special(plain));

    let new = WeightFiles::open(folder.path()).unwrap();
    let rows = new.spec().vocab_size;
    assert_eq!(rows, old.spec().vocab_size.max(before + 2));
    for name in [EMBEDDING, HEAD] {
        let all = |files: &WeightFiles| -> Vec<f32> {
            files.read(name).unwrap().flatten_all().unwrap().to_vec1().unwrap()
        };
        let (old, new) = (all(&old), all(&new));
        assert_eq!(new[..old.len()], old, "{name}");
        let width = new.len() / rows;
        let column: Vec<f32> = old.iter().step_by(width).copied().collect();
        let mean = column.iter().sum::<f32>() / column.len() as f32;
        let first_of_last_row = new[new.len() - width];
        assert!((first_of_last_row - mean).abs() < 1e-6, "{name}: {first_of_last_row} {mean}");
    }
}
