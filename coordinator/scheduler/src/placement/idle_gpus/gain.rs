//! Predicted gain of `use_idle_gpus` for a training that is not submitted yet, while the fleet is idle.

use std::cmp::Reverse;

use fleetune_estimate::dealing::{Division, Exchange, predict};
use fleetune_estimate::run_plan::{self, step_gpus_max};
use fleetune_estimate::step_time::{conversion_seconds, token_seconds};
use fleetune_shared::{ByteSize, Device, ModelSpec, Recipe};

use super::lead::{AT_GPU_LIMIT, Obstacle, obstacle_beside};
use crate::state::idle_fleet::IdleFleet;
use crate::state::speed::transfer_ms;
use crate::state::{Agent, Job, Room, State};

/// Least gain for which the key is recommended. It costs the exact repetition of a run.
const SPEEDUP_MIN: f64 = 1.3;
/// Factor by which the pipes within a machine are faster than the network.
const PIPES_FACTOR: f64 = 10.0;
/// Pieces into which a step is cut at most. Further ones would not change the result.
const PIECES_MAX: usize = 1024;

const ONE_GPU: &str = "only one GPU can run the job";
const SHORT_STEPS: &str = "a step is too short beside the transfers of the adapter";
const SAME_CORES: &str = "its agent computes on the same CPU";

/// Predicted effect of workers on the steps of a training.
#[derive(Clone, Debug, PartialEq)]
pub struct ExpectedGain {
    /// GPUs that get rows.
    pub gpus: usize,
    /// Time of a step on the fastest GPU, over that on all of them.
    pub speedup: f64,
    /// Why nothing is gained; `None` with several GPUs.
    pub obstacle: Option<String>,
    /// The recipe's value of the key.
    pub asked: Option<bool>,
    /// Whether the rows were taken to have `max_length`, because they were not read.
    pub assumes_length: bool,
    /// The speedup if all agents had `--share`.
    pub speedup_if_shared: f64,
}

impl ExpectedGain {
    /// Returns whether the key is recommended.
    #[must_use]
    pub fn is_worthwhile(&self) -> bool {
        self.speedup >= SPEEDUP_MIN
    }

    /// Returns whether only agents without `--share` keep the key from being recommended.
    #[must_use]
    pub fn needs_share(&self) -> bool {
        !self.is_worthwhile() && self.speedup_if_shared >= SPEEDUP_MIN
    }
}

