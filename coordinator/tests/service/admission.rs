//! Every kind of submission passes the same checks, and its dry run has the same verdict.

use fleetune_proto::client::sweep_control::adjust_sweep;
use fleetune_proto::client::{Outcome, Remarks};
use fleetune_proto::{Client, ErrorCode};
use fleetune_scheduler::sweep::check::warnings;
use fleetune_shared::InputRole::{Adapter, Data, Model};
use fleetune_shared::inputs::JobInputs;
use fleetune_shared::sweep_control::SweepAdjustment;
use fleetune_shared::{
    ArtifactKind, BlobHash, ByteSize, Device, EvalSpec, InputRole, InputSlot, JobId, JobSpec,
    Limits, LimitsChange, MergeSpec, PipelineSpec, Prospect, Recipe, RequestId, StageNeed,
    StageSpec, StageWork, Submission, SweepInputs, SweepSpec, Work,
};

use crate::agent::{FakeAgent, finished, offer, started};
use crate::cluster::Cluster;
use crate::rig::{GIB, Rig, artifact, spec, submit, sweep, variant};

async fn fleet() -> (Rig, Client, JobSpec) {
    let rig = Rig::start().await;
    let client = rig.client();
    let plain = spec(&client, rig.folder.path(), "plain").await;
    (rig, client, plain)
}

/// Checks work and submits it. Returns the error, which must be the same both times.
async fn error_of(client: &Client, submission: Submission) -> Option<String> {
    let dry = client.check(submission.clone()).await.err();
    let request = &RequestId(uuid::Uuid::new_v4().to_string());
    let real = match submission {
        Submission::Jobs(jobs) => client.submit(request, &jobs).await.err(),
        Submission::Resume { from, spec, .. } => {
            client.resume(request, from, spec.as_deref()).await.err()
        }
        Submission::ResumeSaved { .. } => {
            client.submit_annotated(request, submission.into()).await.err()
        }
        Submission::Sweep(spec) => client.start_sweep(request, *spec).await.err(),
        Submission::Pipeline(spec) => client.start_pipeline(request, *spec).await.err(),
    };
    let [dry, real] = [dry, real].map(|error| error.map(|it| (it.code, it.message)));
    assert_eq!(dry, real);
    real.map(|(_, message)| message)
}

async fn assert_refused(client: &Client, submission: Submission, expected: &str) {
    let error = error_of(client, submission).await.expect(expected);
    assert!(error.contains(expected), "{error}");
}

async fn warnings_of(client: &Client, submission: Submission) -> String {
    client.check(submission).await.unwrap().warnings.join("\n")
}

async fn assert_warned(client: &Client, submission: Submission, expected: &str) {
    let warnings = warnings_of(client, submission).await;
    assert!(warnings.contains(expected), "{warnings}");
}

fn stage(job: &JobSpec) -> StageWork {
    StageWork::Job { spec: Box::new(job.clone()) }
}

/// Returns a pipeline whose second stage uses the result of `first` in a role.
fn after(first: &JobSpec, role: Option<InputRole>, work: StageWork) -> Submission {
    let stages = vec![
        StageSpec { name: "a".into(), needs: Vec::new(), work: stage(first) },
        StageSpec { name: "b".into(), needs: vec![StageNeed { stage: 0, role }], work },
    ];
    Submission::Pipeline(Box::new(PipelineSpec { name: "p".into(), user: String::new(), stages }))
}

