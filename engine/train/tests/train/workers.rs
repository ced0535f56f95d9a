//! A training with workers equals that of one GPU. Threads stand for the trainers, and channels for their links.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use fleetune_compute::EngineError;
use fleetune_shared::{JobId, StepMetrics, TrainOrder, TrainerEvent};
use fleetune_train::links::{LinkEvent, Links, Pacing};
use fleetune_train::run::work;
use fleetune_train::{Observer, train};
use serde_json::{Value, json};

use crate::preference::{preferences, preferences_on};
use crate::{Scenario, Watch, experts, images};

const LEAD: u64 = 1;
const STEPS: u64 = 20;
/// A deadline that no test meets.
const PATIENT: Duration = Duration::from_secs(600);

/// Changes a packet between two trainers, or drops it by returning `false`.
type Fault = Box<dyn FnMut((u64, u64), &mut Vec<u8>) -> bool + Send>;

/// The links of all trainers.
#[derive(Default)]
struct Network {
    inboxes: BTreeMap<u64, Sender<(Instant, LinkEvent)>>,
    fault: Option<Fault>,
    /// Bytes by sender and receiver.
    carried: BTreeMap<(u64, u64), usize>,
}

impl Network {
    fn deliver(&self, to: u64, event: LinkEvent) {
        // That trainer may have ended.
        let _ = self.inboxes.get(&to).map(|inbox| inbox.send((Instant::now(), event)));
    }

    fn announce(&self) {
        let workers = self.inboxes.keys().filter(|id| **id != LEAD);
        self.deliver(
            LEAD,
            LinkEvent::Peers(workers.map(|id| (JobId(*id), format!("gpu{id}"))).collect()),
        );
    }
}

struct Stop(Arc<AtomicBool>);

impl Observer for Stop {
    fn event(&mut self, _: TrainerEvent) {}

    fn stop_requested(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The trainers of one job.
struct Pool {
    order: TrainOrder,
    network: Arc<Mutex<Network>>,
    workers: BTreeMap<u64, (Arc<AtomicBool>, JoinHandle<EngineError>)>,
}

impl Pool {
    fn links(&self, own: u64, deadline: Duration) -> Links {
        let ((outgoing, sent), (inbox, incoming)) = (channel::<(JobId, Vec<u8>)>(), channel());
        self.network.lock().unwrap().inboxes.insert(own, inbox);
        let network = Arc::clone(&self.network);
        thread::spawn(move || {
            for (JobId(to), mut bytes) in sent {
                let mut network = network.lock().unwrap();
                *network.carried.entry((own, to)).or_default() += bytes.len();
                if network.fault.as_mut().is_none_or(|fault| fault((own, to), &mut bytes)) {
                    network.deliver(to, LinkEvent::Packet(JobId(own), bytes));
                }
            }
        });
        Links { outgoing, incoming, pacing: Pacing::Even(deadline) }
    }

    fn join(&mut self, id: u64) {
        let (links, stop) = (self.links(id, PATIENT), Arc::new(AtomicBool::new(false)));
        let order = TrainOrder {
            out: self.order.out.with_extension(id.to_string()),
            resume_from: None,
            ..self.order.clone()
        };
        let mut observer = Stop(Arc::clone(&stop));
        self.workers
            .insert(id, (stop, thread::spawn(move || work(&order, links, None, &mut observer))));
        self.network.lock().unwrap().announce();
    }

    /// Ends a worker, and returns the error with which it ends.
    fn end(&mut self, id: u64) -> EngineError {
        let (stop, thread) = self.workers.remove(&id).unwrap();
        stop.store(true, Ordering::Relaxed);
        thread.join().unwrap()
    }

    fn set_fault(&self, fault: impl FnMut((u64, u64), &mut Vec<u8>) -> bool + Send + 'static) {
        self.network.lock().unwrap().fault = Some(Box::new(fault));
    }

    /// Cuts a worker off when it next sends something. With `is_noticed`, its links end.
    fn lose(&self, id: u64, is_noticed: bool) {
        let mut others = self.network.lock().unwrap().inboxes.clone();
        let mut is_lost = false;
        self.set_fault(move |(from, to), _| {
            is_lost |= from == id;
            for (_, inbox) in others.extract_if(.., |_, _| is_lost && is_noticed) {
                let _ = inbox.send((Instant::now(), LinkEvent::Closed(JobId(id), "reset".into())));
            }
            !is_lost || (from != id && to != id)
        });
    }
}

/// The observer of a lead. It calls `script` after each step.
struct Lead<'a> {
    watch: Watch,
    links: Option<Links>,
    pool: Pool,
    script: &'a dyn Fn(u64, &mut Pool),
}

impl Observer for Lead<'_> {
    fn event(&mut self, event: TrainerEvent) {
        if let TrainerEvent::Step(metrics) = &event {
            (self.script)(metrics.step, &mut self.pool);
        }
        self.watch.event(event);
    }

