//! Lists of results have what is shared with the visitor, and a job names its readers.

use fleetune_proto::v1::{self, report::Change};
use fleetune_shared::{ArtifactKind, JobId, Role, TrainSummary};

use super::new_job::send;
use super::{KEY, Sender};
use crate::agent::{FakeAgent, offer, started};
use crate::rig::{GIB, Rig, artifact, spec, submit};

#[tokio::test]
async fn the_list_of_results_has_shared_ones_on_request() {
    let rig = Rig::start_secured().await;
    let ann = Sender::user(&rig, "ann", Role::Submitter).await;
    let bob = Sender::user(&rig, "bob", Role::Submitter).await;
    let admin = Sender::user(&rig, "root", Role::Admin).await;
    let desk = Sender::agent(&rig, "desk", KEY).await;
    let mut agent =
        FakeAgent::join_by(&desk.client, "desk", (KEY, 0), offer(GIB), &[]).await.unwrap();
    for (job, user) in [(1, &ann), (2, &bob), (3, &bob)] {
        let spec = spec(&user.client, rig.folder.path(), "job").await;
        submit(&user.client, &job.to_string(), spec).await.unwrap();
        agent.started().await;
        agent.report(job, 1, started(30)).await;
        let result = artifact(&desk.client, rig.folder.path(), ArtifactKind::Adapter, 30).await;
        let summary = Some(TrainSummary::default().into());
        let finished = v1::Finished { artifact: Some(result.into()), summary };
        agent.report(job, 1, Change::Finished(finished)).await;
        send(user, &format!("POST /api/jobs/{job}/annotation"), r#"{"add": ["x"]}"#).await;
    }
    send(&bob, "POST /api/jobs/2/annotation", r#"{"add": ["prod"]}"#).await;
    bob.client.share(JobId(2), &"ann".parse().unwrap(), false).await.unwrap();

    let list = async |user, query| send(user, &format!("GET /api/results?{query}"), "").await;
    for (user, query, ids, total) in [
        (&ann, "", "1", 1),
        (&ann, "shared=true", "21", 2),
        (&ann, "shared=true&tag=x", "21", 2),
        (&ann, "shared=true&tag=x,prod", "2", 1),
        (&ann, "shared=true&limit=1", "2", 2),
        (&ann, "shared=true&offset=1", "1", 2),
        (&ann, "shared=true&kind=adapter,rows&days=1", "21", 2),
        (&ann, "shared=true&kind=report", "", 0),
        (&ann, "shared=true&days=0", "", 0),
        (&admin, "", "321", 3),
        (&admin, "limit=1&offset=1", "2", 3),
    ] {
        let page = list(user, query).await;
        let jobs = page["jobs"].as_array().unwrap();
        let found: String = jobs.iter().map(|job| job["id"].to_string()).collect();
        assert_eq!((found.as_str(), page["total"].as_u64()), (ids, Some(total)), "{query}");
        assert!(jobs.iter().all(|job| job["result_kind"] == "adapter"), "{page}");
    }
    assert!(list(&ann, "kind=lora").await["error"].to_string().contains("expected one of adapter"));
}

#[tokio::test]
async fn a_share_needs_a_user_and_only_readers_see_the_readers() {
    let rig = Rig::start_secured().await;
    let ann = Sender::user(&rig, "ann", Role::Submitter).await.client;
    let bob = Sender::user(&rig, "bob", Role::Submitter).await.client;
    let vic = Sender::user(&rig, "vic", Role::Viewer).await.client;
    submit(&bob, "job", spec(&bob, rig.folder.path(), "job").await).await.unwrap();
    let share = async |user: &str, undo| bob.share(JobId(1), &user.parse().unwrap(), undo).await;
    share("ann", false).await.unwrap();
    share("eve", true).await.unwrap();
    let refusal = share("anne", false).await.unwrap_err().to_string();
    assert!(refusal.contains("the fleet has no user `anne`"), "{refusal}");
    assert_eq!(ann.job(JobId(1)).await.unwrap().readers, ["ann"]);
    let listed = vic.jobs(Default::default()).await.unwrap().jobs;
    assert_eq!(listed[0].readers, [""; 0]);
}

#[tokio::test]
async fn a_share_outlasts_a_new_token_and_ends_with_its_user() {
    let rig = Rig::start_secured().await;
    let bob = Sender::user(&rig, "bob", Role::Submitter).await.client;
    let (ann, vic) = ("ann".parse().unwrap(), "vic".parse().unwrap());
    for user in ["ann", "vic"] {
        Sender::user(&rig, user, Role::Viewer).await;
    }
    let id = submit(&bob, "job", spec(&bob, rig.folder.path(), "job").await).await.unwrap();
    for user in [&ann, &vic] {
        bob.share(id, user, false).await.unwrap();
    }
    let renewed = Sender::user(&rig, "ann", Role::Viewer).await.client;
    renewed.job(id).await.unwrap();

    rig.client().revoke_user(&ann).await.unwrap();
    assert_eq!(bob.job(id).await.unwrap().readers, ["vic"]);
    bob.share(id, &ann, false).await.unwrap_err();
    let next = Sender::user(&rig, "ann", Role::Viewer).await.client;
    next.job(id).await.unwrap_err();

    // A new certificate authority removes the users and leaves their shares, as earlier releases did.
    let (folder, settings) = rig.stop().await;
    for name in ["authority.key", "authority.pem"] {
        std::fs::remove_file(settings.data_dir.join(name)).unwrap();
    }
    let rig = Rig::start_in(folder, settings).await;
    assert_eq!(rig.client().job(id).await.unwrap().readers, ["vic"]);
    let next = Sender::user(&rig, "vic", Role::Viewer).await.client;
    next.job(id).await.unwrap_err();
}
