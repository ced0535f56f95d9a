//! Out-of-memory retries.

use crate::scenario::{Fleet, GIB, is_queued, model, needs, offer, phase, recipe};
use fleetune_scheduler::oom_retry::{LargestGpu, OomAttempt, OomRetry, RetryDecision, next};
use fleetune_scheduler::state::{Effect, Report, State};
use fleetune_scheduler::view;
use fleetune_shared::recipe::CheckpointingLevel;
use fleetune_shared::view::OomRetryKind;
use fleetune_shared::{
    AttemptEnd, ByteSize, Device, FailureKind, Gpu, JobId, JobSpec, MergeSpec, ModelSpec, Peak,
    PeakSource, Work,
};
use proptest::prelude::*;

/// Returns a job whose memory is estimated from its recipe.
pub(crate) fn trains(keys: &str) -> JobSpec {
    let work = Work::Train { recipe: Box::new(recipe(&format!("max_length: 256\n{keys}"))) };
    let estimates = fleetune_estimate::estimate_work(&work, &model());
    JobSpec { work, estimates, ..needs(0.0) }
}

fn reserved(fleet: &Fleet, job: JobId) -> ByteSize {
    fleet.job(job).lease().expect("placed").vram_bytes
}

/// Reports that the current attempt ran out of memory, with a peak of `above` bytes more than its
/// reservation.
pub(crate) fn runs_out(fleet: &mut Fleet, job: JobId, above: u64) -> Vec<Effect> {
    let (agent, attempt) = (fleet.place(job).expect("placed").to_owned(), fleet.job(job).attempt.0);
    let bytes = ByteSize(reserved(fleet, job).0 + above);
    let vram_bytes_peak = Some(Peak { bytes, source: PeakSource::Trainer });
    let report = Report::OutOfMemory { message: "out of memory".into(), vram_bytes_peak };
    let applied = fleet.report(job, attempt, &agent, report);
    assert!(applied.reply.is_ok());
    fleet.settle();
    applied.effects
}

/// Returns the settings of the current attempt: micro-batch, accumulation, gradient checkpointing.
fn tried(fleet: &Fleet, job: JobId) -> (usize, usize, CheckpointingLevel) {
    let Work::Train { recipe } = fleet.job(job).attempt_spec().work else { panic!("a merge") };
    (recipe.batching.micro_batch, recipe.batching.accumulation, recipe.gradient_checkpointing)
}

fn kind(fleet: &Fleet, job: JobId) -> Option<OomRetryKind> {
    fleet.job(job).oom_retry.view().map(|oom_retry| oom_retry.kind)
}

#[test]
fn first_retry_halves_the_micro_batch_from_the_last_checkpoint() {
    let mut fleet = Fleet::with(&[("one", 40.0)]);
    let asked = trains("per_device_train_batch_size: 4\ngradient_checkpointing: none");
    let job = fleet.submit(asked.clone());
    fleet.settle();
    fleet.start(job);
    fleet.checkpoint(job, 7);
    let before = reserved(&fleet, job);
    let effects = runs_out(&mut fleet, job, 1);
    assert!(!effects.iter().any(|e| matches!(e, Effect::BlobsReleased(_))), "{effects:?}");
    assert_eq!(tried(&fleet, job), (2, 2, CheckpointingLevel::None));
    assert_eq!(kind(&fleet, job), Some(OomRetryKind::SmallerMicroBatch));
    assert_eq!(reserved(&fleet, job), before, "a smaller micro-batch with the same reservation");
    assert_eq!(fleet.job(job).checkpoint.as_ref().map(|c| c.step), Some(7));
    assert_eq!(fleet.job(job).spec.to_spec(), asked, "the submitted recipe does not change");
    let records = &fleet.job(job).attempts;
    assert_eq!(records.iter().map(|r| r.end).collect::<Vec<_>>(), [AttemptEnd::OutOfMemory]);
    fleet.start(job);
    fleet.finish(job);
    assert_eq!(phase(fleet.job(job)), "succeeded");
}

