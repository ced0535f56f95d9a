//! Clients that continue at another member.

use std::net::SocketAddr;
use std::time::Duration;

use fleetune_coordinator::Settings;
use fleetune_proto::client::AddressBook;
use fleetune_proto::v1::{self, agent_message::Message};
use fleetune_proto::waiting::Notices;
use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::JobId;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{Cluster, until};
use crate::agent::FakeAgent;
use crate::rig::{GIB, Rig, spec, submit};

/// Passes connections on to `target`. Once the token is cancelled, they stay open and are silent.
pub(super) async fn freezable(target: SocketAddr) -> (SocketAddr, CancellationToken) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let result = (listener.local_addr().unwrap(), CancellationToken::new());
    let frozen = result.1.clone();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let (mut far, frozen) = (TcpStream::connect(target).await.unwrap(), frozen.clone());
            tokio::spawn(async move {
                let copy = tokio::io::copy_bidirectional(&mut near, &mut far);
                if frozen.run_until_cancelled(copy).await.is_none() {
                    std::future::pending::<()>().await;
                }
            });
        }
    });
    result
}

fn url(rig: &Rig) -> String {
    format!("http://{}", rig.address)
}

/// Starts job 1 on an agent.
pub(super) async fn running(rig: &Rig) -> FakeAgent {
    let mut agent = FakeAgent::join_with(rig, "desk", "key", GIB, &[]).await.unwrap();
    let client = rig.client();
    submit(&client, "first", spec(&client, rig.folder.path(), "job").await).await.unwrap();
    agent.started().await;
    agent
}

#[tokio::test]
async fn a_stream_learns_of_later_members_and_continues_at_the_next_leader() {
    let first = Rig::start().await;
    let (agent, client) = (running(&first).await, first.client());
    let mut logs = client.logs(JobId(1), true);
    let mut next = async || logs.next().await.unwrap().unwrap().text;
    agent.log(1, 1, "one").await;
    assert_eq!(next().await, "one");
    let mut cluster = Cluster::around(first, 3).await;
    until("the members", async || (client.member_addresses().len() == 3).then_some(())).await;
    agent.log(1, 1, "two").await;
    assert_eq!(next().await, "two");
    cluster.stop(0).await;

    let agent =
        FakeAgent::join_with(&cluster.members[0], "desk", "key", GIB, &[(1, 1)]).await.unwrap();
    // All lines have one time. The last of these did not reach the first leader.
    for text in ["one", "two", "three"] {
        let line = v1::Log { job: 1, attempt: 1, at_ms: 1, text: text.into() };
        agent.say(Message::ResentLog(line)).await;
    }
    agent.log(1, 1, "four").await;
    assert_eq!([next().await, next().await], ["three", "four"]);
    let (mut stored, mut texts) = (client.logs(JobId(1), false), Vec::new());
    while let Some(line) = stored.next().await.unwrap() {
        texts.push(line.text);
    }
    assert_eq!(texts, ["one", "two", "three", "four"]);
}

#[tokio::test]
async fn a_frozen_address_is_left_long_before_its_connection_times_out() {
    let rig = Rig::start().await;
    let agent = running(&rig).await;
    let (proxy, frozen) = freezable(rig.address).await;
    let (spare, _) = freezable(rig.address).await;
    let connect = || Client::connect(&format!("{proxy},{spare}")).unwrap();
    agent.log(1, 1, "before").await;
    // On a busy machine the second address may answer first.
    let mut logs = until("a stream on the first address", async || {
        let client = connect();
        let mut logs = client.logs(JobId(1), true);
        assert_eq!(logs.next().await.unwrap().unwrap().text, "before");
        (client.current_address() == client.address()).then_some(logs)
    })
    .await;
    frozen.cancel();
    agent.log(1, 1, "after").await;
    // HTTP/2 gives up after 30 s.
    let line = timeout(Duration::from_secs(25), logs.next()).await.unwrap();
    assert_eq!(line.unwrap().unwrap().text, "after");
    assert_eq!(connect().agents().await.unwrap().len(), 1);
}

#[tokio::test]
async fn remembered_members_replace_a_dead_address_and_another_fleet_at_it() {
    let mut cluster = Cluster::start(3).await;
    let (home, given) = (TempDir::new().unwrap(), url(&cluster.members[2]));
    let command =
        || Client::connect(&given).unwrap().remembering(AddressBook::in_folder(home.path()));
    let client = command();
    submit(&client, "first", spec(&client, home.path(), "job").await).await.unwrap();
    assert_eq!(client.current_address(), url(&cluster.members[0]), "the leader is preferred");

    let (_old, settings) = cluster.stop(2).await;
    assert_eq!(command().job(JobId(1)).await.unwrap().name, "job");
    let folder = TempDir::new().unwrap();
    let settings = Settings { data_dir: folder.path().into(), join: None, ..settings };
    let _stranger = Rig::start_in(folder, settings).await;
    // The book is rewritten so that the stranger is asked first.
    let path = home.path().join("coordinators.json");
    let mut book: serde_json::Value =
        serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    book[0]["members"].as_array_mut().unwrap().sort_by_key(|url| *url != given);
    std::fs::write(&path, book.to_string()).unwrap();
    assert_eq!(command().job(JobId(1)).await.unwrap().name, "job");

    let leader = Client::connect(&url(&cluster.members[0])).unwrap();
    let leader = leader.remembering(AddressBook::in_folder(home.path()));
    cluster.stop(1).await;
    cluster.stop(0).await;
    let error = leader.agents().await.unwrap_err();
    assert!(error.message.contains(&format!("restored fleet does at {given}")), "{error}");
    let error = command().job(JobId(1)).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::NotFound, "only the new fleet is left: {error}");
    assert_eq!(command().addresses(), [given]);
}

#[tokio::test]
async fn all_connections_of_a_client_follow_a_fleet_that_shrinks_to_the_given_address() {
    let mut cluster = Cluster::start(2).await;
    let (session, first) = (cluster.members[1].client(), cluster.id(0).await);
    let transfers = until("a connection to the leader", async || {
        let client = session.with_own_connection().unwrap();
        client.agents().await.unwrap();
        (client.current_address() != client.address()).then_some(client)
    })
    .await;
    session.transfer_leadership(cluster.id(1).await).await.unwrap();
    session.remove_member(first).await.unwrap();
    cluster.members.remove(0).failure().await;
    until("one address", async || {
        session.agents().await.unwrap();
        (session.addresses().len() == 1).then_some(())
    })
    .await;
    transfers.agents().await.unwrap();
}

#[tokio::test]
async fn a_waiting_attempt_and_a_waiting_request_say_why() {
    let rig = Rig::start().await;
    let (agent, (sender, mut lines)) =
        (running(&rig).await, tokio::sync::mpsc::unbounded_channel());
    let client = rig.client().telling(Notices::lines(move |line| _ = sender.send(line.to_owned())));
    let shown = until("the attempt's wait", async || {
        agent
            .say(Message::Waiting(v1::Log { job: 1, attempt: 1, at_ms: 1, text: "disk".into() }))
            .await;
        client.job(JobId(1)).await.unwrap().waiting
    })
    .await;
    assert_eq!(shown, "disk");

    rig.stop().await;
    let told = async { while !lines.recv().await.unwrap().contains("nothing listens there") {} };
    tokio::select! {
        () = told => {}
        reply = client.agents() => panic!("silent until {reply:?}"),
    }
}
