//! Stopping and resuming jobs.

use std::path::Path;
use std::time::Duration;

use fleetune_coordinator::Settings;
use fleetune_proto::client::Outcome;
use fleetune_proto::{Client, v1};
use fleetune_shared::view::{JobPhase, JobView};
use fleetune_shared::{Artifact, ArtifactKind, JobId, RequestId, Weights};

use crate::agent::{FakeAgent, checkpoint, released, started};
use crate::rig::{GIB, Rig, spec, submit, upload};

/// Uploads a checkpoint of step 3 with these files.
async fn saved(client: &Client, folder: &Path, texts: &[(&str, &str)]) -> Artifact {
    let mut files = vec![upload(client, folder, "adapter_config.json", "{}").await];
    for (name, text) in texts {
        files.push(upload(client, folder, name, text).await);
    }
    Artifact { kind: ArtifactKind::Checkpoint, step: 3, files }
}

/// Runs a job to step 4, with a checkpoint of step 3 that has these files.
async fn run(rig: &Rig, agent: &mut FakeAgent, texts: &[(&str, &str)]) -> JobId {
    let (client, folder) = (rig.client(), rig.folder.path());
    let id = submit(&client, "first", spec(&client, folder, "first").await).await.unwrap();
    agent.started().await;
    agent.report(id.0, 1, started(30)).await;
    for step in 1..=4 {
        agent.step(id.0, 1, step, 1.0 / step as f64).await;
    }
    assert!(agent.report(id.0, 1, checkpoint(saved(&client, folder, texts).await)).await.accepted);
    id
}

async fn ended(client: &Client, id: JobId) -> JobView {
    let mut watch = client.watch_jobs(&[id]);
    while watch.next().await.unwrap().is_some() {}
    client.job(id).await.unwrap()
}

#[tokio::test]
async fn a_stop_survives_a_restart_and_reports_the_values_of_the_kept_weights() {
    let rig = Rig::start().await;
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let texts = [
        ("best-2.report.json", r#"{"steps": 2, "eval_loss_last": 0.5, "eval_metric": 0.5}"#),
        ("report.json", r#"{"steps": 3, "tokens": 30, "eval_loss_last": 0.9, "eval_metric": 0.9}"#),
    ];
    let id = run(&rig, &mut agent, &texts).await;
    let refused = rig.client().stop(id, Some(Weights::Best)).await.unwrap_err();
    assert!(refused.message.contains("never evaluated"), "{refused}");
    assert_eq!(rig.client().stop(id, None).await.unwrap().phase, JobPhase::Running);

    let rig = rig.restart().await;
    let agent = FakeAgent::join_with(&rig, "bench-1", "secret", GIB, &[(id.0, 1)]).await;
    let mut agent = agent.unwrap();
    assert_eq!(agent.stopped().await.reason(), v1::StopReason::Yield);
    agent.report(id.0, 1, released("wanted elsewhere")).await;
    let job = ended(&rig.client(), id).await;
    assert_eq!(rig.client().stop(id, Some(Weights::Latest)).await.unwrap().stop, job.stop);
    let (summary, result) = (job.summary.unwrap(), job.artifact.unwrap());
    assert_eq!((job.stop.unwrap().weights, result.step), (Weights::Best, 2));
    assert_eq!((summary.steps, summary.tokens, summary.eval_loss_last), (3, 30, Some(0.5)));
    assert_eq!((job.lineage.unwrap().job, result.report()), (id, None));
    rig.stop().await;
}

#[tokio::test]
async fn a_checkpoint_without_a_readable_report_gives_a_result_too() {
    let of_release = r#"{"totals": {"loss_first": 1.0, "tokens": 30}, "standing": {"best": null}}"#;
    for (file, tokens) in [(("state.json", of_release), 30), (("report.json", "torn"), 0)] {
        let rig = Rig::start().await;
        let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
        let id = run(&rig, &mut agent, &[file]).await;
        rig.client().stop(id, None).await.unwrap();
        agent.stopped().await;
        agent.report(id.0, 1, released("wanted elsewhere")).await;
        let summary = ended(&rig.client(), id).await.summary.unwrap();
        assert_eq!((summary.steps, summary.loss_first, summary.tokens), (3, 1.0, tokens));
        assert_eq!(summary.eval_loss_last, None);
        rig.stop().await;
    }
}

#[tokio::test]
async fn a_stop_during_an_evaluation_keeps_that_step_in_the_metrics() {
    let rig = Rig::start().await;
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let (client, folder) = (rig.client(), rig.folder.path());
    let id = submit(&client, "first", spec(&client, folder, "first").await).await.unwrap();
    agent.started().await;
    agent.report(id.0, 1, started(30)).await;
    agent.step(id.0, 1, 2, 0.5).await;
    let state = r#"{"unevaluated": {"step": 3, "loss": 0.25, "grad_norm": 1.0, "learning_rate": 0.1,
        "supervised_tokens": 5, "tokens_per_second": 9.0, "epoch": 1.0}}"#;
    agent.report(id.0, 1, checkpoint(saved(&client, folder, &[("state.json", state)]).await)).await;
    client.stop(id, None).await.unwrap();
    agent.stopped().await;
    agent.report(id.0, 1, released("wanted elsewhere")).await;
    ended(&client, id).await;
    let steps = client.metrics(id).await.unwrap();
    assert_eq!(Vec::from_iter(steps.iter().map(|it| (it.step, it.loss))), [(2, 0.5), (3, 0.25)]);
    rig.stop().await;
}

#[tokio::test]
async fn a_cancelled_job_is_resumed_with_its_steps_also_after_the_database_was_lost() {
    let rig = Rig::start().await;
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let id = run(&rig, &mut agent, &[("state.json", "{}")]).await;
    let request = RequestId("again".into());
    let refused = rig.client().resume(&request, id, None).await.unwrap_err();
    assert!(refused.message.contains("still running"), "{refused}");
    let kept = rig.client().cancel(id).await.unwrap().checkpoint.unwrap();
    while !rig.folder.path().join(format!("jobs/{id}.result.json")).exists() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }

    let (folder, settings) = rig.stop().await;
    std::fs::remove_dir_all(folder.path().join("raft")).unwrap();
    let rig = Rig::start_in(folder, Settings { blob_age_min: Duration::ZERO, ..settings }).await;
    let client = rig.client();
    client.collect_garbage().await.unwrap();
    for _ in 0..2 {
        assert_eq!(client.resume(&request, id, None).await, Ok(Outcome::Accepted(JobId(2))));
    }
    let start = FakeAgent::join(&rig, "bench-1", GIB).await.started().await;
    assert_eq!((start.job, start.checkpoint), (2, Some(kept.into())));
    assert_eq!(client.job(JobId(2)).await.unwrap().resumed_from, Some(id));
    assert_eq!(client.metrics(JobId(2)).await.unwrap(), client.metrics(id).await.unwrap()[..3]);
    rig.stop().await;
}
