//! Families with recurrent layers, experts or a multimodal wrapper, against transformers. The scripts in
//! `tests/fixtures/families` make the references.

use std::collections::HashMap;
use std::sync::Arc;

use candle_core::Tensor;
use fleetune_compute::ops::F32Cpu;
use fleetune_compute::tensor::DType;
use fleetune_model::adapter::Adapter;
use fleetune_model::decode::{Decoder, Event, Request};
use fleetune_model::{KvCache, Model};
use fleetune_spec::recipe::{CheckpointingLevel, PeftType, Quantization, TargetModules};
use fleetune_spec::{AdapterConfig, DecodeLimits, MemoryPlan};

use crate::passes::Passes;
use crate::{batch, fixture, rows, tensors};

struct Family {
    name: &'static str,
    reference: HashMap<String, Tensor>,
}

/// Returns the norm of `values` and their count sketch, as `trim.py` does.
fn sketch(values: &[f32]) -> Vec<f32> {
    let mut sums = vec![0.0; 62];
    for (index, value) in (0_u32..).zip(values) {
        let mixed = index.wrapping_mul(2_654_435_761);
        let negative = (mixed ^ mixed >> 15).wrapping_mul(2_246_822_519) >> 31 == 1;
        sums[0] += f64::from(*value).powi(2);
        sums[1 + index as usize % 61] += f64::from(if negative { -value } else { *value });
    }
    sums[0] = sums[0].sqrt();
    sums.into_iter().map(|sum| sum as f32).collect()
}

fn distance(a: &[f32], b: &[f32]) -> f32 {
    a.iter().zip(b).map(|(a, b)| (a - b).powi(2)).sum::<f32>().sqrt()
}

fn numbers(tensor: &fleetune_compute::tensor::Tensor) -> Vec<f32> {
    tensor.to_dtype(DType::F32).unwrap().flatten_all().unwrap().to_vec1().unwrap()
}

fn gradients(model: &Model) -> HashMap<String, Vec<f32>> {
    model
        .trainables()
        .map(|it| (it.name.clone(), numbers(it.grad.as_ref().expect(&it.name))))
        .collect()
}

impl Family {
    fn load(&self, how: Quantization) -> Model {
        Model::load_as(&fixture(&format!("families/{}/model", self.name)), how).unwrap()
    }

    fn numbers(&self, name: &str) -> Vec<f32> {
        self.reference[name].flatten_all().unwrap().to_vec1().unwrap()
    }

    fn ids(&self, name: &str) -> Vec<u32> {
        let ids = self.reference[name].flatten_all().unwrap().to_vec1::<i64>().unwrap();
        ids.into_iter().map(|id| id as u32).collect()
    }

    /// Compares `logits` at these positions with the reference `name`, which has every eighth of them.
    fn check_logits(&self, name: &str, logits: &[f32], positions: &[usize]) {
        let rows = logits.chunks(logits.len() / positions.len()).zip(positions);
        let found: Vec<_> =
            rows.flat_map(|(row, position)| row.iter().skip(position % 8).step_by(8)).collect();
        let expected = self.numbers(name);
        assert_eq!(found.len(), expected.len());
        for (index, (found, expected)) in found.into_iter().zip(expected).enumerate() {
            assert!(
                (found - expected).abs() < 2e-4,
                "{name}[{index}] is {found}, expected {expected}"
            );
        }
    }

    /// Runs a training pass over both rows packed, and compares its loss and the gradients named by `prefix`.
    fn check_pass(&self, model: &mut Model, (loss, prefix): (&str, &str), tolerances: [f32; 2]) {
        let batch = batch(&rows(&self.reference, ""));
        let scale = 1.0 / batch.supervised() as f64;
        model.clear_gradients();
        let (found, expected) =
            (model.forward_backward(&batch, scale).unwrap() * scale, self.numbers(loss)[0]);
        assert!(
            (found as f32 / expected - 1.0).abs() < tolerances[0],
            "{loss} is {found}, expected {expected}"
        );
        let found = gradients(model);
        for key in self.reference.keys().filter(|key| key.starts_with(prefix)) {
            let expected = self.numbers(key);
            let Some(found) = found.get(&key[prefix.len()..]) else {
                assert_eq!(expected[0], 0.0, "{key} is not trained");
                continue;
            };
            let error = distance(&sketch(found)[1..], &expected[1..]);
            assert!(
                error <= tolerances[1] * expected[0] + 1e-6,
                "{key} is off by {error} of {}",
                expected[0]
            );
        }
        assert!(found.keys().all(|name| self.reference.contains_key(&format!("grad.{name}"))));
    }

