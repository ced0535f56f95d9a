//! Tests that all values are converted without loss, and that invalid fields are refused by name.

use std::collections::BTreeMap;

use fleetune_shared::job::{EvalSpec, EvalTower};
use fleetune_shared::job_kind::JobKind;
use fleetune_shared::provenance::ProvenanceFilter;
use fleetune_shared::recipe::CheckpointingLevel;
use fleetune_shared::recipe::defaults::Edition;
use fleetune_shared::result_filter::{ResultFilter, ResultKind};
use fleetune_shared::view::{
    AgentHistory, AgentView, CalibrationView, Explanation, FailureView, GpuVerdict, HistoryView,
    JobFilter, JobPage, JobPhase, JobSummary, JobView, OomRetryKind, OomRetryView, Verdict,
};
use fleetune_shared::{
    Accuracy, Artifact, ArtifactFile, ArtifactKind, Attempt, AttemptEnd, AttemptRecord,
    Availability, BatchChange, BestEvaluation, BlobHash, ByteSize, Device, Estimate, FailureKind,
    FileName, Gpu, GpuFamily, Input, InputRole, JobId, JobLimit, JobSpec, Lineage, MeasuredBatch,
    MergeSpec, ModelSpec, Offer, OwnerActivity, PeakSource, Ratio, Recipe, StepMetrics, Telemetry,
    Throttle, TrainSummary, Work,
};
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::ConvertError;
use super::json::{from_json, to_json};
use crate::routes::checks;
use crate::routes::codec::{read_reply, write_reply};
use crate::v1;

/// Encodes and decodes a value as for a transfer.
fn travelled<W, T>(value: T) -> T
where
    W: Message + Default + From<T>,
    T: TryFrom<W, Error = ConvertError>,
{
    let bytes = W::from(value).encode_to_vec();
    T::try_from(W::decode(&bytes[..]).unwrap()).unwrap()
}

/// Does the same as for the reply to a client.
fn replied<T: Serialize + DeserializeOwned>(value: &T) -> T {
    read_reply(&write_reply(value).unwrap()).unwrap()
}

fn hash(seed: u8) -> BlobHash {
    BlobHash([seed; 32])
}

fn file(name: &str, seed: u8) -> ArtifactFile {
    let name = FileName::try_from(name.to_owned()).unwrap();
    ArtifactFile { name, blob: hash(seed), bytes: ByteSize(u64::from(seed)) }
}

fn gpu() -> Gpu {
    Gpu {
        name: "RTX 3080".into(),
        vram_bytes_total: ByteSize(10 << 30),
        compute_capability: Some((8, 6)),
        device: Device::Cuda,
    }
}

fn estimate() -> Estimate {
    let [weights, adapter, gradients, optimizer, activations, logits, workspace, runtime] =
        [1, 2, 3, 4, 5, 6, 7, 8].map(ByteSize);
    Estimate { weights, adapter, gradients, optimizer, activations, logits, workspace, runtime }
}

fn metrics() -> StepMetrics {
    StepMetrics {
        step: 3,
        loss: 1.25,
        grad_norm: 0.5,
        learning_rate: 2e-4,
        supervised_tokens: 99,
        tokens_per_second: 1234.5,
        epoch: 0.75,
        extra: BTreeMap::from([("eval_loss".into(), 1.5)]),
    }
}

fn spec() -> JobSpec {
    let recipe = "model_name_or_path: base\ndataset_name: [a.jsonl, b.jsonl]\nr: 16";
    JobSpec {
        name: "trial".into(),
        priority: -3,
        user: "ann".into(),
        sweep: Some("ranks".into()),
        sweep_keys: BTreeMap::from([("r".into(), "16".into())]),
        work: Work::Train { recipe: Box::new(Recipe::read(recipe).unwrap()) },
        inputs: vec![
            Input { role: InputRole::Model, file: file("config.json", 1) },
            Input { role: InputRole::Data, file: file("a.jsonl", 2) },
            Input { role: InputRole::Adapter, file: file("adapter_config.json", 3) },
            Input { role: InputRole::Reward, file: file("0a/adapter_config.json", 4) },
        ],
        model: ModelSpec::from_hf_config(
            r#"{"model_type":"llama","hidden_size":64,"intermediate_size":160,
            "num_hidden_layers":2,"num_attention_heads":4,"vocab_size":512,
            "max_position_embeddings":512,"rms_norm_eps":1e-5}"#,
        )
        .unwrap(),
        estimates: BTreeMap::from([(Device::Cpu, estimate()), (Device::Cuda, estimate())]),
    }
}

