//! GGUF tokenizers, compared with llama.cpp's vocabulary files and expected ids.

use std::path::{Path, PathBuf};

use fleetune_data::Tokenizer;
use fleetune_test_support::ggml_vocabularies;

/// Vocabulary files with supported tokenizers.
const FILES: [&str; 5] = ["llama-spm", "phi-3", "llama-bpe", "gpt-2", "qwen2"];

fn beside(path: &Path, end: &str) -> String {
    let path = PathBuf::from(format!("{}.{end}", path.display()));
    std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

#[test]
#[ignore = "needs scripts/fetch-vocabularies"]
fn gguf_tokenizers_give_llama_cpps_ids() {
    let folder = ggml_vocabularies();
    for name in FILES {
        let path = folder.join(format!("ggml-vocab-{name}.gguf"));
        let tokenizer = Tokenizer::load(&path).unwrap();
        let (texts, ids) = (beside(&path, "inp"), beside(&path, "out"));
        let texts: Vec<_> = texts.split_terminator("\n__ggml_vocab_test__\n").collect();
        assert!(
            !texts.is_empty() && texts.len() == ids.lines().count(),
            "{name}: incomplete files"
        );
        let mut wrong = Vec::new();
        for (text, ids) in texts.iter().zip(ids.lines()) {
            let expected: Vec<u32> = ids.split_whitespace().map(|id| id.parse().unwrap()).collect();
            let found = tokenizer.encode(text).unwrap();
            if found != expected {
                wrong.push(format!("{text:?}: {found:?}, expected {expected:?}"));
            }
        }
        assert!(
            wrong.is_empty(),
            "{name}: {} of {}\n{}",
            wrong.len(),
            texts.len(),
            wrong.join("\n")
        );
    }
}
