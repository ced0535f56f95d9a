//! Views of a small fleet with jobs and agents in every state.

use std::collections::BTreeMap;

use fleetune_shared::job_kind::JobKind;
use fleetune_shared::recipe::{CheckpointingLevel, SweepGoal, SweepStrategy};
use fleetune_shared::sweep_view::{SweepSummary, TrialCounts};
use fleetune_shared::view::{
    AgentHistory, AgentView, CalibrationView, Explanation, FailureView, GpuVerdict, HistoryView,
    JobPhase, JobSummary, JobView, OomRetryKind, OomRetryView, Verdict,
};
use fleetune_shared::{
    Accuracy, Artifact, ArtifactFile, ArtifactKind, Attempt, AttemptEnd, AttemptRecord,
    Availability, BatchChange, BlobHash, ByteSize, Device, Estimate, FailureKind, FileName, Gpu,
    GpuFamily, JobId, Lineage, ModelSpec, Offer, OwnerActivity, PeakSource, Ratio, RungResult,
    StepMetrics, SweepPhase, SweepView, Telemetry, Throttle, TrainSummary, TrialView,
};

use crate::output::{Show, Style, SweepList, SweepTable};

/// Time of the snapshots, 2026-03-01T10:30:00Z.
pub(crate) const NOW: u64 = 1_772_361_000_000;

pub(crate) fn gpu(gib: u64) -> Gpu {
    Gpu {
        name: format!("GPU {gib}"),
        vram_bytes_total: ByteSize(gib << 30),
        compute_capability: Some((8, 6)),
        device: Device::Cuda,
    }
}

pub(crate) fn estimate() -> Estimate {
    Estimate {
        weights: ByteSize(5 << 30),
        adapter: ByteSize(40 << 20),
        gradients: ByteSize(40 << 20),
        optimizer: ByteSize(80 << 20),
        activations: ByteSize(3 << 30),
        logits: ByteSize(200 << 20),
        workspace: ByteSize(512 << 20),
        runtime: ByteSize(640 << 20),
    }
}

pub(crate) fn lineage() -> Lineage {
    Lineage {
        job: JobId(3),
        recipe: BlobHash([0xab; 32]),
        base: vec![BlobHash([1; 32]), BlobHash([2; 32])],
        data: vec![BlobHash([3; 32])],
        parents: Vec::new(),
        removed_parents: Vec::new(),
    }
}

pub(crate) fn metrics(step: u64, loss: f64) -> StepMetrics {
    StepMetrics {
        step,
        loss,
        grad_norm: 0.8,
        learning_rate: 2e-4,
        supervised_tokens: 400,
        tokens_per_second: 1234.5,
        epoch: 0.5,
        extra: Default::default(),
    }
}

fn job(id: u64, phase: JobPhase) -> JobView {
    let config = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":160,
        "num_hidden_layers":2,"num_attention_heads":4,"vocab_size":512,
        "max_position_embeddings":512,"rms_norm_eps":1e-5}"#;
    let model = ModelSpec::from_hf_config(config).unwrap();
    JobView {
        name: format!("tone-{id}"),
        user: "ann".into(),
        sweep: Some("tone".into()),
        sweep_keys: BTreeMap::from([("r".into(), (4 << id).to_string())]),
        attempt: Attempt(1),
        agent: Some("bench-3".parse().unwrap()),
        estimate: estimate(),
        submitted_ms: NOW - 600_000,
        started_ms: Some(NOW - 500_000),
        steps_total: Some(120),
        recipe_json: r#"{"name":"tone","r":8}"#.into(),
        ..JobView::new(JobId(id), JobKind::Train, phase, model)
    }
}

fn record(attempt: u32, end: AttemptEnd, peak_gib: u64) -> AttemptRecord {
    AttemptRecord {
        attempt: Attempt(attempt),
        agent: "bench-3".parse().unwrap(),
        family: GpuFamily::of(&gpu(10)),
        started_ms: NOW - 500_000,
        ended_ms: NOW - 100_000,
        end,
        vram_bytes_estimated: estimate().total(),
        correction: Ratio(10_200),
        vram_bytes_reserved: Ratio(10_200).times(estimate().total()),
        vram_bytes_batch_estimate: Some(estimate().total()),
        vram_bytes_peak: Some(ByteSize(peak_gib << 30)),
        peak_source: PeakSource::Driver,
    }
}