fn job() -> JobView {
    JobView {
        name: "trial".into(),
        user: "ann".into(),
        priority: 2,
        sweep: Some("ranks".into()),
        sweep_keys: BTreeMap::from([("r".into(), "16".into())]),
        attempt: Attempt(2),
        agent: Some("bench-3".parse().unwrap()),
        estimate: estimate(),
        submitted_ms: 1,
        started_ms: Some(2),
        ended_ms: Some(3),
        steps_total: Some(20),
        latest: Some(metrics()),
        rewards: Some(fleetune_shared::RewardProgress {
            reward: 0.5,
            reward_first: 0.25,
            eval_reward: Some(0.75),
            eval_reward_best: Some(1.0),
            kl: Some(0.125),
            completion_length: Some(9.5),
        }),
        checkpoint_step: Some(2),
        checkpoint: Some(Artifact {
            kind: ArtifactKind::Checkpoint,
            step: 2,
            files: vec![file("state.json", 4)],
        }),
        stop: Some(fleetune_shared::Stop {
            weights: fleetune_shared::Weights::Best,
            reason: "stopped by ann".into(),
        }),
        resumed_from: Some(JobId(3)),
        annotation: fleetune_shared::Annotation::new(["v2".into()], "note".into()),
        gpu_ms: 9,
        device: Some(Device::Cpu),
        evaluations: vec![JobId(8)],
        summary: Some(TrainSummary {
            device: "NVIDIA GeForce RTX 3080".into(),
            steps: 20,
            estimate: Some(estimate()),
            eval_loss_last: Some(1.5),
            best: Some(BestEvaluation { step: 9, metric: "eval_loss".into(), value: 1.25 }),
            merge_logit_difference: Some(1e-6),
            file_rows: vec![3, 0],
            fleetune_version: "1.2.3".into(),
            measured_batch: Some(MeasuredBatch { rows: 4, tokens: 400, estimate: estimate() }),
            ..TrainSummary::default()
        }),
        artifact: Some(Artifact {
            kind: ArtifactKind::Adapter,
            step: 20,
            files: vec![file("adapter_config.json", 3)],
        }),
        lineage: Some(Lineage {
            job: JobId(7),
            recipe: hash(4),
            base: vec![hash(5), hash(6)],
            data: vec![hash(7)],
            parents: vec![JobId(1)],
            removed_parents: vec![Lineage {
                job: JobId(1),
                recipe: hash(8),
                base: vec![hash(5)],
                data: Vec::new(),
                parents: Vec::new(),
                removed_parents: Vec::new(),
            }],
        }),
        files_removed_ms: Some(9),
        failure: Some(FailureView {
            kind: Some(FailureKind::Diverged),
            message: "loss is NaN".into(),
            attempt: Attempt(1),
        }),
        attempts: vec![AttemptRecord {
            attempt: Attempt(1),
            agent: "bench-3".parse().unwrap(),
            family: GpuFamily::of(&gpu()),
            started_ms: 4,
            ended_ms: 5,
            end: AttemptEnd::OutOfMemory,
            vram_bytes_estimated: ByteSize(6),
            correction: Ratio(10_100),
            vram_bytes_reserved: ByteSize(7),
            vram_bytes_batch_estimate: Some(ByteSize(8)),
            vram_bytes_peak: None,
            peak_source: PeakSource::Driver,
        }],
        oom_retry: Some(oom_retry()),
        waiting: Some("behind job 3".into()),
        expected_start_ms: Some(9),
        recipe_json: "{}".into(),
        inputs: spec().inputs,
        ..JobView::new(JobId(7), JobKind::Train, JobPhase::Running, spec().model)
    }
}

