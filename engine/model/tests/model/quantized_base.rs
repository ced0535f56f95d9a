//! Bases that were quantised beforehand, and models that stay in their files.

use std::fs;
use std::path::PathBuf;

use fleetune_model::{Model, ModelFingerprint, spec_of, weight_file_sizes, write_quantized_base};
use fleetune_spec::recipe::{FourBit, FourBitType, Quantization};

fn fixture(name: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "../../tests/fixtures/models", name].iter().collect()
}

fn logits(model: &Model) -> Vec<f32> {
    model.logits(&[1, 17, 50, 3, 9]).unwrap().flatten_all().unwrap().to_vec1().unwrap()
}

#[test]
fn a_quantised_base_has_the_bits_and_the_identity_of_its_original() {
    for (name, bfloat16) in [("tiny-llama", false), ("tiny-llama-tied", true), ("tiny-qwen2", true)]
    {
        let four = |kind, double| Quantization::FourBit(FourBit { kind, double, bfloat16 });
        let formats = [four(FourBitType::Nf4, true), four(FourBitType::Fp4, false)];
        for how in formats.into_iter().chain([Quantization::EightBit { bfloat16 }]) {
            let (original, folder) = (fixture(name), tempfile::tempdir().unwrap());
            let base = folder.path();
            fs::copy(original.join("config.json"), base.join("config.json")).unwrap();
            write_quantized_base(&original, how, &base.join("model.safetensors")).unwrap();
            let [expected, found] = [&*original, base].map(|path| {
                let identity =
                    (ModelFingerprint::of(path).unwrap(), weight_file_sizes(path).unwrap());
                (logits(&Model::load_as(path, how).unwrap()), spec_of(path).unwrap(), identity)
            });
            assert!(found == expected, "{name}, {how:?}");
        }
    }
}

#[test]
fn a_model_that_stays_in_its_file_has_the_same_logits() {
    let path = fixture("tiny-qwen2");
    let (found, expected) =
        (logits(&Model::open_unread(&path).unwrap()), logits(&Model::load(&path).unwrap()));
    assert!(found.iter().zip(&expected).all(|(a, b)| (a - b).abs() < 1e-5));
}
