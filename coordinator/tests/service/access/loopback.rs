//! A coordinator on loopback serves its own account, and everybody else by a token.

use fleetune_proto::client::judges::grade_for_job;
use fleetune_proto::tls::{Credentials, Fingerprint, Proof, Token, TokenKind};
use fleetune_proto::{Client, ErrorCode, v1};
use fleetune_shared::{ArtifactKind, JobId, JobSpec, Offer, Role};
use prost::Message as _;

use super::routes::{ALL, Row, requests, with_work};
use super::{KEY, Sender};
use crate::agent::{FakeAgent, finished, offer, started};
use crate::cluster::{Cluster, until};
use crate::rig::{GIB, Rig, artifact, spec, submit, variant};

const PROXY: (&str, &str) = ("x-forwarded-for", "192.0.2.7");

fn plain(address: &str) -> Sender {
    Sender { client: Client::connect(address).unwrap(), secret: None }
}

/// Returns a new user's token, and a client with it.
async fn user(rig: &Rig, name: &str, role: Role) -> (Token, Client) {
    let token = rig.client().create_user(&name.parse().unwrap(), role).await.unwrap();
    let client = Client::connect_with(&rig.address.to_string(), token.clone().into()).unwrap();
    (token, client)
}

/// Returns what the owner sees of the work, the users and the members.
async fn contents(rig: &Rig) -> String {
    let client = rig.client();
    let members = Vec::from_iter(client.members().await.unwrap().members.iter().map(|it| it.id));
    let job = client.job(JobId(1)).await.unwrap();
    let mut models = plain(&rig.address.to_string()).send("GET /api/registry", &[], &[]).await;
    let models: serde_json::Value = serde_json::from_slice(&models.rest().await).unwrap();
    format!("{members:?} {job:?} {:?} {}", client.identities().await.unwrap(), models["models"])
}

/// Sends every request. Only the routes that are open to all may answer, and without the fleet's data.
async fn assert_no_content(address: &str, rows: &[(String, Row)], headers: &[(&str, &str)]) {
    let stranger = plain(address);
    for (route, (_, body, allowed, _)) in rows {
        let mut reply = stranger.send(route, body, headers).await;
        assert_eq!(reply.is_refusal(), *allowed != ALL, "{route}: {:?}", reply.headers);
        let text = String::from_utf8_lossy(&reply.rest().await).into_owned();
        for private in ["qtype", "rows.jsonl", "PRIVATE KEY"] {
            assert!(!text.contains(private), "{route} has `{private}`");
        }
    }
}

/// Starts two coordinators with work, and has `visit` send all requests to each of them.
async fn assert_no_change(visit: impl AsyncFn(String, Vec<(String, Row)>)) {
    let cluster = Cluster::start(2).await;
    let leader = &cluster.members[0];
    let job = with_work(leader, &leader.client()).await;
    let before = contents(leader).await;
    let address = "http://127.0.0.1:9".into();
    let profile = Some(v1::MemberProfile { address, ..Default::default() });
    let join = v1::JoinClusterRequest { id: 7, profile, ..Default::default() }.encode_to_vec();
    for member in &cluster.members {
        let mut rows = requests(&job);
        rows.push(("Cluster/Join".into(), ("Cluster/Join", join.clone(), ALL, true)));
        visit(member.address.to_string(), rows).await;
        // A follower vouches for the owner.
        member.client().job(JobId(1)).await.unwrap();
    }
    assert_eq!(contents(leader).await, before);
    assert!(leader.audit().iter().any(|line| line["who"] == "stranger"));
}

#[tokio::test]
#[cfg(target_os = "linux")]
#[ignore = "needs root"]
async fn another_account_gets_no_content_and_no_change_by_any_route() {
    assert_no_change(async |address, rows| {
        let visit = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(assert_no_content(&address, &rows, &[]));
        };
        tokio::task::spawn_blocking(|| fleetune_test_support::as_other_account(visit))
            .await
            .unwrap();
    })
    .await;
}

