//! Models, adapters and data through `fleetune-engine`.

use fleetune_compute::tensor::slices::view;
use fleetune_engine::adapter::Adapter;
use fleetune_engine::checkpoint::Standing;
use fleetune_engine::data::{self, MicroBatch, Row, Tokenizer};
use fleetune_engine::model::{Identity, KvCache, Model, spec_of};
use fleetune_engine::ops;
use fleetune_shared::{AdapterConfig, Device, Dtype};

use crate::{assert_close, model, recipe};

#[test]
fn a_cloned_cache_continues_on_its_own() {
    let model = Model::load(&model("tiny-llama")).unwrap();
    let step = |tokens: &[u32], cache: &mut KvCache| {
        view(&model.step(tokens, cache).unwrap()).unwrap().to_vec()
    };
    let mut first = KvCache::new();
    step(&[1, 2, 3], &mut first);
    let mut second = first.clone();
    step(&[4], &mut first);
    step(&[5], &mut second);
    assert_close(&step(&[6], &mut first), &step(&[1, 2, 3, 4, 6], &mut KvCache::new()), 1e-4);
    assert_close(&step(&[6], &mut second), &step(&[1, 2, 3, 5, 6], &mut KvCache::new()), 1e-4);
}

#[test]
fn a_model_gets_a_backend_and_a_score_head() {
    let mut model = Model::load(&model("tiny-llama")).unwrap();
    model.carry(ops::open(Device::Cpu, 0, Dtype::Float32).unwrap()).unwrap();
    assert_eq!((model.packed().count(), model.scores_answers()), (0, false));
    model.score_answers(None, 0).unwrap();
    assert!(model.scores_answers());
}

#[test]
fn an_adapter_knows_its_base() {
    let (base, other) = (model("tiny-llama"), model("tiny-phi3"));
    let (spec, identity) = (spec_of(&base).unwrap(), Identity::of(&base).unwrap());
    assert!(identity.is(&identity) && !identity.is(&Identity::of(&other).unwrap()));
    let config =
        AdapterConfig::of(&recipe("r: 4\ntarget_modules: [q_proj]").method, &spec, "m").unwrap();
    assert_eq!((config.doubled().r, config.saves_whole("lm_head")), (8, false));
    let adapter = Adapter::fresh(&spec, config, 0).unwrap().with_base(Some(identity));
    assert_eq!(adapter.fits(&spec).unwrap().modules.len(), spec.num_hidden_layers);
    assert_eq!(adapter.whole().count(), 0);
    assert_eq!(adapter.stranger_to(&base).unwrap(), None);
    assert!(adapter.stranger_to(&other).unwrap().is_some());
}

#[test]
fn a_pair_shares_its_prompt() {
    let row = |last: u32| Row {
        input_ids: vec![40, 41, 42, last],
        labels: vec![data::IGNORED, data::IGNORED, data::IGNORED, last.into()],
    };
    let batch = MicroBatch::of_pairs(&[&row(43), &row(44)]);
    assert!(batch.tokens() == 8 && batch.tokens_computed() < 8);
    let tokenizer = Tokenizer::load(&model("tiny-llama")).unwrap();
    let answer = data::preview(&row(43), &tokenizer).unwrap().pop().unwrap();
    let eos = tokenizer.eos_id(&spec_of(&model("tiny-llama")).unwrap()).unwrap();
    assert_eq!(tokenizer.decode_plain(&[43, eos]).unwrap(), answer.text);
    assert!(data::holds_rows("train.jsonl") && !data::holds_rows("model.safetensors"));
}

#[test]
fn a_worse_evaluation_uses_up_the_patience() {
    let keys = "eval_dataset: e\neval_strategy: steps\neval_steps: 1\nearly_stopping_patience: 1";
    let (settings, mut standing) = (recipe(keys).evaluation, Standing::default());
    assert!(standing.hear(&settings, 1, 2.0) && !standing.gives_up(&settings));
    assert!(!standing.hear(&settings, 2, 3.0) && standing.gives_up(&settings));
}