#[tokio::test]
async fn a_job_that_would_not_run_as_its_recipe_says_is_refused_on_every_route() {
    let (rig, client, plain) = fleet().await;
    let from = submit(&client, "first", plain.clone()).await.unwrap();
    for (keys, more, expected) in [
        ("init_adapter: a", None, "lacks the files of `init_adapter`"),
        ("", Some((Adapter, "adapter_config.json")), "has files of `init_adapter`"),
        ("eval_dataset: e", None, "lacks the files of `eval_dataset`"),
        ("test_split_size: 2\neval_tasks: t", None, "lacks the files of `eval_tasks`"),
        ("dataset_name: [a, b]", None, "lacks the files of data set 2"),
        ("dataset_name: [a, b]\ndataset_probabilities: [1, 2]", Some((Data, "b")), "data set 2"),
        ("", Some((Data, "1/0/b")), "has files of data set 2"),
        ("load_in_4bit: true\ninit_lora_weights: loftq", None, "is loftq, which this version"),
    ] {
        let job = variant(&plain, keys, more.as_slice());
        let mut trials = Box::new(sweep(&job, "sweep: {parameters: {r: [2, 4]}}"));
        let search = trials.recipe.sweep.take();
        trials.recipe = job.recipe().unwrap().keys().clone();
        trials.recipe.sweep = search;
        for submission in [
            Submission::Jobs(vec![plain.clone(), job.clone()]),
            Submission::Resume { from, spec: Some(Box::new(job.clone())), priority: None },
            Submission::Sweep(trials.clone()),
            after(&plain, None, stage(&job)),
            after(&plain, None, StageWork::Sweep { spec: trials }),
        ] {
            assert_refused(&client, submission, expected).await;
        }
    }
    let merge = Work::Merge(MergeSpec { adapter_of: None });
    for (work, kept, expected) in [
        (plain.work.clone(), 0, "lacks the files of `model_name_or_path`"),
        (merge, 1, "lacks the files of its adapter"),
        (Work::Eval(EvalSpec::default()), 1, "lacks the file with its tasks"),
    ] {
        let job = JobSpec { work, inputs: vec![plain.inputs[kept].clone()], ..plain.clone() };
        assert_refused(&client, Submission::Jobs(vec![job]), expected).await;
    }
    assert_eq!(client.jobs(Default::default()).await.unwrap().total, 1);
    rig.stop().await;
}

#[tokio::test]
async fn a_job_too_large_for_an_estimate_is_refused() {
    let (rig, client, mut job) = fleet().await;
    let keys = "model_name_or_path: m\ndataset_name: d\nmax_length: 16777216\nper_device_train_batch_size: 256";
    job.work = Work::Train { recipe: Box::new(Recipe::read(keys).unwrap()) };
    (job.model.max_position_embeddings, job.model.intermediate_size) = (1 << 24, 1 << 20);
    assert_refused(&client, Submission::Jobs(vec![job]), "one that fits into memory").await;
    rig.stop().await;
}

#[tokio::test]
async fn the_inputs_of_released_clients_and_of_earlier_stages_are_enough() {
    let (rig, client, plain) = fleet().await;
    // `sweep best --submit` joins all held-out sets into one, and keeps the tasks.
    let joined = variant(&plain, "dataset_name: [a, b, c]", &[(Data, "1/0/b"), (Data, "tasks/t")]);
    assert_eq!(error_of(&client, Submission::Jobs(vec![joined])).await, None);
    let continued = variant(&plain, "init_adapter: job:a", &[]);
    client.plan(&JobSpec { inputs: Vec::new(), ..continued.clone() }).await.unwrap();
    assert_eq!(error_of(&client, after(&plain, Some(Adapter), stage(&continued))).await, None);
    assert_refused(&client, after(&plain, Some(Adapter), stage(&plain)), "stage `b` has files")
        .await;

    let mut unsent = plain;
    unsent.inputs[0].file.blob = BlobHash([7; 32]);
    let unsent = Submission::Jobs(vec![unsent]);
    assert_eq!(client.check(unsent.clone()).await.unwrap_err().code, ErrorCode::NotFound);
    client.without_preflight().check(unsent).await.unwrap();
    rig.stop().await;
}

#[tokio::test]
async fn a_swept_key_that_chooses_files_needs_inputs_for_each_value() {
    let (rig, client, plain) = fleet().await;
    let same = sweep(&plain, "sweep: {parameters: {add_tokens: [[x], [y]]}}");
    let all = &same.inputs[0];
    let [x, y] = ["x", "y"].map(|token| SweepInputs {
        values: [("add_tokens".into(), [token].into())].into(),
        ..all.clone()
    });
    let with = |inputs| Box::new(SweepSpec { inputs, ..same.clone() });
    for inputs in [vec![all.clone()], vec![x.clone(), all.clone(), y.clone()]] {
        assert_refused(&client, Submission::Sweep(with(inputs)), "the swept `add_tokens: [").await;
    }
    let spec = with(vec![x, y]);
    assert_eq!(error_of(&client, Submission::Sweep(spec.clone())).await, None);
    let merged = after(&plain, Some(Model), StageWork::Sweep { spec });
    assert_refused(&client, merged, "an earlier stage provides them").await;
    rig.stop().await;
}

