//! Stops of sweeps and pipelines, which need neither their client nor their leader once they are
//! acknowledged.

use fleetune_proto::client::group_stops::stop_group;
use fleetune_proto::v1;
use fleetune_shared::view::{JobFilter, JobPhase};
use fleetune_shared::view_query::{GroupKind, Importances};
use fleetune_shared::{
    Artifact, ArtifactKind, JobId, PipelinePhase, PipelineSpec, RequestId, StageNeed, StageSpec,
    StageWork, SweepPhase,
};
use tempfile::TempDir;

use crate::agent::{FakeAgent, checkpoint, released, started};
use crate::backup::{start_restored, take};
use crate::cluster::{Cluster, until};
use crate::rig::{GIB, Rig, spec, sweep, upload, variant};

const AGENT: &str = "bench-1";

/// Starts the pipeline `p`: a training and a sweep side by side, each with a later stage. Returns
/// once jobs 1 and 2 have a checkpoint, and the stop is acknowledged.
async fn stop_two_branches(rig: &Rig) -> FakeAgent {
    let (client, folder) = (rig.client(), rig.folder.path());
    let mut agent = FakeAgent::join(rig, AGENT, GIB).await;
    let job = spec(&client, folder, "job").await;
    let training = |keys| StageWork::Job { spec: Box::new(variant(&job, keys, &[])) };
    let grid = "test_split_size: 0.1\nsweep: {max_concurrent: 1, parameters: {r: [2, 4]}}";
    let stages = [
        ("tune", None, training("r: 1")),
        ("search", None, StageWork::Sweep { spec: Box::new(sweep(&job, grid)) }),
        ("after-tune", Some(0), training("r: 3")),
        ("after-search", Some(1), training("r: 5")),
    ];
    let stages = stages.map(|(name, after, work)| {
        let needs = Vec::from_iter(after.map(|stage| StageNeed { stage, role: None }));
        StageSpec { name: name.into(), needs, work }
    });
    let pipeline = PipelineSpec { name: "p".into(), user: String::new(), stages: stages.into() };
    client.start_pipeline(&RequestId("p".into()), pipeline).await.unwrap();

    let files = vec![
        upload(&client, folder, "adapter_config.json", "{}").await,
        upload(&client, folder, "report.json", r#"{"steps": 3, "eval_metric": 0.5}"#).await,
    ];
    let saved = Artifact { kind: ArtifactKind::Checkpoint, step: 3, files };
    for job in [agent.started().await.job, agent.started().await.job] {
        agent.report(job, 1, started(30)).await;
        assert!(agent.report(job, 1, checkpoint(saved.clone())).await.accepted);
    }
    stop_group(&client, GroupKind::Pipeline, "p").await.unwrap();
    agent
}

/// Asserts that the pipeline ends, that its two jobs keep their weights, and that no other follows.
async fn assert_stopped(rig: &Rig) {
    let client = rig.client();
    let pipeline = until("the end of the pipeline", async || {
        client.pipeline("p").await.ok().filter(|it| it.phase != PipelinePhase::Running)
    });
    let pipeline = pipeline.await;
    assert_eq!(pipeline.phase, PipelinePhase::Cancelled);
    let status = client.pipeline("p").await.unwrap().status();
    assert_eq!((status.word.as_str(), status.stopping), ("cancelled", false));
    let sweep = client.sweep(pipeline.stages[1].sweep.as_ref().unwrap()).await.unwrap();
    assert_eq!((sweep.phase, sweep.trials.len()), (SweepPhase::Cancelled, 1));
    let jobs = client.jobs(JobFilter::default()).await.unwrap().jobs;
    let jobs = Vec::from_iter(jobs.iter().map(|job| (job.id, job.phase)));
    assert_eq!(jobs, [2, 1].map(|id| (JobId(id), JobPhase::Succeeded)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_next_leader_completes_the_stop_of_a_pipeline() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let agent = stop_two_branches(&cluster.members[leader]).await;
    cluster.stop(leader).await;
    drop(agent);

    let rig = &cluster.members[cluster.leader().await];
    let agent = FakeAgent::join_with(rig, AGENT, "secret", GIB, &[(1, 1), (2, 1)]).await;
    let mut agent = agent.unwrap();
    for stop in [agent.stopped().await, agent.stopped().await] {
        assert_eq!(stop.reason(), v1::StopReason::Yield);
    }
    // One branch has its weights while the other still saves.
    agent.report(1, 1, released("stopped")).await;
    let client = rig.client();
    let first = async || client.job(JobId(1)).await.ok().filter(|job| job.phase.is_final());
    until("the result of job 1", first).await;
    agent.report(2, 1, released("stopped")).await;
    assert_stopped(rig).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fleet_that_is_restored_from_a_backup_completes_the_stop_of_a_pipeline() {
    let (rig, backup) = (Rig::start().await, TempDir::new().unwrap());
    let agent = stop_two_branches(&rig).await;
    let client = rig.client();
    let pipeline = client.pipeline("p").await.unwrap();
    let search = pipeline.stages[1].sweep.as_ref().unwrap();
    let search = client.sweep_with(search, Importances::Omitted).await.unwrap();
    assert_eq!([pipeline.status().word, search.status().word], ["stopping"; 2]);
    take(&rig, backup.path()).await;
    let (_, settings) = rig.stop().await;
    drop(agent);

    let rig = start_restored(backup.path(), &settings).await;
    // The agent has lost its trainers, so the jobs keep their last checkpoints.
    let _agent = FakeAgent::join(&rig, AGENT, GIB).await;
    assert_stopped(&rig).await;
    rig.stop().await;
}
