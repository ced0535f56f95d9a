//! The batched decoder: equal to PEFT and to training, and the same bits in any company.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleetune_compute::open_backend;
use fleetune_compute::ops::int8::Products;
use fleetune_compute::tensor::{DType, Device, Tensor};
use fleetune_data::Row;
use fleetune_data::batch::TokenBatch;
use fleetune_model::adapter::{self, Adapter, Layer};
use fleetune_model::decode::driver::{Allocation, Driver};
use fleetune_model::decode::{
    Constraint, Decoder, End, Event, Request, ResidentAdapter, Sampling, Stats, Token,
};
use fleetune_model::{EMBEDDING, EngineError, HEAD, Model, Policy, Result, save_adapter};
use fleetune_spec::recipe::{Dtype, FourBit, FourBitType, Quantization};
use fleetune_spec::{AdapterConfig, DecodeLimits};
use serde::Deserialize;

use super::fixture;
use super::gradients::{attach, biased, kinds, lora};

pub(crate) const ROOMY: DecodeLimits =
    DecodeLimits { context_tokens: 64, cache_tokens: 4096, batch_tokens: 2048, sequences: 64 };

/// All that a request was told.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Heard {
    pub(crate) prompt: Vec<Token>,
    pub(crate) tokens: Vec<Token>,
    pub(crate) end: Option<Result<End, String>>,
}

impl Heard {
    fn ids(&self) -> Vec<u32> {
        self.tokens.iter().map(|token| token.id).collect()
    }
}

pub(crate) fn decode(
    model: &Model,
    limits: DecodeLimits,
    requests: Vec<Request>,
) -> (Vec<Heard>, Stats) {
    let mut decoder = Decoder::new(model, limits).unwrap();
    let submit = |request| (decoder.submit(model, request).unwrap(), Heard::default());
    let mut heard: BTreeMap<_, _> = requests.into_iter().map(submit).collect();
    while !decoder.is_idle() {
        for (id, event) in decoder.step(model) {
            let heard = heard.get_mut(&id).unwrap();
            assert_eq!(heard.end, None);
            match event {
                Event::Started { .. } => assert_eq!(*heard, Heard::default()),
                Event::Prompt(tokens) => heard.prompt = tokens,
                Event::Token(token) => heard.tokens.push(token),
                Event::Finished(end) => heard.end = Some(Ok(end)),
                Event::Failed(error) => heard.end = Some(Err(error.to_string())),
            }
        }
    }
    assert_eq!(decoder.stats().blocks_used, 0);
    (heard.into_values().collect(), decoder.stats())
}

pub(crate) fn alone(model: &Model, request: Request) -> Heard {
    decode(model, ROOMY, vec![request]).0.remove(0)
}

fn load(name: &str) -> Model {
    Model::load_for_generation(&fixture(&format!("models/{name}"))).unwrap()
}

fn resident(model: &Model, name: &str) -> Arc<ResidentAdapter> {
    let plain = fixture(&format!("merge/{name}.adapter"));
    let folder = if plain.exists() { plain } else { fixture(&format!("adapters/{name}")) };
    prepare(model, adapter::load(&folder).unwrap())
}

pub(crate) fn prepare(model: &Model, adapter: Adapter) -> Arc<ResidentAdapter> {
    let bound = ResidentAdapter::bytes_of(model, &adapter);
    let resident = ResidentAdapter::new(model, adapter).unwrap();
    assert!((bound / 3..=bound).contains(&resident.bytes()), "{} of {bound}", resident.bytes());
    Arc::new(resident)
}

pub(crate) fn prompt(tokens: u32) -> Vec<u32> {
    (0..tokens).map(|i| 1 + (i * i * 7 + 3 * i) % 60).collect()
}

fn request(prompt: Vec<u32>, adapter: Option<&Arc<ResidentAdapter>>, tokens: usize) -> Request {
    let adapter = adapter.cloned();
    Request { prompt, adapter, max_new_tokens: tokens, logprobs: Some(5), ..Request::default() }
}

pub(crate) fn scoring(prompt: Vec<u32>, adapter: Option<&Arc<ResidentAdapter>>) -> Request {
    Request { prompt_logprobs: Some(5), ..request(prompt, adapter, 0) }
}

