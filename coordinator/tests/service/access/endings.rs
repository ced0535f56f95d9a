//! Every way to end access ends it on every interface.

use std::time::Duration;

use fleetune_proto::client::access::enroll_in;
use fleetune_proto::tls::{Authority, Proof};
use fleetune_proto::{ErrorCode, v1};
use fleetune_shared::{JobId, Role};
use prost::Message as _;
use tonic::Code;

use super::{KEY, Reply, Sender, join_token};
use crate::agent::{FakeAgent, offer};
use crate::rig::{GIB, Rig, spec, submit, upload};

const OTHER_KEY: &str = "00000000-0000-4000-8000-000000000002";

/// Opens every stream about job 1, and then every stream about all jobs.
async fn streams(sender: &Sender) -> Vec<(&'static str, Reply)> {
    let mut replies = Vec::new();
    for (route, body) in [
        ("Jobs/Watch", br#"{"job": 1, "logs": true}"#.to_vec()),
        ("Jobs/Logs", br#"{"job": 1, "follow": true}"#.to_vec()),
        ("GET /events/jobs/1?step=0&lines=0", Vec::new()),
        ("Jobs/WatchMany", b"[1]".to_vec()),
        ("GET /events/fleet", Vec::new()),
    ] {
        let reply = sender.send(route, &body, &[]).await;
        assert!(reply.status == 200 && !reply.is_refusal(), "{route}");
        replies.push((route, reply));
    }
    replies
}

#[tokio::test]
async fn open_streams_end_with_the_permission() {
    for way in ["revoke", "replace", "unshare"] {
        let rig = Rig::start_secured().await;
        let (admin, name) = (rig.client(), "eve".parse().unwrap());
        let job = spec(&admin, rig.folder.path(), "job").await;
        let id = submit(&admin, "r", job.clone()).await.unwrap();
        let eve = Sender::user(&rig, "eve", Role::Viewer).await;
        admin.share(id, &name, false).await.unwrap();
        let mut open = streams(&eve).await;
        match way {
            "revoke" => admin.revoke_user(&name).await.unwrap(),
            "replace" => drop(admin.create_user(&name, Role::Viewer).await.unwrap()),
            _ => {
                admin.share(id, &name, true).await.unwrap();
                let (_, mut fleet) = open.pop().unwrap();
                for _ in 0..3 {
                    assert!(fleet.next().await.is_some(), "the fleet is still visible");
                }
                open.pop();
            }
        }
        submit(&admin, "later", fleetune_shared::JobSpec { name: "afterwards".into(), ..job })
            .await
            .unwrap();
        for (route, reply) in &mut open {
            let rest = String::from_utf8_lossy(&reply.rest().await).into_owned();
            assert!(!rest.contains("afterwards"), "{way}: {route}");
            assert!(route.starts_with("GET") || reply.is_refusal(), "{way}: {route}");
        }
        let ended = rig.audit().into_iter().filter(|line| line["who"] == "user eve").count();
        assert_eq!(ended, open.len(), "{way}");
    }
}

#[tokio::test]
async fn a_download_ends_with_the_permission() {
    let rig = Rig::start_secured().await;
    let (admin, bytes) = (rig.client(), 24 << 20);
    let mut job = spec(&admin, rig.folder.path(), "job").await;
    job.inputs[0].file = upload(&admin, rig.folder.path(), "rows.jsonl", &"x".repeat(bytes)).await;
    let request = v1::GetRequest { hash: job.inputs[0].file.blob.0.to_vec(), offset: 0, length: 0 };
    let (id, name) = (submit(&admin, "r", job).await.unwrap(), "eve".parse().unwrap());
    let eve = Sender::user(&rig, "eve", Role::Viewer).await;
    admin.share(id, &name, false).await.unwrap();
    let mut reply = eve.send("Blobs/Get", &request.encode_to_vec(), &[]).await;
    admin.share(id, &name, true).await.unwrap();
    let mut received = 0;
    while let Some(part) = reply.next().await {
        received += part.len();
    }
    assert!(reply.is_refusal() && received < bytes, "{received} bytes");
}

async fn session(sender: &Sender, key: &str) -> Result<FakeAgent, Code> {
    let joined = FakeAgent::join_by(&sender.client, "desk", (key, 0), offer(GIB), &[]).await;
    joined.map_err(|status| status.code())
}

#[tokio::test]
async fn a_revoked_machine_stays_out_and_its_replacement_gets_its_jobs() {
    let rig = Rig::start_secured().await;
    let (admin, name, token) = (rig.client(), "desk".parse().unwrap(), join_token(&rig, 5).await);
    let old = Sender::enroll(&rig, "desk", KEY, &token, true).await.unwrap();
    let mut agent = session(&old, KEY).await.unwrap();
    submit(&admin, "r", spec(&admin, rig.folder.path(), "job").await).await.unwrap();
    agent.started().await;
    admin.revoke_agent(&name).await.unwrap();
    assert!(agent.next().await.is_none());
    assert_eq!(admin.job(JobId(1)).await.unwrap().phase.as_str(), "queued");
    for name in ["desk", "other"] {
        assert!(
            Sender::enroll(&rig, name, KEY, &token, true).await.is_err(),
            "its token has ended"
        );
    }

    let new = Sender::agent(&rig, "desk", OTHER_KEY).await;
    assert_eq!(session(&new, OTHER_KEY).await.unwrap().started().await.attempt, 2);
    for key in [KEY, OTHER_KEY] {
        assert_eq!(session(&old, key).await.err(), Some(Code::Unauthenticated));
    }
    assert!(old.send("Blobs/Stat", &[], &[]).await.is_refusal());
    assert!(Sender::enroll(&rig, "desk", KEY, &token, false).await.is_err());
}

#[tokio::test]
async fn a_copy_of_an_agents_folder_gains_nothing_from_its_new_admission() {
    let rig = Rig::start_secured().await;
    let (first, second) = (join_token(&rig, 1).await, join_token(&rig, 1).await);
    let copy = Sender::enroll(&rig, "desk", KEY, &first, true).await.unwrap();
    rig.client().revoke_agent(&"desk".parse().unwrap()).await.unwrap();
    Sender::enroll(&rig, "desk", KEY, &second, true).await.unwrap();
    assert_eq!(session(&copy, KEY).await.err(), Some(Code::Unauthenticated));
    assert!(Sender::enroll(&rig, "desk", KEY, &first, false).await.is_err());
    let stranger = Sender::with(&rig, Proof::None).client;
    assert!(stranger.enroll(&"desk".parse().unwrap(), KEY, None).await.is_err());
    let renewed = Sender::enroll(&rig, "desk", KEY, &second, false).await.unwrap();
    assert!(session(&renewed, KEY).await.is_ok());
}

#[tokio::test]
async fn an_agent_of_1ada988_renews_with_its_key_alone() {
    let rig = Rig::start_secured().await;
    let (client, name) = (Sender::with(&rig, Proof::None).client, "desk".parse().unwrap());
    client.enroll(&name, KEY, Some(&join_token(&rig, 1).await.secret)).await.unwrap();
    let renewed = client.enroll(&name, KEY, None).await.unwrap();
    let sender = Sender::with(&rig, Proof::Certificate { chain: renewed.chain, key: renewed.key });
    assert!(session(&sender, KEY).await.is_ok());
    assert_eq!(client.enroll(&name, OTHER_KEY, None).await.unwrap_err().code, ErrorCode::Denied);
}

#[tokio::test]
async fn a_new_authority_ends_all_access() {
    let rig = Rig::start_secured().await;
    let (token, unused) = (join_token(&rig, 1).await, join_token(&rig, 1).await);
    Sender::enroll(&rig, "desk", KEY, &token, true).await.unwrap();
    let secret = Sender::user(&rig, "ann", Role::Admin).await.secret.unwrap();
    let rig = rig.restart().await;
    assert!(Sender::with(&rig, Proof::Secret(secret.clone())).client.who_am_i().await.is_ok());
    let (folder, settings) = rig.stop().await;
    std::fs::remove_file(folder.path().join("authority.key")).unwrap();
    // As after a start that was killed before it had written to the log.
    Authority::open(folder.path()).unwrap();
    let rig = Rig::start_in(folder, settings).await;
    let ann = Sender::with(&rig, Proof::Secret(secret));
    assert!(ann.send("GET /api/fleet", &[], &[]).await.is_refusal());
    assert!(Sender::enroll(&rig, "desk", KEY, &token, false).await.is_err());
    assert!(Sender::enroll(&rig, "new", KEY, &unused, true).await.is_err());
    assert_eq!(rig.client().identities().await.unwrap().users.len(), 1);
}

#[tokio::test]
async fn allocations_with_one_key_outlast_their_token_and_are_revoked_together() {
    let rig = Rig::start_secured().await;
    let (admin, client) = (rig.client(), Sender::with(&rig, Proof::None).client);
    let valid = Duration::from_secs(5);
    let (token, _) = admin.create_join_token(2, Some(valid)).await.unwrap();
    let joins = async |allocation: Option<u64>, name: &str, key: &str| {
        enroll_in(allocation, &client, &name.parse().unwrap(), key, &token.secret).await.is_ok()
    };
    assert!(joins(Some(1), "ann-1", KEY).await);
    tokio::time::sleep(valid + Duration::from_millis(100)).await;
    assert!(!joins(Some(2), "ann-2", OTHER_KEY).await && !joins(None, "ann-2", KEY).await);
    assert!(joins(Some(2), "ann-2", KEY).await);
    Sender::enroll(&rig, "ann-2", KEY, &token, false).await.unwrap();

    admin.revoke_agent(&"ann-2".parse().unwrap()).await.unwrap();
    assert!(admin.identities().await.unwrap().agents.is_empty());
    for name in ["ann-1", "ann-2", "ann-3"] {
        assert!(!joins(Some(3), name, KEY).await, "{name}");
    }
}
