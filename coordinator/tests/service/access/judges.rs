//! An agent asks a judge only for its own attempt, and with the rights of the job's user.

use fleetune_proto::client::judges::grade_for_job;
use fleetune_proto::{Client, ErrorCode, v1};
use fleetune_shared::{ArtifactKind, JobId, Offer, Role, UserName};

use super::{KEY, Sender};
use crate::agent::{FakeAgent, finished, offer, started};
use crate::rig::{GIB, Rig, artifact, spec, submit, variant};

#[tokio::test]
async fn a_job_asks_its_judge_within_the_rights_of_its_user() {
    let rig = Rig::start_secured().await;
    let (admin, folder) = (rig.client(), rig.folder.path());
    let ann = Sender::user(&rig, "ann", Role::Submitter).await.client;
    let name: UserName = "ann".parse().unwrap();
    let desk = Sender::agent(&rig, "desk", KEY).await.client;
    let other = Sender::agent(&rig, "other", &KEY.replace('1', "2")).await.client;
    let hello = v1::Hello {
        name: "desk".into(),
        key: KEY.into(),
        version: env!("CARGO_PKG_VERSION").into(),
        offer: Some(Offer { max_jobs_per_gpu: Some(1), ..offer(GIB) }.into()),
        ..v1::Hello::default()
    };
    let mut agent = FakeAgent::greet(&desk, hello).await.unwrap();
    let plain = spec(&admin, folder, "judge").await;
    submit(&admin, "1", plain.clone()).await.unwrap();
    agent.started().await;
    agent.report(1, 1, started(30)).await;
    agent.report(1, 1, finished(artifact(&admin, folder, ArtifactKind::Adapter, 30).await)).await;

    let judged_by = |model: &str| {
        let rewards = format!("rewards: [{{judge: {{model: '{model}', rubric: Good}}}}]");
        variant(&plain, &format!("task: grpo\nmax_completion_length: 8\n{rewards}"), &[])
    };
    let private = submit(&ann, "a", judged_by("job:1")).await.unwrap_err();
    let missing = submit(&ann, "b", judged_by("job:99")).await.unwrap_err();
    assert!(private.message.contains("no model of yours"), "{}", private.message);
    assert_eq!((private.code, private.message), (missing.code, missing.message));
    let moving = submit(&admin, "c", judged_by("job:last")).await.unwrap_err();
    assert!(moving.message.contains("write job:1"), "{}", moving.message);
    admin.share(JobId(1), &name, false).await.unwrap();
    assert_eq!(submit(&ann, "d", judged_by("job:1")).await.unwrap(), JobId(2));
    agent.started().await;

    let ask = async |client: &Client, attempt: u32, model: &str| {
        let request = v1::GradeRequest { job: 2, attempt, model: model.into(), body: b"{}".into() };
        grade_for_job(client, request).await.map(|reply| reply.status).map_err(|error| error.code)
    };
    // The request passes all checks of rights, and then finds no GPU for the server.
    assert_eq!(ask(&desk, 1, "job:1").await, Err(ErrorCode::Invalid));
    assert_eq!(ask(&other, 1, "job:1").await, Err(ErrorCode::Refused));
    assert_eq!(ask(&desk, 2, "job:1").await, Err(ErrorCode::Refused));
    assert_eq!(ask(&desk, 1, "base:1").await, Err(ErrorCode::Denied));
    admin.share(JobId(1), &name, true).await.unwrap();
    assert_eq!(ask(&desk, 1, "job:1").await, Ok(404));
    admin.share(JobId(1), &name, false).await.unwrap();
    admin.revoke_user(&name).await.unwrap();
    assert_eq!(ask(&desk, 1, "job:1").await, Err(ErrorCode::Denied));
    agent.report(2, 1, started(30)).await;
    agent.report(2, 1, finished(artifact(&admin, folder, ArtifactKind::Adapter, 30).await)).await;
    assert_eq!(ask(&desk, 1, "job:1").await, Err(ErrorCode::Refused));
}