#[tokio::test]
async fn added_values_pass_the_checks_of_a_new_sweep() {
    let (rig, client, plain) = fleet().await;
    let _agent = FakeAgent::offering(&rig, offer(GIB)).await;
    let first = sweep(&plain, "sweep: {parameters: {r: [4, 8]}}");
    client.start_sweep(&RequestId("first".into()), first).await.unwrap();
    let add = async |spec: &SweepSpec| {
        let spec = Box::new(spec.clone());
        adjust_sweep(&client, "sweep", SweepAdjustment::AddValues { spec }).await
    };
    let wider = sweep(&plain, "sweep: {parameters: {r: [4, 8, 16]}}");
    let mut damaged = wider.clone();
    damaged.inputs[0].model.num_attention_heads = 0;
    let refusal = add(&damaged).await.unwrap_err().message;
    assert!(refusal.contains("has num_attention_heads 0"), "{refusal}");
    assert_eq!(error_of(&client, Submission::Sweep(Box::new(damaged))).await, Some(refusal));
    assert_eq!(add(&wider).await.unwrap().repeated, 1);
    rig.stop().await;
}

#[tokio::test]
async fn a_dry_run_names_the_cause_for_each_job_trial_and_stage() {
    use Prospect::{AbovePriorityLimit, AwaitsPermission, FitsNoGpu, Queued};
    let (rig, client, plain) = fleet().await;
    let _agent = FakeAgent::offering(&rig, offer(GIB)).await;
    let set = Limits { priority_max: Some(5), ..Limits::default() };
    client.change_limits(LimitsChange { set, ..LimitsChange::default() }).await.unwrap();
    let check = async |submission, expected: &[Prospect]| {
        let run = client.check(submission).await.unwrap();
        assert_eq!(run.jobs.iter().map(|job| job.prospect).collect::<Vec<_>>(), expected);
        run
    };
    let judged = "task: grpo\nmax_completion_length: 8\nrewards: [{command: [/opt/judge]}]";
    let jobs = ["", judged, "gpu: H100", "priority: 6"].map(|keys| variant(&plain, keys, &[]));
    let expected = [Queued, AwaitsPermission, FitsNoGpu, AbovePriorityLimit];
    let planned = check(Submission::Jobs(jobs.to_vec()), &expected).await;

    let trials = |keys| Submission::Sweep(Box::new(sweep(&plain, keys)));
    let run =
        check(trials("sweep: {parameters: {gpu: [Declared, H100]}}"), &[Queued, FitsNoGpu]).await;
    assert!(run.warnings[0].starts_with("sweep `sweep`, gpu: H100: no GPU"), "{:?}", run.warnings);
    let last_fits = "sweep: {parameters: {gpu: [x1, x2, x3, x4, x5, x6, Declared]}}";
    let run = check(trials(last_fits), &[FitsNoGpu; 6]).await;
    assert!(run.warnings[5].contains("at least 1 more"), "{:?}", run.warnings);
    assert_warned(&client, after(&plain, None, stage(&jobs[2])), "stage `b` cannot run: no GPU")
        .await;
    assert_warned(
        &client,
        trials("sweep: {parameters: {gpu: [x1, x2]}}"),
        "has no trial that can run",
    )
    .await;
    assert_refused(&client, trials("sweep: {parameters: {priority: [6]}}"), "limit of 5").await;

    let outcomes = client.submit(&RequestId("real".into()), &jobs).await.unwrap();
    assert_eq!(outcomes[..2], [1, 2].map(|id| Outcome::Accepted(JobId(id))));
    assert_eq!(
        outcomes[2..],
        [2, 3].map(|at| Outcome::Refused(planned.jobs[at].plan.clone().into()))
    );
    let (error, remarks) = Remarks::collect(Box::pin(error_of(&client, trials(last_fits)))).await;
    assert_eq!((error, remarks.warnings), (None, run.warnings));
    assert_eq!(error_of(&client, after(&plain, None, stage(&jobs[1]))).await, None);
    rig.stop().await;
}

#[tokio::test]
async fn the_record_of_a_template_is_not_taken_for_an_adapter() {
    let (rig, client, plain) = fleet().await;
    let job = variant(&plain, "chat_template_path: t", &[(Model, InputSlot::TEMPLATE_FILE)]);
    let mut sent_back = job.clone();
    sent_back.inputs[3].role = Adapter;
    let id = submit(&client, "one", sent_back).await.unwrap();
    assert_eq!(client.job(id).await.unwrap().inputs, job.inputs);

    let mut other_model = job;
    other_model.inputs.retain(|input| !input.is_model_template());
    let id = submit(&client, "two", other_model).await.unwrap();
    assert_eq!(JobInputs(&client.job(id).await.unwrap().inputs).template_name(), None);
    rig.stop().await;
}