fn agent() -> AgentView {
    let offer = Offer {
        vram_bytes_foreign: ByteSize(5),
        max_jobs_per_gpu: Some(2),
        labels: ["night".to_owned()].into(),
        blobs_cached: [hash(8)].into(),
        share: Some("desk-3:7071".into()),
        availability: Availability::Paused,
        trains_online: true,
        host_id: Some(7),
        worker_links: Some(fleetune_shared::WorkerLinks {
            process: 3,
            server: Some(fleetune_shared::LinkServer {
                address: "lab:7071".into(),
                agent: "lab".parse().unwrap(),
            }),
        }),
        allowed_rewards: fleetune_shared::RewardPermissions {
            commands: ["python3 'my score.py' *".parse().unwrap()].into(),
            hosts: ["[::1]:9000".parse().unwrap()].into(),
            python: true,
        },
        ..Offer::of(gpu())
    };
    AgentView {
        version: "0.1.0".into(),
        connected: true,
        draining: false,
        telemetry: Some(Telemetry {
            utilization_percent: Some(97),
            celsius: Some(61),
            milliwatts: None,
            throttled: vec![Throttle::Power, Throttle::PowerBrake],
        }),
        vram_bytes_reserved: ByteSize(6),
        vram_bytes_available: ByteSize(7),
        jobs: vec![JobId(7)],
        accuracy: accuracy(),
        ..AgentView::new("bench-3".parse().unwrap(), offer)
    }
}

#[test]
fn an_unknown_throttle_reason_is_left_out() {
    let throttled = vec![99, v1::Throttle::Heat.into()];
    let telemetry = Telemetry::try_from(v1::Telemetry { throttled, ..v1::Telemetry::default() });
    assert_eq!(telemetry.unwrap().throttled, [Throttle::Heat]);
}

fn oom_retry() -> OomRetryView {
    let checkpointing = CheckpointingLevel::Block;
    OomRetryView {
        kind: OomRetryKind::MoreCheckpointing,
        change: Some(BatchChange {
            activation_offloading: true,
            micro_batch: 2,
            accumulation: 8,
            checkpointing,
            max_num_seqs: Some(4),
        }),
        vram_bytes_min: ByteSize(9),
    }
}

fn accuracy() -> Accuracy {
    Accuracy {
        attempts: 1,
        out_of_memory: 2,
        compared: 3,
        error_median: Some(Ratio(4)),
        error_p90: Some(Ratio(5)),
        wasted_mib_s: 6,
    }
}

#[test]
fn a_spec_reaches_its_agent() {
    let received = |spec: &JobSpec| checks::job(from_json(&to_json(spec)).unwrap()).unwrap();
    let merge = JobSpec { work: Work::Merge(MergeSpec { adapter_of: Some(JobId(4)) }), ..spec() };
    assert_eq!(received(&merge), merge);
    assert_eq!(received(&spec()), spec());
}

#[test]
fn an_evaluation_keeps_all_its_fields_and_needs_a_known_edition() {
    let tower = EvalTower { cpu_bytes: 4, gpu_bytes: 5, quantization: None };
    let eval = EvalSpec {
        no_base: true,
        may_stream: true,
        tower: Some(tower),
        defaults_edition: Edition::FIRST,
        ..EvalSpec::default()
    };
    let received = |eval| {
        let sent = to_json(&JobSpec { work: Work::Eval(eval), ..spec() });
        checks::job(from_json(&sent).unwrap()).ok().map(|spec| spec.work)
    };
    assert_eq!(received(eval), Some(Work::Eval(eval)));
    for defaults_edition in [Edition::unstated(), Edition(Edition::NEWEST.0 + 1)] {
        assert_eq!(received(EvalSpec { defaults_edition, ..eval }), None);
    }
    let huge = Some(EvalTower { gpu_bytes: u64::MAX, ..tower });
    assert_eq!(received(EvalSpec { tower: huge, ..eval }), None);
}

#[test]
fn the_reports_of_an_agent_survive_the_wire() {
    let JobView { summary, artifact, rewards, .. } = job();
    let (summary, artifact) = (TrainSummary { rewards, ..summary.unwrap() }, artifact.unwrap());
    assert_eq!(travelled::<v1::TrainSummary, _>(summary.clone()), summary);
    assert_eq!(travelled::<v1::Artifact, _>(artifact.clone()), artifact);
    assert_eq!(travelled::<v1::StepMetrics, _>(metrics()), metrics());
    let telemetry = agent().telemetry.unwrap();
    assert_eq!(travelled::<v1::Telemetry, _>(telemetry.clone()), telemetry);
}