#[test]
fn every_oom_retry_in_turn_and_then_a_refusal_with_the_numbers() {
    let keys = "per_device_train_batch_size: 4\ngradient_checkpointing: none";
    let gib = trains(keys).vram_bytes_needed(Device::Cpu).unwrap().0 as f64 / GIB as f64;
    let mut fleet = Fleet::with(&[("small", 1.1 * gib), ("large", 1.2 * gib)]);
    let job = fleet.submit(trains(keys));
    fleet.settle();
    assert_eq!(fleet.place(job), Some("small"));
    let mut seen = Vec::new();
    while !fleet.job(job).is_final() {
        runs_out(&mut fleet, job, 1);
        seen.extend(
            fleet.job(job).lease().map(|_| (kind(&fleet, job).unwrap(), tried(&fleet, job))),
        );
    }
    use CheckpointingLevel::{Block, None as Nothing, Selective};
    use OomRetryKind::{BiggerGpu, MoreCheckpointing, SmallerMicroBatch};
    assert_eq!(
        seen,
        [
            (SmallerMicroBatch, (2, 2, Nothing)),
            (SmallerMicroBatch, (1, 4, Nothing)),
            (MoreCheckpointing, (1, 4, Selective)),
            (MoreCheckpointing, (1, 4, Block)),
            (BiggerGpu, (1, 4, Block)),
        ]
    );
    assert_eq!(fleet.job(job).attempts.last().unwrap().agent.as_str(), "large");
    assert_eq!(phase(fleet.job(job)), "failed");
    let failure = fleet.job(job).failure.clone().unwrap();
    assert_eq!(failure.kind, Some(FailureKind::OutOfMemory));
    for word in
        ["nothing is left to try", "per_device_train_batch_size: 1", "`large`", "too little"]
    {
        assert!(failure.message.contains(word), "{word}: {}", failure.message);
    }
}

#[test]
fn insufficient_retry_stages_are_skipped() {
    let keys = "per_device_train_batch_size: 4\ngradient_checkpointing: none";
    let of = |keys: &str| trains(keys).vram_bytes_needed(Device::Cpu).unwrap().0;
    let half = of(
        "per_device_train_batch_size: 2\ngradient_accumulation_steps: 2\ngradient_checkpointing: none",
    );
    let mut fleet = Fleet::with(&[("one", 60.0)]);
    let job = fleet.submit(trains(keys));
    fleet.settle();
    runs_out(&mut fleet, job, of(keys) - half + 1);
    assert_eq!(tried(&fleet, job), (1, 4, CheckpointingLevel::None));
}

#[test]
fn auto_checkpointing_is_pinned_after_oom() {
    let mut fleet = Fleet::with(&[("one", 60.0)]);
    let job = fleet.submit(trains("per_device_train_batch_size: 2"));
    fleet.settle();
    let before = reserved(&fleet, job);
    runs_out(&mut fleet, job, 1);
    assert_eq!(tried(&fleet, job), (1, 2, CheckpointingLevel::Block));
    assert_eq!(reserved(&fleet, job), before);
    let mut fleet = Fleet::with(&[("one", 60.0)]);
    let job = fleet.submit(trains("per_device_train_batch_size: 1"));
    fleet.settle();
    runs_out(&mut fleet, job, 1);
    assert_eq!(kind(&fleet, job), Some(OomRetryKind::MoreCheckpointing));
    assert_eq!(tried(&fleet, job), (1, 1, CheckpointingLevel::Block));
}

#[test]
fn a_micro_batch_that_cannot_be_divided_is_left_whole() {
    for keys in [
        "task: kto\nper_device_train_batch_size: 4\ngradient_checkpointing: none",
        "use_peft: false\noptimizer_in_backward: true\nmax_grad_norm: 0\nper_device_train_batch_size: 4\n\
         gradient_checkpointing: none",
    ] {
        let mut fleet = Fleet::with(&[("one", 200.0)]);
        let job = fleet.submit(trains(keys));
        fleet.settle();
        runs_out(&mut fleet, job, 1);
        assert_eq!(tried(&fleet, job), (4, 1, CheckpointingLevel::Selective), "{keys}");
    }
}

/// GRPO on 64 answers a step, which are decoded together.
const GRPO: &str = "task: grpo\nrewards: [{expression: '1'}]\nmax_completion_length: 192\n\
                    gradient_checkpointing: block\n";