/// Asserts that `found`, the last tokens of `ids`, have the log-probabilities of the training pass.
pub(crate) fn assert_as_in_training(model: &Model, ids: &[u32], found: &[Token], what: &str) {
    let row =
        Row { labels: ids.iter().map(|id| i64::from(*id)).collect(), input_ids: ids.to_vec() };
    let expected = model
        .token_logps(&TokenBatch::of(&[row.into()]), Policy::Learning, Products::Float, false)
        .unwrap();
    assert!(!found.is_empty());
    for (token, expected) in found.iter().rev().zip(expected.logps.iter().rev()) {
        let error = (f64::from(token.logprob.unwrap()) - expected).abs();
        assert!(error < 1e-4, "{what}: off by {error:e}");
    }
}

#[derive(Deserialize)]
struct Reference {
    cases: Vec<Case>,
}

#[derive(Deserialize)]
struct Case {
    adapter: Option<String>,
    prompt: Vec<u32>,
    tokens: Vec<Expected>,
}

#[derive(Deserialize)]
struct Expected {
    id: u32,
    logprob: f32,
    top: Vec<(u32, f32)>,
}

#[test]
fn eight_adapters_and_the_base_share_one_pass_and_answer_as_in_peft() {
    let text = std::fs::read_to_string(fixture("serving/serve.json")).unwrap();
    let cases = serde_json::from_str::<Reference>(&text).unwrap().cases;
    let model = load("tiny-llama");
    let names = cases.iter().filter_map(|case| case.adapter.as_deref());
    let adapters: BTreeMap<_, _> = names.map(|name| (name, resident(&model, name))).collect();
    let adapter = |case: &Case| case.adapter.as_deref().map(|name| &adapters[name]);
    let forced = |case: &Case| {
        let answer = case.tokens.iter().map(|token| token.id);
        scoring(case.prompt.iter().copied().chain(answer).collect(), adapter(case))
    };
    let (together, stats) = decode(&model, ROOMY, cases.iter().map(forced).collect());
    assert_eq!((cases.len(), stats.passes), (36, 1));
    let greedy = |case: &Case| request(case.prompt.clone(), adapter(case), 24);
    let (generated, stats) = decode(&model, ROOMY, cases.iter().map(greedy).collect());
    assert_eq!(stats.passes, 24);
    for ((case, heard), generated) in cases.iter().zip(&together).zip(&generated) {
        let answer = &heard.prompt[case.prompt.len() - 1..];
        assert_eq!(answer.len(), case.tokens.len());
        for (found, expected) in answer.iter().zip(&case.tokens) {
            assert_eq!(found.id, expected.id);
            assert!((found.logprob.unwrap() - expected.logprob).abs() < 1e-4, "{:?}", case.adapter);
            let mut top = found.top.iter().zip(&expected.top);
            assert!(top.all(|(found, expected)| (found.1 - expected.1).abs() < 1e-4));
        }
        assert_eq!(generated.tokens, answer, "{:?}: token by token", case.adapter);
        assert_eq!(alone(&model, forced(case)), *heard, "{:?}: alone", case.adapter);
    }
}

#[test]
fn chunks_shared_blocks_and_preemption_change_no_bit() {
    let model = load("tiny-llama");
    let adapters = ["dora", "ia3"].map(|name| resident(&model, name));
    let requests = || -> Vec<Request> {
        let of = |choice: u64| Request {
            sampling: Sampling { temperature: 1.0, seed: 3, choice, ..Sampling::default() },
            ..request(prompt(33 + choice as u32), adapters.get(choice as usize % 3), 20)
        };
        (0..6).map(of).collect()
    };
    let expected: Vec<Heard> = requests().into_iter().map(|it| alone(&model, it)).collect();
    for batch_tokens in [1, 7, 16, 17] {
        let (found, stats) = decode(&model, DecodeLimits { batch_tokens, ..ROOMY }, requests());
        assert_eq!(found, expected, "chunks of {batch_tokens}");
        assert!(batch_tokens == 1 || stats.cached_tokens == 3 * 32, "{stats:?}");
    }
    let tight = DecodeLimits { cache_tokens: 7 * 16, ..ROOMY };
    let (found, stats) = decode(&model, tight, requests());
    assert_eq!(found, expected);
    assert!(stats.preemptions > 0, "{stats:?}");
}