    fn links(&mut self) -> Option<Links> {
        self.links.take()
    }
}

impl Drop for Lead<'_> {
    fn drop(&mut self) {
        for id in Vec::from_iter(self.pool.workers.keys().copied()) {
            self.pool.end(id);
        }
    }
}

/// Returns a script that does one thing after the step `at`.
fn after(at: u64, action: impl Fn(&mut Pool)) -> impl Fn(u64, &mut Pool) {
    move |step, pool| {
        if step == at {
            action(pool);
        }
    }
}

/// Runs a lead that begins with these `workers`.
fn lead<'a>(
    scenario: &Scenario,
    workers: &[u64],
    deadline: Duration,
    script: &'a dyn Fn(u64, &mut Pool),
) -> Lead<'a> {
    let mut pool =
        Pool { order: scenario.order.clone(), network: Arc::default(), workers: BTreeMap::new() };
    let links = Some(pool.links(LEAD, deadline));
    workers.iter().for_each(|id| pool.join(*id));
    let mut lead = Lead { watch: Watch::default(), links, pool, script };
    train(&scenario.order, &mut lead).unwrap();
    lead
}

impl Lead<'_> {
    /// Returns the GPUs of each step, as digits.
    fn gpus(&self) -> String {
        self.watch.steps().iter().map(|it| it.extra["gpus"].to_string()).collect()
    }

    /// Compares all metrics but the speeds with those of one GPU.
    fn assert_equals(&self, alone: &[StepMetrics], within: f64) {
        let steps = self.watch.steps();
        assert_eq!(steps.len(), alone.len());
        for (found, expected) in steps.into_iter().zip(alone) {
            assert_eq!(found.supervised_tokens, expected.supervised_tokens);
            let of_extra =
                expected.extra.iter().map(|(name, it)| (name.as_str(), found.extra[name], *it));
            let main = [
                ("loss", found.loss, expected.loss),
                ("grad_norm", found.grad_norm, expected.grad_norm),
            ];
            // These two are means over passes.
            let of_extra = of_extra
                .filter(|it| !it.0.ends_with("min_reward") && !it.0.ends_with("max_reward"));
            for (name, found, value) in of_extra.chain(main) {
                let at = expected.step;
                assert!(
                    (found - value).abs() <= within * value.abs().max(1.0),
                    "step {at}: {name} {found}, not {value}"
                );
            }
        }
    }
}

fn keys(more: Value) -> Value {
    let mut keys = json!({
        "use_idle_gpus": true,
        "dtype": "float32",
        "r": 4,
        "train_sampling_strategy": "random",
        "per_device_train_batch_size": 2,
        "gradient_accumulation_steps": 3,
        "max_steps": STEPS,
        "learning_rate": 1e-3,
        "eval_strategy": "steps",
        "eval_steps": 10,
        "eval_dataset": "held.jsonl",
        "per_device_eval_batch_size": 2,
    });
    keys.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    keys
}

/// Validates a run on its training rows.
fn validated(mut scenario: Scenario) -> Scenario {
    scenario.order.data.held_out = scenario.order.data.sets.concat();
    scenario
}

fn sft(more: Value) -> Scenario {
    validated(Scenario::tiny(keys(more)))
}

/// Checks that a run gives the metrics of one GPU with two, and from step 9 on with three.
fn follows_one_gpu(begin: impl Fn() -> Scenario) {
    let (alone, scenario) = (begin().steps(), begin());
    let script = after(8, |pool| pool.join(3));
    let lead = lead(&scenario, &[2], PATIENT, &script);
    lead.assert_equals(&alone, 1e-4);
    let gpus = lead.gpus();
    assert!(gpus.starts_with('2') && gpus[8..].contains('3'), "{gpus}");
    assert!(alone[9].extra.contains_key("eval_loss"));
}

#[test]
fn sft_follows_one_gpu() {
    follows_one_gpu(|| sft(json!({})));
}