/// Lets a job run out of memory until only a larger GPU is left. Returns the micro-batch and the answers at
/// a time of each retry.
fn smaller_rollouts(keys: &str) -> Vec<(usize, usize)> {
    let mut fleet = Fleet::new();
    fleet.join_with("one", offer(200.0), &[]);
    let job = fleet.submit(trains(&format!("{GRPO}{keys}")));
    fleet.settle();
    let mut seen = Vec::new();
    loop {
        runs_out(&mut fleet, job, 1);
        if kind(&fleet, job) != Some(OomRetryKind::SmallerMicroBatch) {
            return seen;
        }
        let bytes = serde_json::to_vec(&fleet.state).unwrap();
        assert_eq!(serde_json::from_slice::<State>(&bytes).unwrap(), fleet.state);
        let Work::Train { recipe } = fleet.job(job).attempt_spec().work else { panic!("a merge") };
        let generation = recipe.objective.online().unwrap().generation;
        assert_eq!((generation.batch, generation.step_answers), (64, 64));
        seen.push((recipe.batching.micro_batch, generation.wave));
    }
}

#[test]
fn a_retry_shrinks_the_phase_that_is_the_peak() {
    let single =
        smaller_rollouts("per_device_train_batch_size: 1\ngradient_accumulation_steps: 64");
    assert_eq!(single[..2], [(1, 32), (1, 16)]);
    let keys =
        "per_device_train_batch_size: 4\ngradient_accumulation_steps: 16\nsteps_per_generation: 16";
    let both = smaller_rollouts(keys);
    assert_eq!((both[0], both[both.len() - 1].0), ((4, 32), 1), "{both:?}");
    let step = smaller_rollouts(&format!("{keys}\nmax_num_seqs: 2"));
    assert_eq!(step[0], (2, 2));
}

#[test]
fn a_loss_that_couples_answers_keeps_its_micro_batch() {
    let seen = smaller_rollouts(
        "per_device_train_batch_size: 2\ngradient_accumulation_steps: 32\nloss_type: bnpo",
    );
    assert!(!seen.is_empty() && seen.iter().all(|(rows, _)| *rows == 2), "{seen:?}");
}

#[test]
#[ignore = "slow"]
fn no_retry_of_divided_online_rl_needs_more_than_it_reserves() {
    let config = fleetune_estimate::known_config("qwen3-8b").unwrap();
    let (model, device) = (ModelSpec::from_hf_config(&config).unwrap(), Device::Cuda);
    let vram_bytes_total = ByteSize(16 * GIB);
    let gpu = Gpu { name: "GPU".into(), vram_bytes_total, compute_capability: None, device };
    let agent = "one".parse().unwrap();
    let largest = Some(LargestGpu { agent: &agent, gpu: &gpu });
    let common = "rewards: [{expression: '1'}]\nload_in_4bit: true\ndtype: bfloat16\n\
        max_length: 576\nmax_completion_length: 512\nper_device_train_batch_size";
    for keys in [
        "32\ntask: grpo",
        "32\ntask: online_dpo",
        "2\ntask: grpo\ngradient_accumulation_steps: 32\nloss_type: bnpo",
    ] {
        let work = Work::Train { recipe: Box::new(recipe(&format!("{common}: {keys}"))) };
        let estimates = fleetune_estimate::estimate_work(&work, &model);
        let spec = JobSpec { work, estimates, model: model.clone(), ..needs(0.0) };
        for above in [1, 2 * GIB] {
            let least = spec.vram_bytes_needed(device).unwrap();
            let (mut stage, mut reserved, mut estimated) = (OomRetry::Original, least, least);
            loop {
                let peak = Some(ByteSize(reserved.0 + above));
                let tried = OomAttempt { device, reserved, estimated, peak };
                let RetryDecision::Try(retry) = next(&spec, &stage, tried, largest) else { break };
                let adapted = retry.adapted().unwrap();
                estimated = adapted.estimates[&device].total();
                reserved = adapted.vram_bytes_needed(device).unwrap();
                assert!(estimated <= least && least <= reserved, "{keys}: {retry:?}");
                stage = retry;
            }
            assert!(matches!(stage, OomRetry::BiggerGpu(_)), "{keys}: {stage:?}");
        }
    }
}