#[test]
fn every_family_decodes_as_it_trains() {
    for name in [
        "tiny-llama-tied",
        "tiny-llama3rope",
        "tiny-mistral",
        "tiny-qwen2-windowed",
        "tiny-qwen3-biased",
        "tiny-gemma",
        "tiny-gemma2",
        "tiny-gemma3-scaled",
        "tiny-phi3",
        "tiny-phi3-long",
    ] {
        let model = load(name);
        let limits = DecodeLimits { batch_tokens: 5, ..ROOMY };
        // LongRoPE changes its angles after 16 tokens.
        let heard = decode(&model, limits, vec![request(prompt(11), None, 30)]).0.remove(0);
        let ids = [prompt(11), heard.ids()].concat();
        assert_as_in_training(&model, &ids[..16], &heard.tokens[..5], name);
        assert_as_in_training(&model, &ids, &heard.tokens[6..], name);
    }
}

#[test]
fn every_kind_of_adapter_decodes_in_one_batch_as_it_trains() {
    let (folder, (random, config)) = (tempfile::tempdir().unwrap(), biased());
    fleetune_model::save(folder.path(), &random, config.path()).unwrap();
    let whole = |module: &str| AdapterConfig {
        modules_to_save: Some(vec![module.to_owned()]),
        ..lora(&["q_proj"])
    };
    let tied = vec![
        ("tied embedding", lora(&["embed_tokens"])),
        ("tied head", lora(&["lm_head"])),
        ("saved tied embedding", whole("embed_tokens")),
        ("saved tied head", whole("lm_head")),
    ];
    for (base, kinds) in [(folder.path(), kinds()), (&fixture("models/tiny-llama-tied"), tied)] {
        let shared = Model::load_for_generation(base).unwrap();
        let (mut trained, mut requests) = (Vec::new(), vec![scoring(prompt(9), None)]);
        for (_, config) in &kinds {
            let (mut model, out) = (Model::load(base).unwrap(), tempfile::tempdir().unwrap());
            attach(&mut model, config);
            save_adapter(out.path(), &model, config).unwrap();
            let adapter = prepare(&shared, adapter::load(out.path()).unwrap());
            requests.push(scoring(prompt(9), Some(&adapter)));
            trained.push(model);
        }
        let (heard, stats) = decode(&shared, ROOMY, requests);
        assert_eq!(stats.passes, 1);
        assert_eq!(heard[0], alone(&shared, scoring(prompt(9), None)));
        for (((kind, _), model), heard) in kinds.iter().zip(&trained).zip(&heard[1..]) {
            assert_as_in_training(model, &prompt(9), &heard.prompt, kind);
            let attached = alone(model, scoring(prompt(9), None));
            assert_as_in_training(model, &prompt(9), &attached.prompt, kind);
        }
    }
}

pub(crate) fn with_three_more_tokens(model: &Model, has_head: bool) -> Adapter {
    let (vocab, width) = (model.spec().vocab_size, model.spec().hidden_size);
    let table = |phase: f32| {
        let elements = (0..(vocab + 3) * width).map(|i| (i as f32 * phase).sin() * 0.1);
        Tensor::from_vec(elements.collect(), (vocab + 3, width), &Device::Cpu).unwrap()
    };
    let mut tables = BTreeMap::from([(EMBEDDING.to_owned(), table(0.7))]);
    tables.extend(has_head.then(|| (HEAD.to_owned(), table(1.3))));
    let adapter = Adapter::initialize(model.spec(), lora(&["v_proj"]), 1).unwrap();
    adapter.with_tables(tables)
}

#[test]
fn an_adapter_with_added_tokens_has_its_own_vocabulary_in_a_batch() {
    for name in ["tiny-llama", "tiny-llama-tied"] {
        let mut model = load(name);
        let vocab = model.spec().vocab_size;
        let adapter = with_three_more_tokens(&model, name == "tiny-llama");
        let larger = prepare(&model, adapter.clone());
        let ids = vec![4, vocab as u32 + 2, 5, vocab as u32];
        let refused = scoring(ids.clone(), None).check(&model, &ROOMY).unwrap_err();
        assert!(refused.to_string().contains("outside the model's vocabulary"), "{refused}");
        let requests = vec![scoring(prompt(5), None), scoring(ids.clone(), Some(&larger))];
        let (heard, _) = decode(&model, ROOMY, requests);
        assert_eq!(heard[0], alone(&model, scoring(prompt(5), None)));
        model.attach(adapter).unwrap();
        assert_as_in_training(&model, &ids, &heard[1].prompt, name);
    }
}