#[tokio::test]
async fn a_stage_that_is_reused_or_evaluated_in_four_bits_gets_no_warning() {
    let (rig, client, mut plain) = fleet().await;
    let mut agent = FakeAgent::offering(&rig, offer(ByteSize(2 << 30))).await;
    submit(&client, "first", variant(&plain, "", &[])).await.unwrap();
    agent.started().await;
    agent.report(1, 1, started(30)).await;
    let result = artifact(&client, rig.folder.path(), ArtifactKind::Adapter, 30).await;
    agent.report(1, 1, finished(result)).await;
    let elsewhere = variant(&plain, "gpu: H100", &[]);
    assert_eq!(warnings_of(&client, after(&plain, None, stage(&elsewhere))).await, "");

    (plain.model.hidden_size, plain.model.intermediate_size) = (2048, 8192);
    plain.model.num_hidden_layers = 24;
    let small = variant(&plain, "load_in_4bit: true\nper_device_train_batch_size: 1", &[]);
    let work =
        Work::Eval(EvalSpec { task_tokens: Some(8), max_new_tokens: 8, ..EvalSpec::default() });
    let scored = stage(&JobSpec { work, ..plain });
    assert_warned(&client, after(&small, None, scored.clone()), "stage `b` cannot run").await;
    assert_eq!(warnings_of(&client, after(&small, Some(Adapter), scored)).await, "");
    rig.stop().await;
}

#[tokio::test]
async fn verdicts_warnings_and_the_wish_to_skip_pass_through_a_follower() {
    let cluster = Cluster::start(3).await;
    let (client, folder) = (cluster.members[1].client(), cluster.members[1].folder.path());
    let bad = Submission::Jobs(vec![spec(&client, folder, "bad rows").await]);
    assert_refused(&client, bad.clone(), "row 1 is bad").await;
    assert_eq!(error_of(&client.without_preflight(), bad).await, None);

    let huge = spec(&client, folder, "huge rows").await;
    let (id, remarks) = Remarks::collect(Box::pin(submit(&client, "huge", huge))).await;
    assert_eq!((id.unwrap(), remarks.warnings.len()), (JobId(2), 1));
    assert!(
        remarks.warnings[0].contains("could not finish") && remarks.warnings[0].ends_with("é…")
    );
    let links = cluster.members[0].folder.path().join("preflight");
    assert_eq!(links.read_dir().unwrap().count(), 0);
}

#[tokio::test]
async fn no_stage_waits_for_a_sweep_without_evaluations() {
    let (rig, client, plain) = fleet().await;
    let spec = Box::new(sweep(&plain, "eval_strategy: 'no'\nsweep: {parameters: {r: [2, 4]}}"));
    assert!(warnings(&spec.recipe)[0].contains("get no rank"));
    assert_eq!(error_of(&client, Submission::Sweep(spec.clone())).await, None);
    let Submission::Pipeline(mut pipeline) = after(&plain, None, stage(&plain)) else { panic!() };
    pipeline.stages[0].work = StageWork::Sweep { spec };
    assert_refused(&client, Submission::Pipeline(pipeline), "needs the best trial of `a`").await;
    rig.stop().await;
}

#[tokio::test]
async fn work_that_offloads_is_told_the_host_memory_that_it_locks() {
    const KEYS: &str = "activation_offloading: true";
    let (rig, client, plain) = fleet().await;
    let job = variant(&plain, KEYS, &[]);
    let host = fleetune_estimate::estimate_host(&job.model, job.recipe().unwrap(), Device::Cuda);
    assert!(host.locked().0 > 0);
    let expected = format!("`activation_offloading` and locks up to {host}");
    let trials = sweep(&plain, &format!("{KEYS}\nsweep: {{parameters: {{r: [2, 4]}}}}"));
    for submission in [
        Submission::Jobs(vec![plain.clone(), job.clone()]),
        Submission::Sweep(Box::new(trials)),
        after(&plain, None, stage(&job)),
    ] {
        assert_warned(&client, submission, &expected).await;
    }
    assert!(!warnings_of(&client, Submission::Jobs(vec![plain])).await.contains("locks"));
    let (_, remarks) = Remarks::collect(Box::pin(submit(&client, "real", job))).await;
    assert!(remarks.warnings.concat().contains(&expected), "{remarks:?}");
    rig.stop().await;
}