#[test]
fn a_merge_only_gets_more_memory() {
    let work = Work::Merge(MergeSpec { adapter_of: None });
    let estimates = fleetune_estimate::estimate_work(&work, &model());
    let mut fleet = Fleet::with(&[("one", 60.0)]);
    let job = fleet.submit(JobSpec { work, estimates, ..needs(0.0) });
    fleet.settle();
    let before = reserved(&fleet, job).0;
    runs_out(&mut fleet, job, 0);
    assert_eq!(kind(&fleet, job), Some(OomRetryKind::BiggerGpu));
    assert_eq!(reserved(&fleet, job).0, before + before / 8);
}

#[test]
fn in_logs_from_before_the_oom_retry_the_job_ends() {
    let mut fleet = Fleet::with(&[("one", 60.0)]);
    let job = fleet.submit(trains("per_device_train_batch_size: 4"));
    fleet.settle();
    let log = r#"{"report":"failed","kind":"out_of_memory","message":"m"}"#;
    fleet.report(job, 1, "one", serde_json::from_str(log).unwrap());
    assert_eq!(phase(fleet.job(job)), "failed");
    assert_eq!(fleet.job(job).attempts[0].end, AttemptEnd::OutOfMemory);
}

#[test]
fn retry_stage_is_shown() {
    let mut fleet = Fleet::with(&[("one", 60.0)]);
    let job = fleet.submit(trains("per_device_train_batch_size: 4\ngradient_checkpointing: none"));
    fleet.settle();
    assert_eq!(fleet.explain(job).oom_retry, None);
    runs_out(&mut fleet, job, 1);
    let shown = view::job(&fleet.state, &fleet.liveness, fleet.job(job));
    assert_eq!(shown.oom_retry, fleet.explain(job).oom_retry);
    assert_eq!(shown.oom_retry.unwrap().change.unwrap().micro_batch, 2);
    assert_eq!(Some(&shown.estimate), fleet.job(job).estimate(Device::Cpu));
    // The retry stage is part of the snapshot.
    let bytes = serde_json::to_vec(&fleet.state).unwrap();
    let read: State = serde_json::from_slice(&bytes).unwrap();
    assert_eq!(read, fleet.state);
    assert!(matches!(read.job(job).unwrap().oom_retry, OomRetry::SmallerMicroBatch(_)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    #[ignore = "slow"]
    fn retries_end_and_never_reserve_less(
        micro_batch in 1..9u64,
        accumulation in 1..4u64,
        level in 0..4usize,
        above in prop::collection::vec(0..4 * GIB, 40),
        cut in 0..8usize,
    ) {
        let level = ["none", "selective", "block", "auto"][level];
        let keys = format!(
            "per_device_train_batch_size: {micro_batch}\ngradient_accumulation_steps: {accumulation}\n\
             gradient_checkpointing: {level}"
        );
        let mut fleet = Fleet::with(&[("one", 60.0), ("two", 90.0)]);
        let job = fleet.submit(trains(&keys));
        fleet.settle();
        let mut before = ByteSize(0);
        for (number, above) in above.into_iter().enumerate() {
            if number == cut {
                let bytes = serde_json::to_vec(&fleet.state).unwrap();
                let read: State = serde_json::from_slice(&bytes).unwrap();
                prop_assert_eq!(&read, &fleet.state);
                fleet.state = read;
            }
            if fleet.job(job).is_final() {
                break;
            }
            prop_assert!(!is_queued(fleet.job(job)), "a retry stage that fits no GPU: {}", fleet.explain(job).summary);
            let now = reserved(&fleet, job);
            prop_assert!(now >= before || before == ByteSize(0), "{now} after {before}");
            before = now;
            let (rows, steps, _) = tried(&fleet, job);
            prop_assert_eq!((rows * steps) as u64, micro_batch * accumulation);
            let ordered = fleet.job(job).attempt_spec();
            let Work::Train { recipe } = &ordered.work else { panic!() };
            if fleet.job(job).oom_retry != OomRetry::Original {
                let estimate = fleetune_estimate::estimate_training(&ordered.model, recipe, Device::Cpu);
                prop_assert_eq!(ordered.estimates[&Device::Cpu], estimate);
            }
            runs_out(&mut fleet, job, above);
        }
        prop_assert_eq!(phase(fleet.job(job)), "failed");
    }
}
