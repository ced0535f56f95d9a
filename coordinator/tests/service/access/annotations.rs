//! Tags and notes on a fleet with logins.

use fleetune_shared::Role;
use fleetune_shared::view::JobFilter;

use super::Sender;
use crate::rig::{Rig, spec, submit};

#[tokio::test]
async fn only_readers_see_tags_or_find_jobs_by_them() {
    let rig = Rig::start_secured().await;
    let ann = Sender::user(&rig, "ann", Role::Submitter).await;
    let bob = Sender::user(&rig, "bob", Role::Submitter).await.client;
    let job = spec(&ann.client, rig.folder.path(), "job").await;
    let id = submit(&ann.client, "job", job).await.unwrap();
    for (body, status) in [
        (r#"{"add": ["a"], "note": "n"}"#, 200),
        (r#"{"add": ["a b"]}"#, 400),
        (r#"{"tags": []}"#, 400),
    ] {
        let reply = ann.send("POST /api/jobs/1/annotation", body.as_bytes(), &[]).await;
        assert_eq!(reply.status, status, "{body}");
    }
    let tagged = || bob.jobs(JobFilter { tags: vec!["a".into()], ..JobFilter::default() });
    assert_eq!(tagged().await.unwrap().total, 0);
    assert!(bob.jobs(JobFilter::default()).await.unwrap().jobs[0].annotation.is_empty());
    ann.client.share(id, &"bob".parse().unwrap(), false).await.unwrap();
    assert_eq!(tagged().await.unwrap().jobs[0].annotation.note, "n");
}