    fn trains(&self) {
        let (mut model, rows) = (self.load(Quantization::Float32), rows(&self.reference, ""));
        let packed = batch(&rows);
        let logits = model.packed_logits(&packed.input_ids, &packed.cu_seqlens).unwrap();
        let positions: Vec<_> = rows.iter().flat_map(|row| 0..row.input_ids.len()).collect();
        self.check_logits("logits", &numbers(&logits), &positions);

        model.train_full();
        self.check_pass(&mut model, ("loss", "grad."), [1e-4, 5e-4]);
        let kept = gradients(&model);
        for level in [CheckpointingLevel::Selective, CheckpointingLevel::Block] {
            model.memory_plan = MemoryPlan::uniform(level);
            self.check_pass(&mut model, ("loss", "grad."), [1e-4, 5e-4]);
            assert!(gradients(&model) == kept, "{level:?} changes a gradient");
        }
        if self.reference.contains_key("loss_with_aux") {
            model.router_aux_loss_coef = Some(0.001);
            self.check_pass(&mut model, ("loss_with_aux", "grad_with_aux."), [1e-5, 1e-4]);
        }
    }

    /// Checks the sum over all gradients, because rounding may send a token to another expert.
    fn trains_in_bf16(&self) {
        let mut model = self.load(Quantization::Bfloat16);
        model.train_full_bf16().unwrap();
        let batch = batch(&rows(&self.reference, ""));
        let scale = 1.0 / batch.supervised() as f64;
        let loss = model.forward_backward(&batch, scale).unwrap() * scale;
        assert!((loss as f32 / self.numbers("loss")[0] - 1.0).abs() < 0.02, "loss {loss}");
        let (mut error, mut norm) = (0.0, 0.0);
        for (name, found) in gradients(&model) {
            let expected = self.numbers(&format!("grad.{name}"));
            error += distance(&sketch(&found)[1..], &expected[1..]).powi(2);
            norm += expected[0].powi(2);
        }
        // In transformers, bf16 moves the gradients of this fixture by 0.34, since its clamps are tight.
        let tolerance = if self.name == "gpt_oss" { 0.4 } else { 0.3 };
        assert!(
            (error / norm).sqrt() < tolerance,
            "gradients are off by {}",
            (error / norm).sqrt()
        );
    }

    /// Compares the gradient of an adapter with the slope of the loss along it. With the last block alone,
    /// the backward pass also reads tensors of blocks that it does not reach.
    fn trains_adapters(&self) {
        let batch = batch(&rows(&self.reference, ""));
        let all = AdapterConfig {
            r: 2,
            target_modules: TargetModules::Word("all-linear".into()),
            ..AdapterConfig::default()
        };
        let last = self.load(Quantization::Float32).spec().num_hidden_layers - 1;
        let last = TargetModules::Word(format!(
            r".*layers\.{last}\..*(q_proj|in_proj|in_proj_a|down_proj|w2|c_fc|dense)"
        ));
        for config in [
            all.clone(),
            AdapterConfig { peft_type: PeftType::Ia3, ..all.clone() },
            AdapterConfig { target_modules: last, ..all },
        ] {
            let mut model = self.load(Quantization::Float32);
            model.attach(Adapter::initialize(model.spec(), config.clone(), 1).unwrap()).unwrap();
            model.memory_plan = MemoryPlan::uniform(CheckpointingLevel::Block);
            model.forward_backward(&batch, 1.0).unwrap();
            let square: f64 =
                gradients(&model).values().flatten().map(|it| f64::from(*it).powi(2)).sum();
            let mut loss_after = |change: f64| {
                for it in model.trainables_mut() {
                    it.value = (&it.value
                        + (it.grad.as_ref().unwrap() * (change / square)).unwrap())
                    .unwrap();
                }
                model.smoothed_loss(&batch, 0.0).unwrap()
            };
            let slope = (loss_after(0.005) - loss_after(-0.01)) / 0.01;
            assert!((slope - 1.0).abs() < 0.03, "the slope is {slope} of the gradient: {config:?}");
        }
    }