#[test]
fn a_damaged_adapter_fails_its_own_answer_alone() {
    let model = load("tiny-llama");
    let adapter = Adapter::initialize(model.spec(), lora(&["q_proj"]), 1).unwrap();
    let damage = |(module, layer): (&str, &Layer)| {
        let Layer::Lora(mut layer) = layer.clone() else { unreachable!() };
        let zeros = Tensor::zeros(layer.b.shape(), DType::F32, &Device::Cpu).unwrap();
        layer.b = (zeros + f64::NAN).unwrap();
        (module.to_owned(), Layer::Lora(layer))
    };
    let damaged =
        Adapter::of(adapter.config().clone(), adapter.layers().map(damage).collect(), None);
    let damaged = prepare(&model, damaged);
    let sound = || request(prompt(5), None, 20);
    // The last answer gets blocks that are full of NaN.
    let requests = vec![request(prompt(40), Some(&damaged), 4), sound(), sound()];
    let (heard, _) = decode(&model, DecodeLimits { sequences: 2, ..ROOMY }, requests);
    assert!(heard[0].end.clone().unwrap().unwrap_err().contains("not finite"));
    assert_eq!(heard[1..], [alone(&model, sound()), alone(&model, sound())]);
}

#[test]
fn answers_end_at_a_stop_id_the_limit_or_the_context() {
    let model = load("tiny-llama");
    let free = alone(&model, request(prompt(5), None, 8)).ids();
    let stopping = || Request { stop_ids: vec![free[0]], ..request(prompt(5), None, 8) };
    let stopped = alone(&model, stopping());
    assert_eq!((stopped.ids(), stopped.end), (vec![free[0]], Some(Ok(End::Stop))));
    let longer = alone(&model, Request { min_new_tokens: 8, ..stopping() }).ids();
    assert!(longer.len() == 8 && !longer.contains(&free[0]));
    for (tokens, asked, expected) in [(5, 1, 1), (60, 100, 4), (63, 100, 1), (64, 0, 0)] {
        let heard = alone(&model, request(prompt(tokens), None, asked));
        assert_eq!((heard.tokens.len(), heard.end), (expected, Some(Ok(End::Length))));
    }
    let refused = request(prompt(64), None, 1).check(&model, &ROOMY).unwrap_err().to_string();
    assert!(refused.contains("64 tokens") && refused.contains("shorten"), "{refused}");
}

/// Allows the tokens of a list, from its end.
pub(crate) struct Dictation(pub(crate) Vec<u32>);

impl Constraint for Dictation {
    fn mask(&mut self, logits: &mut [f32]) -> Result<()> {
        let forbidden = (0..).zip(logits).filter(|(id, _)| Some(id) != self.0.last());
        forbidden.for_each(|(_, logit)| *logit = f32::NEG_INFINITY);
        Ok(())
    }

    fn accept(&mut self, token: u32) -> Result<bool> {
        assert_eq!(self.0.pop(), Some(token));
        Ok(self.0.is_empty())
    }
}

#[test]
fn a_constraint_selects_tokens_and_leaves_their_log_probabilities() {
    let model = load("tiny-llama");
    let dictated =
        |ids| Request { constraint: Some(Box::new(Dictation(ids))), ..request(prompt(3), None, 8) };
    let heard = alone(&model, dictated(vec![9, 8, 7]));
    assert_eq!(heard.end, Some(Ok(End::Stop)));
    assert_as_in_training(&model, &[prompt(3), vec![7, 8, 9]].concat(), &heard.tokens, "dictated");
    assert!(alone(&model, dictated(Vec::new())).end.unwrap().unwrap_err().contains("no token"));
}

#[test]
fn cancelled_answers_leave_no_block_and_no_adapter_behind() {
    let model = load("tiny-llama");
    let adapter = resident(&model, "lora");
    let mut decoder = Decoder::new(&model, DecodeLimits { sequences: 3, ..ROOMY }).unwrap();
    let submit =
        |tokens| decoder.submit(&model, request(prompt(tokens), Some(&adapter), 9)).unwrap();
    let ids: Vec<_> = (20..26).map(submit).collect();
    for id in ids.iter().rev() {
        assert!(!decoder.step(&model).is_empty());
        decoder.cancel(*id);
    }
    assert!(decoder.is_idle() && decoder.step(&model).is_empty());
    assert_eq!((decoder.stats().blocks_used, Arc::strong_count(&adapter)), (0, 1));
}

