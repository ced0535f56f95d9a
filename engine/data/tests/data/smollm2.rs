//! Tests with the real SmolLM2-135M-Instruct.

use std::collections::BTreeMap;

use fleetune_data::{ChatTemplate, Conversation, Tokenizer};
use fleetune_test_support::smollm2;

use crate::bench::fixtures;

/// Returns token ids from transformers, which converts the tokenizer from the same file.
fn reference() -> BTreeMap<String, Vec<u32>> {
    serde_json::from_str(&std::fs::read_to_string(fixtures().join("smollm2.json")).unwrap())
        .unwrap()
}

#[test]
#[ignore = "needs scripts/fetch-smollm2"]
fn the_gguf_tokenizer_gives_transformers_ids() {
    let path = smollm2();
    let tokenizer = Tokenizer::load(&path).unwrap();
    let reference = reference();
    let text = tokenizer.decode(&reference["text"]).unwrap();
    assert_eq!(tokenizer.encode(&text).unwrap(), reference["text"]);
    let template = ChatTemplate::of(&tokenizer).unwrap().unwrap();
    let question = Conversation::question("What is the capital of France?");
    assert_eq!(template.prompt(&question, &tokenizer).unwrap(), reference["chat"]);
    assert_eq!((tokenizer.bos().unwrap().id, tokenizer.eos().unwrap().id), (1, 2));
    // The reduced tokenizer of the other tests gives the same ids for its tokens.
    let small = Tokenizer::load(&fixtures().join("smollm2")).unwrap();
    assert_eq!(small.encode("1+1? Paris.").unwrap(), tokenizer.encode("1+1? Paris.").unwrap());
}