#[test]
fn views_survive_the_wire() {
    assert_eq!(travelled::<v1::Offer, _>(agent().offer), agent().offer);
    assert_eq!(replied(&agent()), agent());
    assert_eq!(replied(&job()), job());
    let page = JobPage { jobs: vec![JobSummary::from(&job())], total: 9, next: Some(JobId(7)) };
    assert_eq!(replied(&page), page);
    let filter = JobFilter {
        phases: JobPhase::ALL.to_vec(),
        sweep: Some("ranks".into()),
        after: Some(JobId(7)),
        limit: Some(3),
        own: true,
        user: Some("ann".into()),
        name: Some("trial".into()),
        results: true,
        wanted: ResultFilter { kinds: vec![ResultKind::Rows], since_ms: Some(1), before_ms: None },
        shared: true,
        tags: vec!["v2".into()],
        made_from: ProvenanceFilter { data: Some("ab".into()), base: Some("a/m".into()) },
    };
    assert_eq!(replied(&filter), filter);
    let history = HistoryView {
        fleet: accuracy(),
        agents: vec![AgentHistory { agent: "bench-3".parse().unwrap(), accuracy: accuracy() }],
        corrections: vec![CalibrationView {
            family: GpuFamily::of(&gpu()),
            method: "lora".into(),
            dtype: "bfloat16".into(),
            attention: "full".into(),
            tokens_max: 512,
            peak_source: PeakSource::Driver,
            samples: 9,
            ratio_median: Ratio(1),
            ratio_max: Ratio(2),
            correction: Ratio(3),
        }],
    };
    assert_eq!(replied(&history), history);
    let lost = FailureView { kind: None, message: "lost".into(), attempt: Attempt(1) };
    assert_eq!(replied(&lost), lost);
    let explanation = Explanation {
        summary: "waits".into(),
        limits: vec![
            JobLimit::Priority { requested: 9, max: 5 },
            JobLimit::Gpus { in_use: 1, max: 2 },
            JobLimit::Time { used_ms: 3, expected_ms: Some(4), max_ms: 5 },
        ],
        estimate: estimate(),
        ahead: vec![JobId(3)],
        gpus: vec![GpuVerdict {
            agent: "bench-3".parse().unwrap(),
            gpu: gpu(),
            vram_bytes_needed: ByteSize(1),
            vram_bytes_reserved: ByteSize(2),
            vram_bytes_foreign: ByteSize(3),
            vram_bytes_margin: ByteSize(4),
            vram_bytes_available: ByteSize(5),
            jobs: 6,
            jobs_max: 7,
            verdict: Verdict::Busy,
            reason: Some("lacks the label night".into()),
        }],
        hint: Some("lower max_length".into()),
        expected_start_ms: Some(8),
        start_note: Some("sooner if job 3 ends".into()),
        oom_retry: Some(oom_retry()),
    };
    assert_eq!(replied(&explanation), explanation);
}

#[test]
fn every_reason_to_be_closed_survives_the_wire() {
    let programs =
        OwnerActivity::Programs { name: Some("blender".into()), count: 2, vram_bytes: ByteSize(7) };
    let nameless = OwnerActivity::Programs { name: None, count: 1, vram_bytes: ByteSize(7) };
    let owner = |activity, available_at_ms| Availability::Owner { activity, available_at_ms };
    let all = [
        Availability::Available,
        owner(programs, None),
        owner(nameless, Some(3)),
        owner(OwnerActivity::Load { percent: 40 }, None),
        owner(OwnerActivity::Input, Some(4)),
        Availability::OffHours { hours: "Sat-Sun".into(), available_at_ms: Some(5) },
        Availability::TooHot { celsius: 87, celsius_max: 85 },
        Availability::DriverError { xid: 79 },
        Availability::GpuLost { error: "lost".into() },
        Availability::Paused,
        Availability::Backoff { faults: 3, error: "disk full".into(), available_at_ms: 6 },
    ];
    for availability in all {
        assert_eq!(travelled::<v1::Availability, _>(availability.clone()), availability);
    }
    let silent = v1::Offer { availability: None, ..Offer::of(gpu()).into() };
    assert_eq!(Offer::try_from(silent).unwrap().availability, Availability::Available);
    let painted = v1::OffHours { hours: "\u{1b}[2J".into(), available_at_ms: None };
    let unavailable =
        v1::Availability { reason: Some(v1::availability::Reason::OffHours(painted)) };
    let error = Availability::try_from(unavailable).unwrap_err().to_string();
    assert_eq!(error, "field `hours` holds control characters");
}

