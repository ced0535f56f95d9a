//! The page's list is searched and sorted over all jobs, by what its user may see.

use fleetune_proto::v1;
use fleetune_shared::{ByteSize, Role};
use serde_json::{Value, json};

use super::new_job::send;
use super::{KEY, Sender};
use crate::agent::{FakeAgent, offer, started};
use crate::rig::{Rig, spec, submit};

#[tokio::test]
async fn order_and_search_span_pages_and_reveal_nothing() {
    let rig = Rig::start_secured().await;
    let ann = Sender::user(&rig, "ann", Role::Submitter).await;
    let vic = Sender::user(&rig, "vic", Role::Viewer).await;
    let desk = Sender::agent(&rig, "desk", KEY).await;
    let offer = offer(ByteSize(1 << 30));
    let mut agent = FakeAgent::join_by(&desk.client, "desk", (KEY, 0), offer, &[]).await.unwrap();
    for (job, name, acc) in [(1, "b", Some(0.9)), (2, "C", None), (3, "a", Some(0.2))] {
        submit(&ann.client, name, spec(&ann.client, rig.folder.path(), name).await).await.unwrap();
        agent.started().await;
        let extra = acc.map(|acc| ("eval_acc".to_owned(), acc)).into_iter().collect();
        let metrics = Some(v1::StepMetrics { step: 5, extra, ..Default::default() });
        let metrics = v1::Metrics { job, attempt: 1, metrics };
        agent.say(v1::agent_message::Message::Metrics(metrics)).await;
        agent.report(job, 1, started(30)).await;
    }
    send(&ann, "POST /api/jobs/1/annotation", r#"{"add": ["x", "y"], "note": "Secret"}"#).await;
    send(&ann, "POST /api/jobs/3/annotation", r#"{"add": ["x"]}"#).await;
    let list = async |user, query| send(user, &format!("GET /api/jobs?{query}"), "").await;
    let ids = |page: Value| -> String {
        page["jobs"].as_array().unwrap().iter().map(|job| job["id"].to_string()).collect()
    };
    for (query, own, others) in [
        ("sort=-eval_acc", "132", "321"),
        ("sort=eval_acc", "312", "321"),
        ("sort=-eval_acc&limit=1", "1", "3"),
        ("sort=name&offset=1", "12", "12"),
        ("offset=9", "", ""),
        ("after=3&limit=1", "2", "2"),
        ("find=SECRET+ann", "1", ""),
        ("tag=x&sort=id", "13", ""),
        ("tag=x,y", "1", ""),
    ] {
        let found = [ids(list(&ann, query).await), ids(list(&vic, query).await)];
        assert_eq!(found, [own, others], "{query}");
    }
    let names = |page: Value| json!([page["tags"], page["metrics"], page["jobs"][0]["metrics"]]);
    let own = json!([["x", "y"], {"eval_acc": "maximize"}, {"eval_acc": 0.2}]);
    assert_eq!(names(list(&ann, "limit=1").await), own);
    assert_eq!(names(list(&vic, "limit=1").await), json!([[], {}, {}]));
    assert!(list(&ann, "sort=acc").await["error"].to_string().contains("such as eval_loss"));
}
