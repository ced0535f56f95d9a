//! Tags that protect jobs, sizes by user, and the warning about a filling disk.

use std::time::Duration;

use fleetune_coordinator::Settings;
use fleetune_coordinator::rules::CoordinatorRules;
use fleetune_proto::client::Remarks;
use fleetune_proto::client::disk_use::stored_bytes;
use fleetune_proto::disk_warning::DiskWarning;
use fleetune_proto::health::ProblemKind;
use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::stored_bytes::StoredKind;
use fleetune_shared::{AnnotationChange, ByteSize, JobId, JobSelection, NotifyTarget, Role};
use tempfile::TempDir;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;

use crate::agent::FakeAgent;
use crate::cluster::{Cluster, until};
use crate::removal::{only, train};
use crate::rig::{GIB, Rig, spec, submit};

fn keeps_paper() -> CoordinatorRules {
    CoordinatorRules { keep_tags: ["paper".to_owned()].into(), ..CoordinatorRules::default() }
}

async fn start(folder: TempDir, settings: Settings, rules: CoordinatorRules) -> Rig {
    Rig::try_start_with(folder, settings, rules).await.unwrap()
}

async fn tag(client: &Client, job: JobId) {
    let change = AnnotationChange { add: vec!["paper".into()], ..AnnotationChange::default() };
    client.annotate(job, change).await.unwrap();
}

#[tokio::test]
async fn a_tagged_result_outlasts_removals_and_the_retention_time() {
    let rig = Rig::start().await;
    let (client, path) = (rig.client(), rig.folder.path().to_owned());
    let mut agent = FakeAgent::join(&rig, "bench-1", GIB).await;
    let (paper, result) = train(&rig, &mut agent, spec(&client, &path, "paper").await, 30).await;
    let (other, _) = train(&rig, &mut agent, spec(&client, &path, "other").await, 31).await;
    tag(&client, paper).await;
    drop(agent);
    let (folder, mut settings) = rig.stop().await;
    settings.keep_results = Some(Duration::from_millis(1));
    let rig = start(folder, settings, keeps_paper()).await;
    let client = rig.client();

    let error = client.remove_files(&only(paper), false).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::Refused);
    assert!(error.message.contains("--remove paper"), "{error}");
    // A removal starts the clean-up, which takes the other job's result.
    let third = submit(&client, "third", spec(&client, &path, "third").await).await.unwrap();
    client.cancel(third).await.unwrap();
    client.remove_jobs(&only(third), false).await.unwrap();
    until("the expiry", async || client.job(other).await.unwrap().files_removed_ms).await;

    let ended = JobSelection { ended_before_ms: Some(u64::MAX), ..JobSelection::default() };
    let (removal, remarks) = Remarks::collect(Box::pin(client.remove_jobs(&ended, false))).await;
    assert_eq!(Vec::from_iter(removal.unwrap().jobs), [other]);
    assert_eq!(remarks.warnings, ["jobs with a tag of --keep-tag stay: 1"]);
    assert_eq!(client.job(paper).await.unwrap().artifact, Some(result));

    let rig = rig.restart().await;
    let shown = rig.client().job(paper).await.unwrap().retention.unwrap();
    assert_eq!(shown.kept_by.as_deref(), Some("the tag `paper`"), "after a start without the tag");
    rig.client().remove_jobs(&only(paper), false).await.unwrap();
    rig.stop().await;
}

#[tokio::test]
async fn the_rules_of_a_follower_count_and_its_tag_outlasts_it() {
    let mut cluster = Cluster::start(2).await;
    let folder = TempDir::new().unwrap();
    let settings = cluster.join_settings(&folder).await;
    let disk_warning = DiskWarning::Below(ByteSize(u64::MAX));
    cluster
        .members
        .push(start(folder, settings, CoordinatorRules { disk_warning, ..keeps_paper() }).await);
    cluster.settled(3).await;
    let (client, follower) = (cluster.members[0].client(), cluster.id(2).await);
    let health = client.health().await.unwrap();
    let filling = health.problems().filter(|(_, it)| it.kind == ProblemKind::Filling);
    assert_eq!(Vec::from_iter(filling.map(|(member, _)| member.id)), [follower]);

    let spec = spec(&client, cluster.members[0].folder.path(), "paper").await;
    let job = submit(&client, "paper", spec).await.unwrap();
    client.cancel(job).await.unwrap();
    tag(&client, job).await;
    assert_eq!(client.remove_jobs(&only(job), true).await.unwrap_err().code, ErrorCode::Refused);
    let _stopped = cluster.stop(2).await;
    until("the loss of the link", async || {
        let view = client.members().await.ok()?;
        view.members.iter().any(|member| !member.reachable).then_some(())
    })
    .await;
    assert_eq!(client.remove_jobs(&only(job), true).await.unwrap_err().code, ErrorCode::Refused);
}

#[tokio::test]
async fn a_webhook_hears_of_a_filling_disk() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (folder, mut settings) = Rig::start().await.stop().await;
    let url = format!("http://{}/hook", listener.local_addr().unwrap());
    settings.notify = vec![NotifyTarget::Webhook(url.into())];
    let disk_warning = DiskWarning::Below(ByteSize(u64::MAX));
    let rig =
        start(folder, settings, CoordinatorRules { disk_warning, ..CoordinatorRules::default() })
            .await;
    let receive = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = Vec::new();
        while !String::from_utf8_lossy(&request).contains("its disk is filling up") {
            assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0, "{request:?}");
        }
    };
    tokio::time::timeout(Duration::from_secs(60), receive).await.unwrap();
    rig.stop().await;
}

#[tokio::test]
async fn only_an_admin_sees_the_bytes_of_others() {
    let rig = Rig::start_secured().await;
    let admin = rig.client();
    let mut clients = Vec::new();
    for name in ["ann", "bob"] {
        let token = admin.create_user(&name.parse().unwrap(), Role::Submitter).await.unwrap();
        let client = Client::connect_with(&rig.login().unwrap().address, token.into()).unwrap();
        submit(&client, name, spec(&client, rig.folder.path(), name).await).await.unwrap();
        clients.push(client);
    }
    // Both jobs have one file, as their model and their data.
    let all = stored_bytes(&admin).await.unwrap();
    let own = stored_bytes(&clients[1]).await.unwrap();
    assert_eq!(Vec::from_iter(own.users.keys()), ["bob"]);
    let model = own.users["bob"][&StoredKind::Models];
    assert_eq!(
        (all.users["ann"][&StoredKind::Models], all.kinds()[&StoredKind::Models]),
        (model, model)
    );
    rig.stop().await;
}