#[test]
fn a_diverged_loss_reaches_the_client() {
    let latest = Some(StepMetrics { loss: f64::NAN, grad_norm: f64::INFINITY, ..metrics() });
    let job = replied(&JobView { latest, summary: None, ..job() });
    assert!(replied(&JobSummary::from(&job)).loss.unwrap().is_nan());
    assert!(job.latest.unwrap().grad_norm.is_infinite());
}

fn refusal(change: impl FnOnce(&mut JobSpec)) -> ConvertError {
    let mut spec = spec();
    change(&mut spec);
    checks::job(spec).unwrap_err()
}

#[test]
fn nonsense_is_refused_by_field() {
    let refused = |change: fn(&mut v1::Artifact)| {
        let mut wire = v1::Artifact::from(job().artifact.unwrap());
        change(&mut wire);
        Artifact::try_from(wire).unwrap_err().to_string()
    };
    assert_eq!(refused(|it| it.kind = 0), "field `kind` is unspecified");
    assert_eq!(refused(|it| it.kind = 99), "field `kind` is 99, which is not a known value");
    assert_eq!(
        refused(|it| it.files[0].blob = vec![1; 31]),
        "field `files[0].blob` has 31 bytes, expected 32"
    );
    let way_out = refused(|it| it.files[0].name = "../x".into());
    assert!(way_out.starts_with("field `files[0].name` is refused: `../x`"), "{way_out}");
    let batch = v1::MeasuredBatch { rows: 1, tokens: 1, estimate: None };
    let error = MeasuredBatch::try_from(batch).unwrap_err();
    assert_eq!(error.to_string(), "field `estimate` is missing");
}

#[test]
fn sizes_whose_sum_could_overflow_are_refused() {
    let huge = Estimate { logits: ByteSize(u64::MAX), ..estimate() };
    assert_eq!(Estimate::try_from(v1::Estimate::from(huge)).unwrap_err().field, "logits");
    assert_eq!(refusal(|s| _ = s.estimates.insert(Device::Cpu, huge)).field, "estimates.logits");
    assert_eq!(refusal(|s| s.inputs[1].file.bytes = huge.logits).field, "inputs[1].bytes");
}

#[test]
fn a_received_recipe_is_validated_again() {
    let refused = |key: &str, value: serde_json::Value| {
        let mut json = serde_json::json!(spec());
        json["work"]["recipe"][key] = value;
        checks::job(serde_json::from_value(json).unwrap()).unwrap_err()
    };
    let rate = refused("learning_rate", 11.0_f64.into());
    assert!(rate.to_string().starts_with("field `recipe` is refused: recipe: "), "{rate}");
    let path = refused("chat_template_path", "/etc/shadow".into());
    let expected = "`chat_template_path` is \"/etc/shadow\", expected it to be left out";
    assert!(path.forbidden && path.why.contains(expected), "{path}");
}

#[test]
fn text_that_terminals_would_obey_is_refused() {
    let refused = |change: fn(&mut JobSpec)| refusal(change).to_string();
    fn escape() -> String {
        "a\u{1b}[2J".into()
    }
    assert_eq!(refused(|s| s.name = escape()), "field `name` holds control characters");
    let sweep_keys = "field `sweep_keys` holds control characters";
    assert_eq!(refused(|s| _ = s.sweep_keys.insert("r".into(), escape())), sweep_keys);
    assert_eq!(refused(|s| _ = s.sweep_keys.insert(escape(), "8".into())), sweep_keys);
    assert!(refused(|s| s.model.model_type = escape()).contains("control"));

    let painted = StepMetrics { extra: BTreeMap::from([(escape(), 1.0)]), ..metrics() };
    let error = StepMetrics::try_from(v1::StepMetrics::from(painted)).unwrap_err();
    assert_eq!(error.to_string(), "field `extra` holds control characters");
}

#[test]
fn a_shape_beyond_any_model_is_refused() {
    assert_eq!(
        refusal(|s| s.model.num_hidden_layers = 5000).to_string(),
        "field `model` has num_hidden_layers 5000, expected 1 to 4096"
    );
    assert!(refusal(|s| s.model.num_key_value_heads = 0).why.contains("num_key_value_heads 0"));
}
