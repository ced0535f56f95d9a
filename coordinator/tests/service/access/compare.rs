//! A comparison has only the jobs that its user may read.

use fleetune_proto::ErrorCode;
use fleetune_proto::routes::messages::CompareRequest;
use fleetune_shared::Role;
use serde_json::Value;

use super::Sender;
use crate::rig::{Rig, spec, submit};

#[tokio::test]
async fn jobs_of_others_are_left_out_with_a_warning() {
    let rig = Rig::start_secured().await;
    let ann = Sender::user(&rig, "ann", Role::Submitter).await.client;
    let bob = Sender::user(&rig, "bob", Role::Submitter).await.client;
    for (request, client) in [("1", &ann), ("2", &bob)] {
        submit(client, request, spec(client, rig.folder.path(), "job").await).await.unwrap();
    }
    let compare = async |jobs: &[u64]| {
        ann.compare::<Value>(&CompareRequest { jobs: jobs.into(), ..Default::default() }).await
    };
    let found = compare(&[1, 2]).await.unwrap();
    assert_eq!(found["jobs"].as_array().unwrap().len(), 1);
    assert!(found["warnings"][0].as_str().unwrap().starts_with("left out job 2"), "{found}");
    assert_eq!(found["warnings_brief"], found["warnings"]);
    assert_eq!(compare(&[2]).await.unwrap_err().code, ErrorCode::Denied);
    assert_eq!(compare(&[1, 3]).await.unwrap_err().code, ErrorCode::NotFound);
    assert_eq!(compare(&[]).await.unwrap_err().code, ErrorCode::Invalid);
}