#[test]
#[ignore = "slow"]
fn noise_and_other_adapters_follow_one_gpu() {
    for more in [
        json!({"lora_dropout": 0.2, "neftune_noise_alpha": 5}),
        json!({"use_dora": true, "modules_to_save": ["norm"], "bias": "all"}),
        json!({"peft_type": "IA3", "r": null}),
        json!({"init_lora_weights": "pissa"}),
        json!({"packing": true, "max_length": 128, "over_length": "truncate", "per_device_train_batch_size": 1}),
    ] {
        follows_one_gpu(|| sft(more.clone()));
    }
}

#[test]
#[ignore = "slow"]
fn the_preference_methods_follow_one_gpu() {
    for more in [
        json!({"task": "dpo"}),
        json!({"task": "dpo", "precompute_ref_log_probs": true, "eval_on_start": true}),
        json!({"task": "dpo", "rpo_alpha": 0.5}),
        json!({"task": "kto"}),
        json!({"task": "kto", "precompute_ref_log_probs": true}),
        json!({"task": "orpo"}),
        json!({"task": "cpo"}),
        json!({"task": "simpo"}),
        json!({"task": "reward"}),
    ] {
        follows_one_gpu(|| validated(preferences(keys(more.clone()))));
    }
}

#[test]
#[ignore = "slow"]
fn experts_and_images_follow_one_gpu() {
    for weight in [0.0, 0.02] {
        let more = json!({"target_parameters": ["experts.gate_up_proj", "experts.down_proj"], "router_aux_loss_coef": weight});
        follows_one_gpu(|| validated(experts::on("qwen3_moe", keys(more.clone()))));
    }
    for is_frozen in [true, false] {
        let more = json!({"freeze_vision_tower": is_frozen});
        follows_one_gpu(|| validated(images::scenario("qwen3_vl", keys(more.clone()))));
    }
}

#[test]
#[ignore = "slow"]
fn dpo_and_kto_with_experts_and_images_follow_one_gpu() {
    for task in ["dpo", "kto"] {
        let more = json!({"task": task, "target_parameters": ["experts.gate_up_proj", "experts.down_proj"]});
        let on_experts = || preferences_on("families/qwen3_moe/model", keys(more.clone()));
        follows_one_gpu(|| validated(on_experts()));
        let folder = tempfile::tempdir().unwrap();
        let keys = keys(json!({"task": task, "freeze_vision_tower": false}));
        follows_one_gpu(|| validated(images::preferences(folder.path(), &keys)));
    }
}