fn oom_retry() -> OomRetryView {
    let checkpointing = CheckpointingLevel::Block;
    OomRetryView {
        kind: OomRetryKind::SmallerMicroBatch,
        change: Some(BatchChange {
            activation_offloading: false,
            micro_batch: 4,
            accumulation: 2,
            checkpointing,
            max_num_seqs: None,
        }),
        vram_bytes_min: estimate().total(),
    }
}

fn accuracy(out_of_memory: u64) -> Accuracy {
    Accuracy {
        attempts: 40,
        out_of_memory,
        compared: 38,
        error_median: Some(Ratio(180)),
        error_p90: Some(Ratio(620)),
        wasted_mib_s: 5 * 1024 * 3600,
    }
}

/// Returns the history of two kinds of jobs. One of them uses more memory than estimated.
pub(crate) fn history() -> HistoryView {
    let correction = |method: &str, ratio_median, ratio_max, correction| CalibrationView {
        family: GpuFamily::of(&gpu(10)),
        method: method.into(),
        dtype: "bfloat16".into(),
        attention: "full".into(),
        tokens_max: 1024,
        peak_source: PeakSource::Trainer,
        samples: 24,
        ratio_median: Ratio(ratio_median),
        ratio_max: Ratio(ratio_max),
        correction: Ratio(correction),
    };
    HistoryView {
        fleet: accuracy(1),
        agents: vec![AgentHistory { agent: "bench-3".parse().unwrap(), accuracy: accuracy(1) }],
        corrections: vec![
            correction("full", 10_400, 10_900, 11_100),
            correction("lora", 9_400, 9_600, 9_800),
        ],
    }
}

/// Returns a queued, a running, a succeeded and a failed job.
pub(crate) fn jobs() -> Vec<JobView> {
    let queued = JobView {
        agent: None,
        attempt: Attempt(0),
        started_ms: None,
        steps_total: None,
        waiting: Some("needs 9.48 GiB; bench-3 has 1.10 GiB available".into()),
        expected_start_ms: Some(NOW + 12_000_000),
        ..job(1, JobPhase::Queued)
    };
    let running = JobView {
        latest: Some(metrics(40, 1.5)),
        checkpoint_step: Some(20),
        ..job(2, JobPhase::Running)
    };
    let file = |name: &str, bytes| ArtifactFile {
        name: FileName::try_from(name.to_owned()).unwrap(),
        blob: BlobHash([9; 32]),
        bytes: ByteSize(bytes),
    };
    let succeeded = JobView {
        ended_ms: Some(NOW - 100_000),
        latest: Some(metrics(120, 0.5)),
        summary: Some(TrainSummary {
            device: "NVIDIA GeForce RTX 3080".into(),
            steps: 120,
            loss_first: 4.0,
            loss_last: 0.5,
            trainable_parameters: 1_843_200,
            tokens: 98_304,
            supervised_tokens: 48_000,
            rows: 200,
            file_rows: Vec::new(),
            fleetune_version: String::new(),
            rows_dropped: 1,
            rows_truncated: 2,
            seconds: 380.0,
            tokens_per_second: 258.7,
            seconds_to_first_step: 1.25,
            seconds_waited_for_data: 0.0,
            estimate: Some(estimate()),
            memory_bytes_peak: ByteSize(8 << 30),
            peak_source: PeakSource::Driver,
            measured_batch: None,
            eval_loss_last: None,
            eval_metric: None,
            rewards: None,
            results: BTreeMap::new(),
            best: None,
            merge_logit_difference: None,
        }),
        artifact: Some(Artifact {
            kind: ArtifactKind::Adapter,
            step: 120,
            files: vec![
                file("adapter_config.json", 700),
                file("adapter_model.safetensors", 5 << 20),
            ],
        }),
        lineage: Some(lineage()),
        attempt: Attempt(2),
        oom_retry: Some(oom_retry()),
        attempts: vec![record(1, AttemptEnd::OutOfMemory, 10), record(2, AttemptEnd::Finished, 8)],
        ..job(3, JobPhase::Succeeded)
    };
    let failed = JobView {
        ended_ms: Some(NOW - 490_000),
        failure: Some(FailureView {
            kind: Some(FailureKind::Input),
            message: "rows.jsonl: line 3: column 7: expected a value".into(),
            attempt: Attempt(1),
        }),
        ..job(4, JobPhase::Failed)
    };
    [queued, running, succeeded, failed].map(JobView::with_derived_status).into()
}

