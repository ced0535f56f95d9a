//! Members of different protocol numbers.

use std::convert::Infallible;
use std::future::ready;

use axum::body::{Body, Bytes};
use fleetune_proto::health::ProblemKind;
use fleetune_proto::v1::{self, cluster_client::ClusterClient, peers_client::PeersClient};
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

use super::{Cluster, until};
use crate::protocol::{assert_refused, of_other_numbers};
use crate::rig::{Rig, spec, submit};

#[tokio::test]
async fn a_coordinator_of_another_number_neither_joins_nor_announces_itself() {
    let rig = Rig::start().await;
    let client = rig.client();
    for (request, upgrade) in
        of_other_numbers(v1::JoinClusterRequest { id: 7, ..Default::default() })
    {
        let refusal = ClusterClient::new(client.channel()).join(request).await.unwrap_err();
        assert_refused(&refusal, &upgrade);
    }
    for (request, upgrade) in of_other_numbers(v1::Announcement::default()) {
        let refusal = PeersClient::new(client.channel()).announce(request).await.unwrap_err();
        assert_refused(&refusal, &upgrade);
    }
    assert_eq!(client.members().await.unwrap().members.len(), 1);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_member_gets_no_link_and_does_not_block_the_majority() {
    let mut cluster = Cluster::start(3).await;
    let third = cluster.id(2).await;
    let (_folder, settings) = cluster.stop(2).await;
    // Version 0.8.0 opens every link, and its reply has no number.
    let open = || {
        let reports = Body::from_stream(tokio_stream::pending::<Result<Bytes, Infallible>>());
        ready(([("content-type", "application/grpc")], reports))
    };
    let incoming = TcpIncoming::bind(settings.listen).unwrap();
    let routes = Routes::from(axum::Router::new().fallback(open));
    tokio::spawn(Server::builder().add_routes(routes).serve_with_incoming(incoming));

    let rig = &cluster.members[0];
    let client = rig.client();
    until("the problem of the old member", async || {
        let health = client.health().await.ok()?;
        let is_named = health
            .problems()
            .any(|(member, problem)| member.id == third && problem.kind == ProblemKind::Version);
        is_named.then_some(())
    })
    .await;
    submit(&client, "job", spec(&client, rig.folder.path(), "job").await).await.unwrap();
}
