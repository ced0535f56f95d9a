//! Placement and defaults that depend on an agent's hardware and cache.

use crate::calibration::ten_steps;
use crate::scenario::{Fleet, GIB, asks, gpu, needs, offer};
use fleetune_estimate::estimate_work;
use fleetune_scheduler::state::{Command, StageStart, Submitted};
use fleetune_scheduler::{admit, explain, pipeline};
use fleetune_shared::recipe::Quantization;
use fleetune_shared::{
    ArtifactFile, BlobHash, ByteSize, Device, EvalSpec, Input, InputRole, JobId, JobSpec,
    MergeSpec, ModelSpec, Offer, PipelineSpec, Recipe, RequestId, StageNeed, StageSpec, StageWork,
    Work,
};

fn fleet(offers: impl IntoIterator<Item = (&'static str, Offer)>) -> Fleet {
    let mut fleet = Fleet::new();
    for (name, offer) in offers {
        fleet.join_with(name, offer, &[]);
    }
    fleet
}

fn new_job(fleet: &Fleet, work: Work) -> JobSpec {
    fleet.state.with_defaults(JobSpec { work, ..needs(0.0) }).unwrap()
}

#[test]
fn a_gpu_keeps_a_margin_of_4_percent_and_at_most_512_mib() {
    for (total, needed, expected) in [
        (10.0, 9.59, "tight"),
        (10.0, 9.61, "large"),
        (24.0, 23.49, "tight"),
        (24.0, 23.51, "large"),
    ] {
        let mut fleet = fleet([("tight", gpu(total)), ("large", gpu(48.0))]);
        let job = fleet.submit(needs(needed));
        fleet.settle();
        assert_eq!(fleet.place(job), Some(expected), "{needed} of {total} GiB");
    }
}

#[test]
fn an_old_gpu_gets_a_job_only_if_no_fast_one_is_idle() {
    for (name, capability, order) in [
        ("Tesla V100", (7, 0), ["fast", "old", "cpu"]),
        ("GeForce GTX 1660", (7, 5), ["fast", "old", "cpu"]),
        // With tensor cores it is the best fit.
        ("GeForce RTX 2080", (7, 5), ["old", "fast", "cpu"]),
    ] {
        let mut old = gpu(8.0);
        (old.gpu.name, old.gpu.compute_capability) = (name.into(), Some(capability));
        let mut fleet = fleet([("cpu", offer(7.0)), ("fast", gpu(24.0)), ("old", old)]);
        let jobs = [(); 3].map(|()| fleet.submit(needs(6.0)));
        fleet.settle();
        assert_eq!(jobs.map(|job| fleet.place(job)), order.map(Some), "{name}");
    }
}

#[test]
fn an_agent_with_the_base_is_preferred_to_a_smaller_gpu() {
    let blob = BlobHash([7; 32]);
    let file =
        ArtifactFile { name: "m".to_owned().try_into().unwrap(), blob, bytes: ByteSize(GIB) };
    let cached = Offer { blobs_cached: [blob].into(), ..gpu(24.0) };
    let mut fleet = fleet([("cached", cached), ("middle", gpu(16.0)), ("small", gpu(8.0))]);
    let spec = JobSpec { inputs: vec![Input { role: InputRole::Model, file }], ..needs(6.0) };
    let jobs = [(); 2].map(|()| fleet.submit(spec.clone()));
    fleet.settle();
    assert_eq!(jobs.map(|job| fleet.place(job)), [Some("cached"), Some("small")]);
}

#[test]
fn a_merge_is_placed_by_host_memory() {
    let with = |bytes, gib| Offer { host_memory_bytes: Some(ByteSize(bytes)), ..gpu(gib) };
    let mut fleet = fleet([("poor", with(1 << 20, 4.0))]);
    let merge = new_job(&fleet, Work::Merge(MergeSpec { adapter_of: None }));
    let Submitted::Refused(why) = fleet.try_submit(merge.clone()) else { panic!("accepted") };
    assert!(why.summary.contains("MiB of host memory"), "{}", why.summary);
    fleet.join_with("rich", with(64 * GIB, 8.0), &[]);
    let plan = explain::plan(&fleet.state, &fleet.liveness, merge.clone(), 0);
    let needed = merge.estimates[&Device::Cpu].total();
    assert!(plan.summary.ends_with(&format!("in {needed} of host memory")), "{}", plan.summary);
    let job = fleet.submit(merge);
    fleet.settle();
    assert_eq!(fleet.place(job), Some("rich"));
}

#[test]
fn the_merge_of_a_run_with_images_counts_the_tower_in_a_pipeline_too() {
    let mut fleet = Fleet::new();
    fleet.version = env!("CARGO_PKG_VERSION");
    fleet.join("one", 20.0, &[]);
    let file = |name: &str| {
        let name = name.to_owned().try_into().unwrap();
        ArtifactFile { name, blob: BlobHash([7; 32]), bytes: ByteSize(1) }
    };
    let inputs = [(InputRole::Model, "config.json"), (InputRole::Data, "train.jsonl")];
    let inputs = inputs.map(|(role, name)| Input { role, file: file(name) }).to_vec();
    let training = JobSpec { inputs, ..ten_steps(Some("freeze_vision_tower: false")) };
    let merge = |fleet: &Fleet, adapter_of: Option<JobId>| {
        let work = Work::Merge(MergeSpec { adapter_of });
        fleet.state.with_defaults(JobSpec { work, ..training.clone() }).unwrap()
    };
    let stage = |name: &str, needs: Vec<StageNeed>, spec: JobSpec| StageSpec {
        name: name.into(),
        needs,
        work: StageWork::Job { spec: Box::new(spec) },
    };
    let adapter = StageNeed { stage: 0, role: Some(InputRole::Adapter) };
    let stages = vec![
        stage("train", Vec::new(), training.clone()),
        stage("merge", vec![adapter], merge(&fleet, None)),
    ];
    let spec = Box::new(PipelineSpec { name: "p".into(), user: "ann".into(), stages });
    let admitted = admit::pipeline(&fleet.state, (*spec).clone(), &[]).unwrap();
    let (request, now_ms) = (RequestId("p".into()), fleet.now_ms);
    fleet.apply(Command::StartPipeline { request, spec, now_ms }).reply.unwrap();
    fleet.advance_pipelines();
    fleet.settle();
    fleet.finish(JobId(1));
    let next = pipeline::steps(&fleet.state, now_ms).concat();
    let [Command::BeginStage { start: StageStart::Job { spec }, .. }] = &next[..] else {
        panic!("{next:?}")
    };
    let bytes = |spec: &JobSpec| spec.estimates[&Device::Cpu].total().0;
    assert_eq!(bytes(spec), bytes(&merge(&fleet, Some(JobId(1)))));
    assert_eq!(bytes(&admitted.parts[1].jobs[0]), bytes(spec));
    // The tower has 0.33 billion weights in f32.
    assert!(bytes(spec) > bytes(&merge(&fleet, None)) + GIB);
}

#[test]
fn the_evaluation_of_a_merged_model_has_the_quantisation_of_its_training() {
    let mut fleet = fleet([("one", gpu(24.0))]);
    let trained = fleet.submit(new_job(&fleet, asks(0.0, "load_in_8bit: true").work));
    let merged =
        fleet.submit(new_job(&fleet, Work::Merge(MergeSpec { adapter_of: Some(trained) })));
    for job in [trained, merged] {
        let eval = Work::Eval(EvalSpec { result_of: Some(job), ..EvalSpec::default() });
        let Work::Eval(eval) = new_job(&fleet, eval).work else { panic!("another kind of work") };
        assert_eq!(eval.quantization, Some(Quantization::EightBit { bfloat16: true }));
    }
}

#[test]
fn a_job_gets_its_own_estimates_and_errors_after_similar_jobs() {
    let fleet = fleet([("gpu", gpu(24.0))]);
    let model = needs(0.0).model;
    let wider = ModelSpec { vocab_size: 2 * model.vocab_size, ..model.clone() };
    let keys = ["seed: 1", "seed: 2", "r: 4", "seed: 3", "lora_dropout: 0.1", "max_length: 16"];
    for keys in keys.into_iter().chain(["target_modules: [nothing]"; 2]) {
        for model in [&model, &wider] {
            let text = format!("model_name_or_path: m\ndataset_name: d\n{keys}");
            let work = Work::Train { recipe: Box::new(Recipe::read(&text).unwrap()) };
            match fleet.state.with_defaults(JobSpec { work, model: model.clone(), ..needs(0.0) }) {
                Ok(job) => {
                    assert!(!keys.contains("nothing"));
                    assert_eq!(job.estimates, estimate_work(&job.work, model), "{keys}");
                }
                Err(error) => assert!(error.to_string().contains("nothing"), "{keys}: {error}"),
            }
        }
    }
}