#[test]
fn a_driver_ends_each_answer_by_itself_and_leaves_failures_to_its_caller() {
    let model = load("tiny-llama");
    let asked = || Request { prompt_logprobs: Some(0), ..request(prompt(5), None, 4) };
    let start = || {
        let mut driver = Driver::new(&model, ROOMY, Allocation::OnDemand).unwrap();
        for name in ["whole", "stopped", "failing", "cancelled"] {
            driver.submit(&model, asked().into(), name).unwrap();
        }
        driver.cancel(|name| *name == "cancelled");
        driver
    };
    let on_token = |name: &mut &str, _| match *name {
        "failing" => Err(EngineError::input("unreadable")),
        name => Ok(name == "stopped"),
    };

    let mut driver = start();
    let mut ended = BTreeMap::new();
    let mut tokens = 0;
    while driver.unfinished() > 0 {
        let keep = |name, answer| {
            ended.insert(name, answer);
            Ok(())
        };
        tokens += driver.pass(&model, on_token, keep).unwrap();
    }
    assert_eq!((tokens, ended.len()), (6, 3));
    assert!(ended["failing"].is_err());
    let heard = alone(&model, asked());
    let logps = |tokens: &[Token]| Vec::from_iter(tokens.iter().filter_map(|token| token.logprob));
    for (name, count, end) in [("whole", 4, End::Length), ("stopped", 1, End::Stop)] {
        let answer = ended[name].as_ref().unwrap();
        assert_eq!((&answer.ids[..], answer.end), (&heard.ids()[..count], end));
        assert_eq!(answer.logps, logps(&heard.tokens[..count]));
        assert_eq!(answer.prompt_logps, Some(logps(&heard.prompt)));
    }

    let error = start().pass(&model, on_token, |_, answer| answer.map(drop)).unwrap_err();
    assert!(error.to_string().contains("unreadable"), "{error}");
}

#[test]
fn saved_states_change_no_bit_and_belong_to_one_adapter_and_salt() {
    for name in ["qwen3_5-text", "lfm2-untied", "nemotron_h-dense"] {
        let folder = fixture(&format!("families/{name}/model"));
        let model = Model::load_for_generation(&folder).unwrap();
        let adapter = Adapter::initialize(model.spec(), lora(&[]), 1).unwrap();
        let adapter = prepare(&model, adapter);
        let of = |(number, (adapter, cache_salt)): (u32, (Option<_>, u64))| Request {
            sampling: Sampling { temperature: 1.0, seed: number.into(), ..Sampling::default() },
            cache_salt,
            ..request(Vec::from_iter((1..36).chain([40 + number])), adapter, 6)
        };
        let senders = [(None, 1), (None, 1), (None, 1), (None, 2), (Some(&adapter), 1)];
        let requests = || Vec::from_iter((0..).zip(senders).map(of));
        let expected = Vec::from_iter(requests().into_iter().map(|it| alone(&model, it)));
        for (batch_tokens, sequences, cached) in [(7, 8, 64), (64, 8, 64), (64, 1, 0)] {
            let limits = DecodeLimits { batch_tokens, sequences, ..ROOMY };
            let (found, stats) = decode(&model, limits, requests());
            assert_eq!(
                (found, stats.cached_tokens),
                (expected.clone(), cached),
                "{name}: {limits:?}"
            );
        }
    }
}

#[test]
fn a_prefix_is_shared_only_under_the_same_salt() {
    let model = load("tiny-llama");
    let salted = |cache_salt| Request { cache_salt, ..request(prompt(40), None, 1) };
    let cached = |salts: [u64; 2]| decode(&model, ROOMY, salts.map(salted).into()).1.cached_tokens;
    assert_eq!((cached([1, 1]), cached([1, 2])), (32, 0));
}

#[test]
fn a_base_decodes_in_every_format_of_training_with_either_backend() {
    let four = FourBit { kind: FourBitType::Nf4, double: true, bfloat16: true };
    let eight = Quantization::EightBit { bfloat16: true };
    for how in [Quantization::Bfloat16, Quantization::FourBit(four), eight] {
        let answer = |activations| {
            let ops = open_backend(fleetune_spec::Device::Cpu, 0, activations).unwrap();
            let model = Model::load_for_decoding(&fixture("models/tiny-llama"), Some(how), ops);
            let model = model.unwrap();
            alone(&model, request(prompt(20), Some(&resident(&model, "dora")), 4))
        };
        let heard = answer(Dtype::Bfloat16);
        assert_eq!(heard.end, Some(Ok(End::Length)), "{how:?}");
        assert_eq!(heard, answer(Dtype::Float32), "{how:?}");
    }
}