/// Predicts the gain of a prepared recipe, whether or not it has the key. Its rows have `row_tokens` on average.
/// Returns `None` if it cannot have workers, or fits no GPU.
#[must_use]
pub fn expected_gain(
    fleet: &IdleFleet,
    model: &ModelSpec,
    recipe: &Recipe,
    row_tokens: Option<f64>,
) -> Option<ExpectedGain> {
    let (asked, recipe) = (recipe.keys().use_idle_gpus, recipe.with_workers()?);
    let (state, (spec, request)) =
        (fleet.timed_state(), fleet.request(model, &recipe, ByteSize(0)));
    let job = state.unsubmitted_job(spec.clone(), 0);
    let plan_on = |agent: &Agent| state.fit(&request, &Room::empty(agent)).ok();
    let uses_int8 = |agent: &Agent| {
        plan_on(agent)
            .is_some_and(|it| state.int8_alone(&spec, &request, agent, &it).is_in_effect())
    };
    let mut fitting = Vec::from_iter(fleet.agents().into_iter().filter(|it| plan_on(it).is_some()));
    // Speeds that were never compared are equal, also those of a GPU and a CPU.
    let rank = |it: &Agent| {
        (it.family.device == Device::Cuda, state.speed_model().card_for(&job, it).rank())
    };
    fitting.sort_by_cached_key(|it| Reverse((rank(it), it.offer.gpu.vram_bytes_total)));
    let (lead, others) = fitting.split_first()?;
    // Returns the agents that take part, and the reason why the first of the others does not.
    let choose = |have_share: bool| {
        let (mut trainers, mut left_out) = (vec![*lead], None);
        for agent in others {
            let obstacle = obstacle_beside(&job, &trainers, uses_int8, agent);
            let obstacle = obstacle.filter(|it| !(have_share && *it == Obstacle::Unreachable));
            let shares_cores = agent.family.device == Device::Cpu
                && trainers.iter().any(|it| shares_host(it, agent));
            let is_at_limit = trainers.len() >= fleet.within_limit(fitting.len());
            let why = obstacle.map(|it| it.to_string());
            let why = why.or_else(|| is_at_limit.then(|| AT_GPU_LIMIT.into()));
            match why.or_else(|| shares_cores.then(|| SAME_CORES.into())) {
                Some(why) => {
                    left_out.get_or_insert_with(|| format!("`{}` fits, but {why}", agent.name));
                }
                None => trainers.push(agent),
            }
        }
        (trainers, left_out)
    };
    let (trainers, left_out) = choose(false);
    let is_packed = recipe.data.packing.0.is_some();
    let longest = run_plan::row_tokens(&recipe) as f64;
    let rows = recipe.batching.micro_batch as f64 * recipe.batching.accumulation as f64;
    let tokens = rows * row_tokens.filter(|_| !is_packed).unwrap_or(longest);
    let device = lead.family.device;
    let step = Step {
        seconds: tokens * token_seconds(model, device, uses_int8(lead)),
        pieces: step_gpus_max(model, &recipe, device).min(PIECES_MAX),
        value_bytes: if recipe.quantization.computes_in_bf16() { 2 } else { 4 },
    };
    let Division { gpus, speedup } = step.divided(&state, &job, &trainers)?;
    let obstacle = (gpus == 1).then(|| match trainers.len() {
        1 => left_out.unwrap_or_else(|| ONE_GPU.into()),
        _ => SHORT_STEPS.into(),
    });
    let assumes_length = row_tokens.is_none() && !is_packed;
    let speedup_if_shared = step.divided(&state, &job, &choose(true).0)?.speedup;
    Some(ExpectedGain { gpus, speedup, obstacle, asked, assumes_length, speedup_if_shared })
}

/// A step of equal pieces.
struct Step {
    /// Its assumed time.
    seconds: f64,
    pieces: usize,
    /// Size of a number on a link.
    value_bytes: u64,
}

impl Step {
    /// Divides it among `trainers`, of which the first has the lead.
    fn divided(&self, state: &State, job: &Job, trainers: &[&Agent]) -> Option<Division> {
        let (model, lead) = (state.speed_model(), trainers.first()?);
        let card = model.card_for(job, lead);
        // Similar jobs may have had longer rows, so their time only counts if it is the shorter one.
        let timed = model.cost(job.work_kind()).step_ms(card).map_or(f64::INFINITY, |ms| ms / 1e3);
        let seconds = timed.min(self.seconds * state.slowdown_on(job, lead));
        let of_piece = |agent: &&Agent| {
            seconds / self.pieces as f64 * card.speed / model.card_for(job, agent).speed
        };
        let values = job.estimate(lead.family.device)?.adapter.0 / size_of::<f32>() as u64;
        let is_local = trainers.iter().all(|it| shares_host(it, lead));
        let link = transfer_ms(values * self.value_bytes) as f64 / 1e3;
        let exchange = Exchange {
            link: if is_local { link / PIPES_FACTOR } else { link },
            conversion: conversion_seconds(values),
        };
        let per_piece = Vec::from_iter(trainers.iter().map(of_piece));
        Some(predict(&vec![1; self.pieces], &per_piece, exchange))
    }
}

fn shares_host(a: &Agent, b: &Agent) -> bool {
    a.offer.host_id.is_some() && a.offer.host_id == b.offer.host_id
}