/// Returns the summaries of the same jobs.
pub(crate) fn summaries() -> Vec<JobSummary> {
    jobs().iter().map(JobSummary::from).collect()
}

pub(crate) fn agents() -> Vec<AgentView> {
    let agent = |name: &str, gib: u64, reserved: u64, jobs: Vec<JobId>| AgentView {
        version: "0.1.0".into(),
        connected: true,
        vram_bytes_reserved: ByteSize(reserved << 30),
        vram_bytes_available: ByteSize((gib - reserved - 1) << 30),
        jobs,
        accuracy: if reserved > 0 { accuracy(0) } else { Accuracy::default() },
        ..AgentView::new(
            name.parse().unwrap(),
            Offer { vram_bytes_foreign: ByteSize(1 << 30), ..Offer::of(gpu(gib)) },
        )
    };
    let away = AgentView { connected: false, ..agent("attic", 12, 0, Vec::new()) };
    vec![agent("bench-3", 10, 8, vec![JobId(2)]), agent("bench-4", 24, 0, Vec::new()), away]
}

/// Returns an agent for each reason to be unavailable.
pub(crate) fn closed_agents() -> Vec<AgentView> {
    let programs = |available_at_ms| {
        let (name, vram_bytes) = (Some("blender".into()), ByteSize(6_549_825_126));
        let activity = OwnerActivity::Programs { name, count: 1, vram_bytes };
        Availability::Owner { activity, available_at_ms }
    };
    let reasons = [
        programs(None),
        programs(Some(NOW + 420_000)),
        Availability::Owner { activity: OwnerActivity::Input, available_at_ms: None },
        Availability::OffHours {
            hours: "Mon-Fri 19:00-08:00, Sat-Sun".into(),
            available_at_ms: Some(NOW + 12_000_000),
        },
        Availability::TooHot { celsius: 87, celsius_max: 85 },
        Availability::DriverError { xid: 79 },
        Availability::GpuLost { error: "device fell off the bus".into() },
        Availability::Paused,
        Availability::Backoff {
            faults: 3,
            error: "uploading adapter_model.safetensors: No space left on device".into(),
            available_at_ms: NOW + 240_000,
        },
    ];
    let agent = |(number, availability): (u32, _)| {
        let mut agent = agents().remove(1);
        agent.name = format!("desk-{number}").parse().unwrap();
        agent.offer.availability = availability;
        agent.telemetry = Some(Telemetry {
            utilization_percent: Some(97),
            celsius: Some(80 + number),
            milliwatts: Some(219_500),
            throttled: if number == 5 { vec![Throttle::Heat] } else { Vec::new() },
        });
        agent
    };
    (1..).zip(reasons).map(agent).collect()
}

