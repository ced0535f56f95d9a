//! Models with additional tokens.

use std::path::Path;

use fleetune_convert::vocabulary::{SpareRows, add_tokens};
use fleetune_data::Tokenizer;
use fleetune_model::{EMBEDDING, HEAD, WeightFiles};

use crate::fixture;

#[test]
fn new_tokens_get_the_mean_row() {
    let folder = tempfile::tempdir().unwrap();
    let base = fixture("imports/model");
    let old = WeightFiles::open(&base).unwrap();
    let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
    add_tokens(
        &base,
        (&texts(&["[unit]"]), &texts(&["<|tool|>"])),
        SpareRows::Replaced,
        folder.path(),
    )
    .unwrap();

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

#[test]
fn a_spare_row_gets_the_mean_unless_its_run_began_with_a_release() {
    let [padded, folder] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let base = fixture("imports/model");
    add_tokens(&base, (&["[a]".into(), "[b]".into()], &[]), SpareRows::Replaced, padded.path())
        .unwrap();
    std::fs::copy(base.join("tokenizer.json"), padded.path().join("tokenizer.json")).unwrap();
    let id = Tokenizer::load(padded.path()).unwrap().vocab_size();
    let rows = |folder: &Path| -> Vec<Vec<f32>> {
        let table = WeightFiles::open(folder).unwrap().read(EMBEDDING).unwrap();
        let values: Vec<f32> = table.flatten_all().unwrap().to_vec1().unwrap();
        values.chunks(table.dims2().unwrap().1).map(<[f32]>::to_vec).collect()
    };
    let mean = rows(padded.path())[id].clone();

    let file = padded.path().join("model.safetensors");
    let mut bytes = std::fs::read(&file).unwrap();
    let (header, tensors) = safetensors::SafeTensors::read_metadata(&bytes).unwrap();
    let end = 8 + header + tensors.info(EMBEDDING).unwrap().data_offsets.1;
    bytes[end - 2 * 4 * mean.len()..end].fill(0);
    std::fs::write(&file, bytes).unwrap();

    let zeros = vec![0.0; mean.len()];
    for (spare, expected) in [(SpareRows::Replaced, &mean), (SpareRows::Kept, &zeros)] {
        let copy = tempfile::tempdir_in(&folder).unwrap();
        add_tokens(padded.path(), (&["[c]".into()], &[]), spare, copy.path()).unwrap();
        assert_eq!(rows(copy.path())[id..], [expected.clone(), zeros.clone()], "{spare:?}");
    }
}
