//! Others see names, sizes, progress and owners, and nothing else.

use fleetune_proto::ErrorCode;
use fleetune_proto::v1::{self, report::Change};
use fleetune_shared::{
    ArtifactKind, JobId, JobSpec, MergeSpec, PipelineSpec, Recipe, RequestId, Role, StageSpec,
    StageWork, TrainSummary, Work,
};

use super::{KEY, Sender};
use crate::agent::{FakeAgent, offer, started};
use crate::rig::{GIB, Rig, artifact, spec, submit};

const LOSS: f64 = 7.654321;

pub(super) fn pipeline(job: &JobSpec) -> PipelineSpec {
    let work = StageWork::Job { spec: Box::new(job.clone()) };
    let stages = vec![StageSpec { name: "stage".into(), needs: Vec::new(), work }];
    PipelineSpec { name: "pipeline".into(), user: String::new(), stages }
}

fn failed(kind: v1::FailureKind) -> Change {
    Change::Failed(v1::Failed {
        kind: kind.into(),
        message: "SECRET row".into(),
        ..Default::default()
    })
}

#[tokio::test]
async fn no_list_shows_values_losses_messages_or_hashes_to_others() {
    let rig = Rig::start_secured().await;
    let ann = Sender::user(&rig, "ann", Role::Submitter).await;
    let job = spec(&ann.client, rig.folder.path(), "job").await;
    let hash = job.inputs[0].file.blob;
    let desk = Sender::agent(&rig, "desk", KEY).await;
    let mut offer = offer(GIB);
    (offer.blobs_cached, offer.labels) = ([hash].into(), ["office".into()].into());
    let mut agent = FakeAgent::join_by(&desk.client, "desk", (KEY, 0), offer, &[]).await.unwrap();
    let keys = [("learning_rate".to_owned(), "SECRET".to_owned())].into();
    let trial = JobSpec { sweep: Some("sweep".into()), sweep_keys: keys, ..job.clone() };

    // Job 1 succeeds, 2 runs, and 3 is a stage that fails.
    for id in 1..=2 {
        submit(&ann.client, &id.to_string(), trial.clone()).await.unwrap();
        agent.started().await;
        let extra = [("reward".to_owned(), LOSS)].into_iter().collect();
        let metrics = Some(v1::StepMetrics { step: 5, loss: LOSS, extra, ..Default::default() });
        let metrics = v1::Metrics { job: id, attempt: 1, metrics };
        agent.say(v1::agent_message::Message::Metrics(metrics)).await;
        agent.report(id, 1, started(30)).await;
    }
    let summary =
        TrainSummary { loss_last: LOSS, eval_loss_last: Some(LOSS), ..Default::default() };
    let result = artifact(&desk.client, rig.folder.path(), ArtifactKind::Adapter, 30).await;
    let finished = v1::Finished { artifact: Some(result.into()), summary: Some(summary.into()) };
    agent.report(1, 1, Change::Finished(finished)).await;
    // Another name of an input keeps the stage from reusing job 1.
    let mut stage = job.clone();
    stage.inputs[1].file.name = "other".to_owned().try_into().unwrap();
    ann.client.start_pipeline(&RequestId("p".into()), pipeline(&stage)).await.unwrap();
    agent.started().await;
    agent.report(3, 1, failed(v1::FailureKind::Input)).await;
    // Jobs 4 and 5 put the agent in backoff, and job 6 waits for a job with its label.
    let recipe = Recipe::read(
        "model_name_or_path: m\ndataset_name: d\nmax_length: 64\nanti_affinity: SECRET",
    )
    .unwrap();
    let apart = JobSpec { work: Work::Train { recipe: Box::new(recipe) }, ..job.clone() };
    for (request, spec) in [("4", &job), ("5", &job), ("6", &apart)] {
        submit(&ann.client, request, spec.clone()).await.unwrap();
        agent.started().await;
    }
    submit(&ann.client, "7", apart).await.unwrap();
    let (vic, admin) = (
        Sender::user(&rig, "vic", Role::Viewer).await,
        Sender::user(&rig, "root", Role::Admin).await,
    );
    assert_hidden(&vic, &admin, "Jobs/Explain", b"7", &hash.0).await;
    for id in [4, 5] {
        agent
            .say(v1::agent_message::Message::Report(v1::Report {
                sequence: id,
                job: id,
                attempt: 1,
                change: Some(failed(v1::FailureKind::Machine)),
            }))
            .await;
    }
    while admin.client.agents().await.unwrap()[0].offer.availability.is_available() {
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }

    let json = |text: &str| text.as_bytes().to_vec();
    let mut requests = vec![
        ("Overview/Get", json("null")),
        ("FleetAgents/List", json("null")),
        ("Sweeps/List", json("{}")),
        ("Sweeps/ListWhole", json("{}")),
        ("Sweeps/Get", json(r#"{"name": "sweep", "importances": "computed"}"#)),
        ("Pipelines/List", json("{}")),
        ("Pipelines/Get", json(r#"{"name": "pipeline"}"#)),
        ("Jobs/Queue", json("9")),
        ("Jobs/List", json("{}")),
        ("Jobs/List", json(r#"{"results": true}"#)),
        ("Jobs/GetMany", json("[1, 2, 3, 4, 5, 6, 7]")),
        ("Jobs/WatchMany", json("[1, 3]")),
        ("Jobs/Explain", json("3")),
        ("AgentHistories/Get", json("{}")),
        ("GET /api/agents/desk/history?since_ms=1&by_week=true", Vec::new()),
    ];
    let lists = "GET /metrics,GET /api/fleet,GET /events/fleet,GET /api/jobs,GET /api/results,GET /api/sweeps,\
        GET /api/sweeps/sweep,GET /api/pipelines";
    requests.extend(lists.split(',').map(|route| (route, Vec::new())));
    for (route, body) in requests {
        assert_hidden(&vic, &admin, route, &body, &hash.0).await;
    }

    let jobs = vic.client.jobs(Default::default()).await.unwrap().jobs;
    let running = jobs.iter().find(|job| job.id == JobId(2)).unwrap();
    assert_eq!(
        (&*running.name, &*running.user, running.steps, running.loss),
        ("job", "ann", Some(5), None)
    );
    // A sweep is ranked only for those who may read all its trials.
    for (id, values) in [(1, 0), (2, 1)] {
        ann.client.share(JobId(id), &"vic".parse().unwrap(), false).await.unwrap();
        let sweep = vic.client.sweep("sweep").await.unwrap();
        assert!(sweep.trials.iter().all(|trial| trial.values.len() == values), "{sweep:?}");
        assert!(values > 0 || sweep.best().is_none(), "{sweep:?}");
    }

    let bob = Sender::user(&rig, "bob", Role::Submitter).await.client;
    let merge = JobSpec { work: Work::Merge(MergeSpec { adapter_of: Some(JobId(1)) }), ..job };
    assert_eq!(submit(&bob, "merge", merge).await.unwrap_err().code, ErrorCode::Denied);
}

/// Checks that a reply has something private for an admin, and nothing for a viewer.
async fn assert_hidden(viewer: &Sender, admin: &Sender, route: &str, body: &[u8], hash: &[u8; 32]) {
    let (hex, loss) = (fleetune_shared::BlobHash(*hash).to_string(), LOSS.to_string());
    let secrets = [b"SECRET", &hash[..], hex.as_bytes(), loss.as_bytes(), &LOSS.to_le_bytes()];
    for (sender, sees) in [(admin, true), (viewer, false)] {
        let mut reply = sender.send(route, body, &[]).await;
        assert!(reply.status == 200 && !reply.is_refusal(), "{route}");
        let bytes = if route.contains("/events/") {
            reply.next().await.unwrap().to_vec()
        } else {
            reply.rest().await
        };
        let has = |secret: &&[u8]| bytes.windows(secret.len()).any(|part| part == *secret);
        assert_eq!(secrets.iter().any(has), sees, "{route}: {}", String::from_utf8_lossy(&bytes));
    }
}