pub(crate) fn explanation() -> Explanation {
    let verdict = |agent: &str, gib: u64, open: u64, verdict| GpuVerdict {
        agent: agent.parse().unwrap(),
        gpu: gpu(gib),
        vram_bytes_needed: estimate().total(),
        vram_bytes_reserved: ByteSize((gib - open) << 30),
        vram_bytes_foreign: ByteSize(0),
        vram_bytes_margin: gpu(gib).margin(),
        vram_bytes_available: ByteSize(open << 30),
        jobs: 1,
        jobs_max: 4,
        verdict,
        reason: None,
    };
    Explanation {
        summary: "needs 9.48 GiB; bench-4 will have it once job 2 ends".into(),
        estimate: estimate(),
        ahead: vec![JobId(5)],
        gpus: vec![
            verdict("bench-3", 8, 7, Verdict::TooSmall),
            verdict("bench-4", 24, 4, Verdict::Busy),
        ],
        hint: Some("set per_device_train_batch_size: 2 to fit bench-3".into()),
        expected_start_ms: Some(NOW + 3_600_000),
        start_note: Some("it is not known yet when 1 job will end: sooner if it ends first".into()),
        oom_retry: Some(oom_retry()),
        limits: Vec::new(),
    }
}

#[test]
fn a_key_without_an_effect_has_no_best_value() {
    let mut table = sweep();
    table.sweep.idle_keys.push("r".into());
    table.sweep = table.sweep.with_best();
    let text = table.table(Style::PLAIN);
    assert!(
        text.contains("best: job 3;") && text.contains("warning: `r` does not change"),
        "{text}"
    );
}

#[test]
fn a_list_of_sweeps_counts_trials_if_the_view_does() {
    let cells = |sweep: SweepView| {
        let text = SweepList(&[SweepSummary::from(sweep)]).table(Style::PLAIN);
        Vec::from_iter(text.lines().nth(1).unwrap().split_whitespace().skip(4)).join(" ")
    };
    assert_eq!(cells(sweep().sweep), "5/24 2 1 21 0 1 – 1.5000 1.50 r=32");
    let older = cells(unranked_sweep());
    assert!(older.starts_with("5/24 – – – – – "), "{older}");
}

#[test]
fn a_sweep_names_the_rungs_that_prune_by_loss() {
    let mut table = sweep();
    table.sweep.rungs = vec![1.0 / 9.0, 1.0 / 3.0, 1.0];
    table.sweep.rungs_by_loss = vec![0, 1];
    let text = table.table(Style::PLAIN);
    assert!(text.contains("pruned by validation loss at 11 % and 33 % of the run"), "{text}");
}

/// Returns a sweep with a trial in every state, without counts and without a best value.
pub(crate) fn unranked_sweep() -> SweepView {
    let result =
        |rung: u32, value| RungResult { rung, step: 13 * 3u64.pow(rung), value, eval_loss: None };
    let trial = |job: u64, r: u64, results: &[RungResult], excluded: Option<&str>| TrialView {
        job: (job > 0).then_some(JobId(job)),
        values: BTreeMap::from([("r".into(), r.to_string())]),
        results: results.to_vec(),
        excluded: excluded.map(str::to_owned),
    };
    SweepView {
        user: "ann".into(),
        submitted_ms: NOW - 600_000,
        ended_ms: None,
        strategy: SweepStrategy::Asha,
        metric: "eval_loss".into(),
        goal: SweepGoal::Minimize,
        trials_max: 24,
        rungs: vec![1.0 / 9.0, 1.0 / 3.0, 1.0],
        gpu_ms: 5_400_000,
        trials: vec![
            trial(1, 8, &[result(0, Some(2.25))], None),
            trial(2, 16, &[], None),
            trial(3, 32, &[result(0, Some(2.5)), result(1, Some(2.0)), result(2, Some(1.5))], None),
            trial(4, 64, &[result(0, None)], None),
            trial(0, 999, &[], Some("recipe: `r` is 999, expected at most 64")),
        ],
        importance: vec![("r".into(), 1.0)],
        ..SweepView::new("tone".into(), SweepPhase::Running)
    }
}

/// Returns the sweep of `unranked_sweep` with its counts, its best value and its jobs.
pub(crate) fn sweep() -> SweepTable {
    let view = unranked_sweep();
    let sweep = SweepView {
        trial_counts: Some(TrialCounts { done: 2, running: 1, waiting: 21, pruned: 0, lost: 1 }),
        best_value: Some(1.5),
        best_values: view.trials[2].values.clone(),
        ..view
    };
    SweepTable::new(sweep, summaries())
}