#[tokio::test]
async fn a_proxy_of_the_owner_gets_no_content_and_no_change_by_any_route() {
    assert_no_change(async |address, rows| assert_no_content(&address, &rows, &[PROXY]).await)
        .await;
}

#[tokio::test]
async fn only_the_own_account_can_pose_as_a_member() {
    let rig = Rig::start().await;
    let view = rig.client().members().await.unwrap();
    let receiver = format!("{} {}", view.cluster, view.members[0].id);
    let headers = [
        ("fleetune-member", "0000000000000007"),
        ("fleetune-receiver", &receiver),
        ("fleetune-forwarded", r#"{"channel": "own_account"}"#),
        PROXY,
    ];
    let sender = plain(&rig.address.to_string());
    assert_eq!(sender.send("GET /api/jobs", &[], &headers[..3]).await.status, 200);
    assert_eq!(sender.send("GET /api/jobs", &[], &headers).await.status, 401);
}

#[tokio::test]
async fn a_token_gives_its_users_rights_with_and_without_tls_until_it_is_revoked() {
    let cluster = Cluster::start(2).await;
    let leader = &cluster.members[0];
    submit(&leader.client(), "own", spec(&leader.client(), leader.folder.path(), "own").await)
        .await
        .unwrap();
    let (token, _) = user(leader, "bob", Role::Viewer).await;
    let (key, cookie) = (format!("Bearer {token}"), format!("fleetune={}", token.secret));
    let ways = [
        vec![("authorization", key.as_str())],
        vec![("authorization", &key), PROXY],
        vec![("cookie", &cookie), PROXY],
    ];
    let statuses = async |member: &Rig, headers: &[(&str, &str)]| {
        let sender = plain(&member.address.to_string());
        let list = sender.send("GET /api/jobs", &[], headers).await.status;
        [list, sender.send("GET /api/jobs/1", &[], headers).await.status]
    };
    for member in &cluster.members {
        let bob = Client::connect_with(&member.address.to_string(), token.clone().into()).unwrap();
        assert_eq!(bob.who_am_i().await.unwrap(), ("bob".into(), Role::Viewer));
        assert_eq!(bob.job(JobId(1)).await.unwrap_err().code, ErrorCode::Denied);
        for headers in &ways {
            assert_eq!(statuses(member, headers).await, [200, 403], "{headers:?}");
        }
    }
    leader.client().revoke_user(&"bob".parse().unwrap()).await.unwrap();
    for headers in &ways {
        assert_eq!(statuses(leader, headers).await, [401, 401], "{headers:?}");
    }
    // Clients of OpenAI and of the hub send other keys, and a browser may have an old cookie.
    let other_key = format!("Bearer sk-{}", token.secret);
    for header in [("authorization", other_key.as_str()), ("cookie", &cookie)] {
        assert_eq!(statuses(leader, &[header]).await, [200, 200], "{header:?}");
    }
}

#[tokio::test]
async fn a_token_outlasts_a_restart_and_that_of_another_fleet_is_ignored() {
    let rig = Rig::start().await;
    let (token, _) = user(&rig, "bob", Role::Submitter).await;
    let rig = rig.restart().await;
    let ask = async |token: Token| {
        Client::connect_with(&rig.address.to_string(), token.into()).unwrap().who_am_i().await
    };
    let unknown = Token::new(TokenKind::User, token.authority);
    assert_eq!(ask(unknown).await.unwrap_err().code, ErrorCode::Denied);
    assert_eq!(ask(token).await.unwrap().0, "bob");
    let foreign = format!("Bearer {}", Token::new(TokenKind::User, Fingerprint::of(b"another")));
    let sender = plain(&rig.address.to_string());
    assert_eq!(sender.send("GET /api/jobs", &[], &[("authorization", &foreign)]).await.status, 200);
}

#[tokio::test]
async fn an_agent_of_another_account_joins_with_a_token() {
    let rig = Rig::start().await;
    let (token, address) = (super::join_token(&rig, 1).await, rig.address.to_string());
    let stranger = Credentials { authority: token.authority, proof: Proof::None };
    let client = Client::connect_with(&address, stranger.clone()).unwrap();
    let issued = client.enroll(&"desk".parse().unwrap(), KEY, Some(&token.secret)).await.unwrap();
    let desk = Client::connect_with(&address, issued.credentials(&stranger)).unwrap();
    let _agent = FakeAgent::join_by(&desk, "desk", (KEY, 0), offer(GIB), &[]).await.unwrap();
    assert!(rig.client().agents().await.unwrap()[0].connected);
    assert_eq!(desk.agents().await.unwrap_err().code, ErrorCode::Denied);
}

#[tokio::test]
async fn the_owners_agent_does_not_lend_its_rights_to_the_judge_of_a_user() {
    assert_judge_has_the_rights_of("bob").await;
}

#[test]
fn a_token_under_the_owners_name_has_only_its_role() {
    fleetune_test_support::in_child_process(&["USER=ann"], || {
        tokio::runtime::Runtime::new().unwrap().block_on(assert_judge_has_the_rights_of("ann"));
    });
}

async fn assert_judge_has_the_rights_of(name: &str) {
    let rig = Rig::start().await;
    let (owner, folder) = (rig.client(), rig.folder.path());
    let hello = v1::Hello {
        name: "desk".into(),
        key: KEY.into(),
        version: env!("CARGO_PKG_VERSION").into(),
        offer: Some(Offer { max_jobs_per_gpu: Some(1), ..offer(GIB) }.into()),
        ..v1::Hello::default()
    };
    let mut agent = FakeAgent::greet(&owner, hello).await.unwrap();
    let judge = JobSpec { user: "team".into(), ..spec(&owner, folder, "judge").await };
    submit(&owner, "1", judge.clone()).await.unwrap();
    agent.started().await;
    agent.report(1, 1, started(30)).await;
    agent.report(1, 1, finished(artifact(&owner, folder, ArtifactKind::Adapter, 30).await)).await;

    let (bob, name) = (user(&rig, name, Role::Submitter).await.1, name.parse().unwrap());
    let keys =
        "task: grpo\nmax_completion_length: 8\nrewards: [{judge: {model: 'job:1', rubric: Good}}]";
    let judged = variant(&judge, keys, &[]);
    owner.share(JobId(1), &name, false).await.unwrap();
    submit(&bob, "2", JobSpec { user: String::new(), ..judged.clone() }).await.unwrap();
    agent.started().await;
    let ask = async || {
        let request =
            v1::GradeRequest { job: 2, attempt: 1, model: "job:1".into(), body: b"{}".into() };
        grade_for_job(&owner, request).await.map(|reply| reply.status).map_err(|error| error.code)
    };
    // The request passes all checks of rights, and then finds no GPU for the server.
    assert_eq!(ask().await, Err(ErrorCode::Invalid));
    owner.share(JobId(1), &name, true).await.unwrap();
    assert_eq!(ask().await, Ok(404));
    owner.revoke_user(&name).await.unwrap();
    assert_eq!(ask().await, Err(ErrorCode::Denied));
    submit(&owner, "3", judged).await.unwrap();
}

#[tokio::test]
async fn a_users_notification_cannot_act_as_the_owner() {
    let rig = Rig::start().await;
    let job = spec(&rig.client(), rig.folder.path(), "own").await;
    let own = submit(&rig.client(), "1", job.clone()).await.unwrap();
    let (_, bob) = user(&rig, "bob", Role::Submitter).await;
    let keys = format!("notify: http://{}/api/jobs/{own}/cancel", rig.address);
    let notifying = submit(&bob, "2", variant(&job, &keys, &[])).await.unwrap();
    rig.client().cancel(notifying).await.unwrap();
    let is_refusal =
        |line: &serde_json::Value| line["who"] == "stranger" && line["action"] == "cancel";
    until("the notification is refused", async || rig.audit().into_iter().find(is_refusal)).await;
    assert!(!rig.client().job(own).await.unwrap().phase.is_final());
}
