//! Limits and usage on a fleet with logins.

use fleetune_proto::client::Outcome;
use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::{
    JobSpec, Limits, LimitsChange, PipelineSpec, RequestId, Role, StageWork, UsageFilter,
};

use super::{KEY, Sender};
use crate::agent::{FakeAgent, offer};
use crate::rig::{GIB, Rig, spec, submit, sweep};

fn change(user: Option<&str>, priority_max: i32) -> LimitsChange {
    let set = Limits { priority_max: Some(priority_max), ..Limits::default() };
    LimitsChange { user: user.map(|name| name.parse().unwrap()), set, ..LimitsChange::default() }
}

#[tokio::test]
async fn no_request_gets_past_the_limit_of_priority() {
    let rig = Rig::start_secured().await;
    let ann = Sender::user(&rig, "ann", Role::Submitter).await.client;
    rig.client().change_limits(change(None, 5)).await.unwrap();
    rig.client().change_limits(change(Some("bob"), 99)).await.unwrap();
    assert_eq!(rig.audit().pop().unwrap()["subject"], "user bob: priority_max 99");
    assert_eq!(
        rig.client().change_limits(change(None, -1)).await.unwrap_err().code,
        ErrorCode::Invalid
    );
    let rig = rig.restart().await;

    let job = spec(&ann, rig.folder.path(), "job").await;
    let urgent = JobSpec { priority: 6, ..job.clone() };
    let request = || RequestId(uuid::Uuid::new_v4().to_string());
    let outcomes = ann.submit(&request(), std::slice::from_ref(&urgent)).await.unwrap();
    let [Outcome::Refused(why)] = &outcomes[..] else { panic!("{outcomes:?}") };
    let as_bob = JobSpec { user: "bob".into(), ..urgent.clone() };
    assert_eq!(submit(&ann, "bob", as_bob).await.unwrap_err().code, ErrorCode::Denied);

    let id = submit(&ann, "fine", job.clone()).await.unwrap();
    let mut messages = vec![why.summary.clone(), ann.plan(&urgent).await.unwrap().summary];
    messages.push(ann.set_priority(id, 6).await.unwrap_err().message);
    let sweeps = [
        "priority: 6\nsweep: {parameters: {r: [4, 8]}}",
        "sweep: {parameters: {priority: [1, 6]}}",
        "sweep: {strategy: random, max_trials: 1, parameters: {priority: {min: 0, max: 6}}}",
    ];
    for keys in sweeps {
        messages.push(ann.start_sweep(&request(), sweep(&job, keys)).await.unwrap_err().message);
    }
    // The user of a stage does not count, only that of its pipeline.
    let stages = [
        StageWork::Job { spec: Box::new(JobSpec { user: "bob".into(), ..urgent }) },
        StageWork::Sweep { spec: Box::new(sweep(&job, sweeps[1])) },
    ];
    for work in stages {
        let mut pipeline: PipelineSpec = super::visibility::pipeline(&job);
        pipeline.stages[0].work = work;
        messages.push(ann.start_pipeline(&request(), pipeline).await.unwrap_err().message);
    }
    for message in messages {
        assert!(message.contains("is above the limit of 5 for `ann`"), "{message}");
    }
}

#[tokio::test]
async fn only_admins_see_the_limits_and_usage_of_others() {
    let rig = Rig::start_secured().await;
    let desk = Sender::agent(&rig, "desk", KEY).await;
    let mut agent =
        FakeAgent::join_by(&desk.client, "desk", (KEY, 0), offer(GIB), &[]).await.unwrap();
    let mut users = Vec::new();
    for name in ["ann", "bob"] {
        let client = Sender::user(&rig, name, Role::Submitter).await.client;
        rig.client().change_limits(change(Some(name), 1)).await.unwrap();
        submit(&client, name, spec(&client, rig.folder.path(), name).await).await.unwrap();
        agent.started().await;
        users.push(client);
    }
    let seen = async |client: &Client| {
        let limits = client.limits().await.unwrap().users.into_iter();
        let limits: Vec<_> = limits.map(|row| (row.user, row.gpus_in_use)).collect();
        let usage = client.usage(UsageFilter::default()).await.unwrap().rows.into_iter();
        (limits, usage.map(|row| row.user.unwrap()).collect::<Vec<_>>())
    };
    assert_eq!(seen(&users[0]).await, (vec![("ann".into(), 1)], vec!["ann".into()]));
    let (limits, usage) = seen(&rig.client()).await;
    assert_eq!((limits.len(), usage), (2, vec!["ann".into(), "bob".into()]));
    let of_bob = UsageFilter { user: Some("bob".into()), ..UsageFilter::default() };
    assert_eq!(users[0].usage(of_bob).await.unwrap_err().code, ErrorCode::Denied);
}