#[test]
#[ignore = "slow"]
fn dpo_and_kto_lose_no_row_to_a_lost_or_frozen_worker() {
    for task in ["dpo", "kto"] {
        let begin = || validated(preferences(keys(json!({"task": task}))));
        let alone = begin().steps();
        for (is_noticed, deadline) in [(true, PATIENT), (false, Duration::from_secs(8))] {
            let script = after(2, |pool| pool.lose(3, is_noticed));
            let lead = lead(&begin(), &[2, 3], deadline, &script);
            lead.assert_equals(&alone, 1e-4);
            let gpus = lead.gpus();
            assert!(gpus.starts_with('3') && gpus.contains('1') && gpus.ends_with('2'), "{gpus}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn sums_in_bf16_change_the_validation_loss_less_than_the_seed_does() {
    let last_loss = |steps: &[&StepMetrics]| steps.last().unwrap().extra["eval_loss"];
    let losses = [1, 2, 3].map(|seed| {
        let begin = || sft(json!({"dtype": "bfloat16", "seed": seed, "learning_rate": 1e-2}));
        let lead = lead(&begin(), &[2, 3], PATIENT, &|_, _| ());
        assert!(lead.gpus().starts_with('3'));
        (last_loss(&Vec::from_iter(&begin().steps())), last_loss(&lead.watch.steps()))
    });
    eprintln!("validation losses on one GPU and on three: {losses:?}");
    let mut alone = losses.map(|(alone, _)| alone);
    alone.sort_by(f64::total_cmp);
    let spread = alone[2] - alone[0];
    assert!(losses.iter().all(|(alone, divided)| (alone - divided).abs() < spread), "{losses:?}");
}

#[test]
#[ignore = "slow"]
fn each_link_has_the_adapter_once_each_way_and_half_of_it_in_bf16() {
    for (dtype, bytes, within) in [("float32", 4, 1e-4), ("bfloat16", 2, 2e-2)] {
        let more = json!({"dtype": dtype, "r": 32, "max_steps": 3, "eval_dataset": null, "eval_strategy": "no", "eval_steps": null, "per_device_eval_batch_size": null});
        let [alone, scenario] = [(); 2].map(|()| Scenario::tiny(keys(more.clone())));
        let lead = lead(&scenario, &[2, 3], PATIENT, &|_, _| ());
        lead.assert_equals(&alone.steps(), within);
        assert_eq!(lead.gpus(), "333");
        let file = scenario.bytes("adapter_model.safetensors");
        let tensors = safetensors::SafeTensors::deserialize(&file).unwrap();
        let adapter = bytes
            * tensors.iter().map(|(_, it)| it.shape().iter().product::<usize>()).sum::<usize>();
        let carried = lead.pool.network.lock().unwrap().carried.clone();
        let copies = Vec::from_iter(carried.into_iter().map(|(link, all)| (link, all / adapter)));
        assert_eq!(
            copies,
            [((1, 2), 3), ((1, 3), 0), ((2, 1), 3), ((2, 3), 3), ((3, 1), 0), ((3, 2), 3)]
        );
    }
}

#[test]
fn a_lost_worker_costs_no_row() {
    let alone = sft(json!({})).steps();
    for lost in [2, 3] {
        let script = after(4, |pool| pool.lose(lost, true));
        let lead = lead(&sft(json!({})), &[2, 3], PATIENT, &script);
        lead.assert_equals(&alone, 1e-4);
        let gpus = lead.gpus();
        assert!(gpus.starts_with("33321") || gpus.starts_with("33331"), "{gpus}");
        assert!(!gpus[5..].contains('3') && gpus[5..].contains('2'), "{gpus}");
    }
}

#[test]
#[ignore = "slow"]
fn a_frozen_worker_costs_one_deadline() {
    let alone = sft(json!({})).steps();
    for frozen in [2, 3] {
        let script = after(4, |pool| pool.lose(frozen, false));
        let lead = lead(&sft(json!({})), &[2, 3], Duration::from_secs(8), &script);
        lead.assert_equals(&alone, 1e-4);
        let has_missed = |it: &&TrainerEvent| matches!(it, TrainerEvent::Log { message } if message.contains("has not answered"));
        assert_eq!(lead.watch.events.iter().filter(has_missed).count(), 1);
        assert!(
            lead.watch.logged(&format!("`gpu{frozen}` has not answered"))
                && lead.gpus()[5..].contains('2')
        );
    }
}

#[test]
#[ignore = "slow"]
fn damaged_values_never_count_and_their_worker_is_given_back() {
    let alone = sft(json!({})).steps();
    for (link, blamed) in [((1, 2), 2), ((2, 1), 2), ((2, 3), 3), ((3, 2), 3)] {
        let damage = move |on, bytes: &mut Vec<u8>| {
            // A packet of values begins with 1.
            if on == link && bytes[0] == 1 {
                *bytes.last_mut().unwrap() ^= 0x20;
            }
            true
        };
        let script = after(1, |pool| pool.set_fault(damage));
        let mut lead = lead(&sft(json!({})), &[2, 3], PATIENT, &script);
        lead.assert_equals(&alone, 1e-4);
        assert!(lead.watch.logged("damaged"), "{link:?}");
        // Both workers get the weights that the first link damages.
        let given_back = BTreeSet::from_iter(
            [2, 3]
                .into_iter()
                .filter(|id| lead.watch.logged(&format!("`gpu{id}` has failed several"))),
        );
        assert!(
            link == (1, 2) || given_back == BTreeSet::from([blamed]),
            "{link:?}: {given_back:?}"
        );
        for id in given_back {
            assert!(lead.pool.end(id).to_string().contains("several times in a row"));
        }
    }
}

#[test]
fn a_worker_with_other_rows_refuses() {
    let (scenario, other) = (sft(json!({})), sft(json!({"max_samples": 12})));
    let mut pool = Pool { order: other.order, network: Arc::default(), workers: BTreeMap::new() };
    let links = Some(pool.links(LEAD, Duration::ZERO));
    pool.join(2);
    let mut lead = Lead { watch: Watch::default(), links, pool, script: &|_, _| () };
    train(&scenario.order, &mut lead).unwrap();
    assert_eq!(lead.gpus(), "1".repeat(STEPS as usize));
    let (_, worker) = lead.pool.workers.remove(&2).unwrap();
    assert!(worker.join().unwrap().to_string().contains("other rows"));
}
