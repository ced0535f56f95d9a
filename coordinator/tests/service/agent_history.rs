//! The history of an agent, and the message when it disappears.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::time::Duration;

use fleetune_coordinator::Settings;
use fleetune_proto::client::agent_histories::agent_histories;
use fleetune_shared::NotifyTarget;
use fleetune_shared::agent_history::{AgentHistoryQuery, IncidentKind};
use serde_json::Value;
use tempfile::TempDir;
use tokio::sync::oneshot;

use crate::agent::FakeAgent;
use crate::rig::{GIB, Rig};

/// Returns a webhook on loopback, and the body of its first request.
fn webhook() -> (NotifyTarget, oneshot::Receiver<Value>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, receiver) = oneshot::channel();
    std::thread::spawn(move || {
        let mut stream = BufReader::new(listener.accept().unwrap().0);
        let mut length = 0;
        for line in stream.by_ref().lines().map(Result::unwrap).take_while(|it| !it.is_empty()) {
            if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse().unwrap();
            }
        }
        let mut body = vec![0; length];
        stream.read_exact(&mut body).unwrap();
        stream.get_mut().write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
        sender.send(serde_json::from_slice::<Value>(&body).unwrap()).unwrap();
    });
    (NotifyTarget::Webhook(url.into()), receiver)
}

#[tokio::test]
async fn a_silent_agent_is_reported_and_its_history_survives_a_restart() {
    let (target, message) = webhook();
    let folder = TempDir::new().unwrap();
    let settings = Settings {
        listen: "127.0.0.1:0".parse().unwrap(),
        heartbeat: Duration::from_millis(50),
        lease: Duration::from_millis(500),
        notify: vec![target],
        ..Settings::new(folder.path())
    };
    let rig = Rig::start_in(folder, settings).await;
    drop(FakeAgent::join(&rig, "desk", GIB).await);
    let message = tokio::time::timeout(Duration::from_secs(120), message).await.unwrap().unwrap();
    assert_eq!(message["text"], "agent desk has disappeared");

    let rig = rig.restart().await;
    let histories = agent_histories(&rig.client(), &AgentHistoryQuery::default()).await.unwrap();
    let kinds = Vec::from_iter(histories[0].incidents.iter().map(|it| it.kind));
    assert_eq!(kinds, [IncidentKind::Disappeared]);
    assert!(histories[0].total.offline_ms > 0);
    rig.stop().await;
}
