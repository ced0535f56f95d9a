//! Lists, names and the overview: their replies and their sizes.

use axum::extract::Request;
use fleetune_proto::Client;
use fleetune_shared::sweep_view::TrialCounts;
use fleetune_shared::view_query::{Candidates, GroupFilter, GroupKind, Importances, NameQuery};
use fleetune_shared::{JobId, JobSpec, PipelineSpec, RequestId, StageSpec, StageWork, SweepChange};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tower::ServiceExt;

use crate::rig::{Rig, spec, submit, sweep};

/// Submits and cancels a job whose sweep is only a name on it.
async fn ended_sweep(client: &Client, job: &JobSpec, name: &str) -> JobId {
    let trial = JobSpec { sweep: Some(name.into()), ..job.clone() };
    let id = submit(client, name, trial).await.unwrap();
    client.cancel(id).await.unwrap();
    id
}

fn named(name: &str) -> NameQuery {
    NameQuery { kind: GroupKind::Sweep, name: name.into(), user: None }
}

async fn get(client: &Client, path: &str) -> Value {
    let request = Request::get(path).body(tonic::body::Body::empty()).unwrap();
    let body = client.channel().oneshot(request).await.unwrap().into_body();
    serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap()
}

/// Returns the bytes of the replies behind `top`, `last`, a name and the first page of a list.
async fn reply_bytes(client: &Client) -> [usize; 4] {
    let first = GroupFilter { limit: Some(2), ..GroupFilter::default() };
    [
        json!(client.overview().await.unwrap()),
        json!(client.last_job(Candidates::All).await.unwrap()),
        json!(client.find_name(&named("last")).await.unwrap()),
        json!(client.sweep_page(&first).await.unwrap()),
    ]
    .map(|reply| reply.to_string().len())
}

#[tokio::test]
async fn replies_do_not_grow_with_stored_sweeps_and_lists_have_all_of_them() {
    let rig = Rig::start().await;
    let client = rig.client();
    let job = spec(&client, rig.folder.path(), "job").await;
    let mut sizes = Vec::new();
    for numbers in [10..13, 13..35] {
        for number in numbers {
            Box::pin(ended_sweep(&client, &job, &format!("s{number}"))).await;
        }
        sizes.push(Box::pin(reply_bytes(&client)).await);
    }
    // Only numbers get a digit more.
    assert!(sizes[0].iter().zip(&sizes[1]).all(|(few, many)| *many <= few + 8), "{sizes:?}");

    // Whole sweeps take two pages.
    let all = client.whole_sweeps(&GroupFilter::default()).await.unwrap();
    assert_eq!((all.groups.len(), all.total), (25, 25));

    let released = get(&client, "/api/sweeps").await;
    assert_eq!(released["sweeps"][24]["trials"][0]["job"], 1);
    let first = get(&client, "/api/sweeps?limit=24").await;
    assert_eq!(first["sweeps"][0].get("trials"), None);
    assert_eq!(first["sweeps"][0]["trial_counts"]["lost"], 0, "a cancelled trial is not lost");
    let path = format!("/api/sweeps?limit=24&after={}", first["next"].as_str().unwrap());
    let second = get(&client, &path).await;
    assert_eq!(second["sweeps"][0]["name"], "s10");
    assert_eq!(second["next"], Value::Null);
    rig.stop().await;
}

#[tokio::test]
async fn names_lists_and_the_overview_follow_the_work() {
    let rig = Rig::start().await;
    let client = rig.client();
    let job = JobSpec { user: "ann".into(), ..spec(&client, rig.folder.path(), "job").await };
    for name in ["a", "a-2", "a-x"] {
        Box::pin(ended_sweep(&client, &job, name)).await;
    }
    let find = async |query: NameQuery| {
        let found = Box::pin(client.find_name(&query)).await.unwrap();
        found.map(|it| (it.name, it.earlier))
    };
    let last_of = |user: &str| NameQuery { user: Some(user.into()), ..named("last") };
    assert_eq!(find(named("a")).await, Some(("a".into(), None)), "`a-2` has its own name");
    assert_eq!(find(named("b")).await, None);
    assert_eq!(find(last_of("ann")).await, Some(("a-x".into(), None)));
    assert_eq!(find(last_of("bob")).await, None);
    let last = client.last_job(Candidates::Models).await.unwrap();
    assert_eq!(last.map(|job| job.id), Some(JobId(3)));
    assert_eq!(client.last_job(Candidates::Generations).await.unwrap(), None);

    let grid = sweep(&job, "test_split_size: 0.1\nsweep: {parameters: {r: [2, 4, 8]}}");
    let name = client.start_sweep(&RequestId("grid".into()), grid).await.unwrap();
    let work = StageWork::Job { spec: Box::new(job.clone()) };
    let stages = vec![StageSpec { name: "stage".into(), needs: Vec::new(), work }];
    let pipeline = PipelineSpec { name: "steps".into(), user: String::new(), stages };
    client.start_pipeline(&RequestId("steps".into()), pipeline).await.unwrap();
    let overview = Box::pin(client.overview()).await.unwrap();
    assert_eq!(Vec::from_iter(overview.sweeps.iter().map(|it| &*it.name)), ["sweep", "a-x"]);
    assert_eq!(Vec::from_iter(overview.pipelines.iter().map(|it| &*it.name)), ["steps"]);
    let filter = GroupFilter { limit: Some(2), ..GroupFilter::default() };
    let page = client.sweep_page(&filter).await.unwrap();
    let rest = GroupFilter { after: page.next, ..GroupFilter::default() };
    let rest = client.sweep_page(&rest).await.unwrap().map(|it| it.name);
    assert_eq!(rest.groups, ["a-2", "a"]);
    assert_eq!((rest.total, rest.next), (4, None));
    let stated = client.sweep_with(&name, Importances::Omitted).await.unwrap();
    let waiting = TrialCounts { waiting: 3, ..TrialCounts::default() };
    assert_eq!(stated.trial_counts, Some(waiting));
    assert_eq!(stated.can_retry, Some(false));

    assert_eq!(get(&client, "/api/fleet").await["pipelines"][0]["name"], "steps");
    client.change_sweep(&name, SweepChange::Cancel).await.unwrap();
    client.cancel_pipeline("steps").await.unwrap();
    let overview = Box::pin(client.overview()).await.unwrap();
    assert_eq!((overview.sweeps.len(), overview.pipelines.len()), (1, 0));
    assert_eq!(get(&client, "/api/fleet").await["pipelines_total"], 0);
    let listed = get(&client, "/api/pipelines?limit=1").await;
    assert_eq!(listed["pipelines"][0]["phase"], "cancelled");
    let rest = get(&client, "/api/pipelines?after=0:steps").await;
    assert_eq!(rest["pipelines"], Value::Array(Vec::new()));
    rig.stop().await;
}