    fn decodes(&self) {
        let path = fixture(&format!("families/{}/model", self.name));
        let model = Model::load_for_decoding(&path, None, Arc::new(F32Cpu)).unwrap();
        let (prompt, answer) = (self.ids("prompt_ids"), self.ids("greedy_ids"));
        let mut cache = KvCache::new();
        model.step(&prompt[..5], &mut cache).unwrap();
        let steps = std::iter::once(&prompt[5..]).chain(answer[..7].chunks(1));
        let logits: Vec<_> =
            steps.flat_map(|ids| numbers(&model.step(ids, &mut cache).unwrap())).collect();
        self.check_logits("greedy_logits", &logits, &Vec::from_iter(0..8));

        // The cache is too small for all, so answers are preempted and slots change their owner.
        let limits =
            DecodeLimits { context_tokens: 32, cache_tokens: 48, batch_tokens: 7, sequences: 3 };
        let mut decoder = Decoder::new(&model, limits).unwrap();
        let mut answers: HashMap<_, _> = [0, 3, 0, 6, 5]
            .into_iter()
            .map(|given| {
                let request = Request {
                    prompt: [&prompt, &answer[..given]].concat(),
                    max_new_tokens: 8 - given,
                    ..Request::default()
                };
                (decoder.submit(&model, request).unwrap(), answer[..given].to_vec())
            })
            .collect();
        while !decoder.is_idle() {
            for (id, event) in decoder.step(&model) {
                if let Event::Token(token) = event {
                    answers.get_mut(&id).unwrap().push(token.id);
                }
            }
        }
        assert!(answers.values().all(|found| *found == answer), "{answers:?}, expected {answer:?}");
        assert!(decoder.stats().preemptions > 0);
    }
}

macro_rules! families {
    ($($test:ident: $($name:literal),+;)+) => {$(
        #[test]
        fn $test() {
            for name in [$($name),+] {
                eprintln!("{name}");
                let family = Family { name, reference: tensors(&format!("families/{name}/reference.safetensors")) };
                family.trains();
                family.trains_in_bf16();
                family.trains_adapters();
                family.decodes();
            }
        }
    )+};
}

families! {
    apertus: "apertus", "apertus1p5";
    gemma3: "gemma3";
    gemma4: "gemma4", "gemma4_moe", "gemma4_unified", "gemma4-text";
    gpt2: "gpt2", "gpt2-untied";
    gpt_neox: "gpt_neox", "gpt_neox-tied", "gpt_neox-sequential";
    gpt_oss: "gpt_oss", "gpt_oss-tied";
    granite: "granite", "granite-untied";
    granite_hybrid: "granite_hybrid-dense", "granite_hybrid";
    lfm2: "lfm2", "lfm2-untied", "lfm2_moe", "lfm2_vl";
    lfm3: "lfm3-plain", "lfm3", "lfm3_vl";
    mellum: "mellum";
    ministral3: "ministral3-text", "ministral3";
    muse_glimmer: "muse_glimmer";
    nemotron_h: "nemotron_h", "nemotron_h-dense";
    olmo2: "olmo2";
    olmo3: "olmo3", "olmo3-tied";
    phi: "phi";
    qwen3_moe: "qwen3_moe", "qwen3_moe-tied";
    qwen3_5: "qwen3_5-text", "qwen3_5";
    qwen3_5_moe: "qwen3_5_moe", "qwen3_5_moe-text";
    qwen4: "qwen4-text";
    qwen4_moe: "qwen4_moe-text", "qwen4_moe";
    smollm3: "smollm3", "smollm3-untied";
}
