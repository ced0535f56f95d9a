//! Machines, hours and buses that agents report before their sessions.

use fleetune_proto::client::agent_sites::report_site;
use fleetune_proto::v1;

use crate::agent::{FakeAgent, offer};
use crate::cluster::until;
use crate::rig::{GIB, Rig};

/// Returns whether a file at or below `path` contains `text`.
fn stores(path: &std::path::Path, text: &str) -> bool {
    if path.is_dir() {
        return std::fs::read_dir(path).unwrap().any(|it| stores(&it.unwrap().path(), text));
    }
    String::from_utf8_lossy(&std::fs::read(path).unwrap()).contains(text)
}

#[tokio::test]
async fn the_leader_logs_the_machine_the_hours_and_the_bus() {
    let rig = Rig::start().await;
    let (client, log) = (rig.client(), rig.settings().data_dir.join("raft/sled"));
    let site = serde_json::json!({
        "agent": "desk",
        "machine": "node-of-desk",
        "host_link": {"bus_bytes_per_second": 3_200_000_000_u64, "lockable_bytes": 1 << 30},
        "hours": {
            "periods": [{"begin_ms": 0, "length_ms": 46_800_001}],
            "offsets": [{"from_ms": 0, "ahead_ms": 0}],
        },
    });
    report_site(&client, &serde_json::from_value(site).unwrap()).await.unwrap();
    let (name, key, offer) = ("desk".into(), "secret".into(), Some(offer(GIB).into()));
    let hello = v1::Hello { name, key, offer, ..v1::Hello::default() };
    let _agent = FakeAgent::greet_in(Some(1), &client, hello).await.unwrap();

    let link = until("the bus", async || {
        let link = client.agents().await.unwrap()[0].host_link;
        link.bus_bytes_per_second.zip(link.lockable_bytes)
    });
    assert_eq!(link.await, (3_200_000_000, GIB));
    for text in ["node-of-desk", ":46800001"] {
        until(text, async || stores(&log, text).then_some(())).await;
    }
    rig.stop().await;
}
