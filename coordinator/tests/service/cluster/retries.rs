//! Changes whose reply is lost, and that arrive again at the next leader.

use std::pin::pin;
use std::time::Duration;

use fleetune_proto::client::REQUEST_ID_HEADER;
use fleetune_proto::routes::messages::{ChangeSweepRequest, NewUser, RemoveRequest, Revocation};
use fleetune_proto::{Client, routes};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::{JobId, JobSelection, RequestId, Role, SweepChange, SweepInputs, SweepSpec};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tonic::{Code, Request};

use super::{Cluster, until};
use crate::rig::{Rig, spec, submit};

fn with_id<T>(id: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(REQUEST_ID_HEADER, id.parse().unwrap());
    request
}

/// Starts a sweep named `ranks` with two random trials.
async fn start_sweep(rig: &Rig) {
    let job = spec(&rig.client(), rig.folder.path(), "job").await;
    let recipe = "model_name_or_path: base\ndataset_name: rows.jsonl\ntest_split_size: 0.1\n\
        sweep: {max_trials: 2, parameters: {learning_rate: {min: 0.001, max: 0.01}}}";
    let inputs = SweepInputs { values: Default::default(), files: job.inputs, model: job.model };
    let sweep = SweepSpec {
        name: "ranks".into(),
        user: String::new(),
        recipe: RecipeKeys::read(recipe).unwrap(),
        inputs: vec![inputs],
        dtype_for: None,
    };
    rig.client().start_sweep(&RequestId("sweep".into()), sweep).await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn the_next_leader_repeats_replies_and_changes_nothing() {
    let mut cluster = Cluster::around(Rig::start_secured().await, 3).await;
    let (first, client) = (&cluster.members[0], cluster.members[0].client());
    submit(&client, "first", spec(&client, first.folder.path(), "job").await).await.unwrap();
    client.cancel(JobId(1)).await.unwrap();
    start_sweep(first).await;
    let changes = async |rig: &Rig| {
        let selection = JobSelection { jobs: [JobId(1)].into(), ..JobSelection::default() };
        let removal = RemoveRequest { selection, dry_run: false };
        let removed = routes::REMOVE_JOBS
            .send(rig.client().transport(), with_id("a", removal))
            .await
            .unwrap()
            .into_inner();
        let cancel = ChangeSweepRequest { sweep: "ranks".into(), change: SweepChange::Cancel };
        routes::CHANGE_SWEEP
            .send(rig.client().transport(), with_id("b", cancel.clone()))
            .await
            .unwrap();
        let refused = routes::CHANGE_SWEEP
            .send(rig.client().transport(), with_id("other", cancel))
            .await
            .unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition);
        let ann = NewUser { name: "ann".parse().unwrap(), role: Role::Viewer };
        let token = routes::CREATE_USER
            .send(rig.client().transport(), with_id("c", ann))
            .await
            .unwrap()
            .into_inner()
            .token;
        let who = Revocation::User("ann".parse().unwrap());
        routes::REVOKE.send(rig.client().transport(), with_id("d", who)).await.unwrap();
        (removed, token)
    };
    // An id counts for one sender, so both rounds have the admin of one member.
    let before = changes(&cluster.members[1]).await;
    assert_eq!(before.0.jobs, [JobId(1)].into());
    cluster.stop(0).await;
    cluster.leader().await;
    assert_eq!(changes(&cluster.members[0]).await, before);
    let users = cluster.members[0].client().identities().await.unwrap().users;
    assert!(users.iter().all(|(name, _)| name.as_str() != "ann"), "{users:?}");
}

#[tokio::test]
async fn a_sweep_is_extended_once_if_the_reply_is_lost() {
    let rig = Rig::start().await;
    start_sweep(&rig).await;
    let (listener, target) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), rig.address);
    let client = Client::connect(&listener.local_addr().unwrap().to_string()).unwrap();
    let direct = rig.client();
    // A first request gets the greeting done.
    let (greeted, mut near, mut far) = {
        let mut first = pin!(client.sweep("ranks"));
        let mut near = tokio::select! {
            accepted = listener.accept() => accepted.unwrap().0,
            early = &mut first => panic!("answered without a connection: {early:?}"),
        };
        let mut far = TcpStream::connect(target).await.unwrap();
        let sweep = tokio::select! {
            sweep = first => sweep.unwrap(),
            ended = tokio::io::copy_bidirectional(&mut near, &mut far) => panic!("{ended:?}"),
        };
        (sweep, near, far)
    };
    assert_eq!(greeted.trials_max, 2);
    // The connection then carries no replies, and breaks once the change is applied.
    let proxy = async {
        let mut bytes = [0; 4096];
        until("the extension", async || {
            let read = tokio::time::timeout(Duration::from_millis(10), near.read(&mut bytes)).await;
            far.write_all(&bytes[..read.map_or(0, Result::unwrap)]).await.unwrap();
            (direct.sweep("ranks").await.unwrap().trials_max > 2).then_some(())
        })
        .await;
        drop(near);
        let (mut near, _) = listener.accept().await.unwrap();
        let mut far = TcpStream::connect(target).await.unwrap();
        tokio::io::copy_bidirectional(&mut near, &mut far).await
    };
    let extension = client.change_sweep("ranks", SweepChange::Extend { trials: 3 });
    tokio::select! {
        sweep = extension => assert_eq!(sweep.unwrap().trials_max, 5),
        ended = proxy => panic!("the second connection ended: {ended:?}"),
    }
}
