//! The requests and replies of the routes with the message `Json`, as releases have them.

use std::collections::BTreeSet;
use std::error::Error;
use std::fs;
use std::future::ready;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use fleetune_proto::client::agent_histories::agent_histories;
use fleetune_proto::client::agent_sites::report_site;
use fleetune_proto::client::bookings::Bookings;
use fleetune_proto::client::corrections::corrections;
use fleetune_proto::client::demand::{announce, demand};
use fleetune_proto::client::disk_use::stored_bytes;
use fleetune_proto::client::download::turns::ask_for_turn;
use fleetune_proto::client::group_stops::stop_group;
use fleetune_proto::client::pipelines::{check_pipeline, submit_pipeline};
use fleetune_proto::client::registry::Models;
use fleetune_proto::client::speeds::speeds;
use fleetune_proto::client::sweep_control::{adjust_sweep, sweep_spec};
use fleetune_proto::convert::json::{from_json, to_json};
use fleetune_proto::v1::report::Change;
use fleetune_proto::{Client, v1};
use fleetune_scheduler::calibration::{EstimateCalibration, ThroughputStats};
use fleetune_shared::booking::BOOKABLE_LABEL;
use fleetune_shared::group_stop::GroupStopRequest;
use fleetune_shared::registry::VersionQuery;
use fleetune_shared::sweep_control::AdjustmentRequest;
use fleetune_shared::view_query::{GroupKind, LastQuery, PipelineQuery, SweepQuery};
use fleetune_shared::{
    ArtifactKind, ByteSize, JobId, PipelineSpec, RequestId, StageSpec, StageWork, SweepSpec,
    TrainSummary,
};
use serde::Deserialize;
use serde_json::{Value, json};
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use crate::agent::{FakeAgent, offer, started};
use crate::recordings::{differences, recordings};
use crate::rig::{Rig, artifact, spec, submit, sweep, variant};

type Codec = ProstCodec<v1::Json, v1::Json>;

/// Line of `routes.jsonl`.
#[derive(Deserialize)]
struct Exchange {
    route: String,
    request: Value,
    reply: Value,
}

/// Returns the exchanges of each release.
fn releases() -> impl Iterator<Item = Vec<Exchange>> {
    recordings("routes.jsonl").into_iter().map(|file| {
        let text = fs::read_to_string(file).unwrap();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    })
}

/// Calls the client's function for a route, and returns the reply as the client has read it.
async fn call(client: &Client, route: &str, request: &v1::Json) -> Result<Value, Box<dyn Error>> {
    let (views, bookings, models) = (client.views(), Bookings(client), Models(client));
    Ok(match route {
        "AgentHistories/Get" => json!(agent_histories(client, &from_json(request)?).await?),
        "AgentSites/Report" => {
            report_site(client, &from_json(request)?).await.map(|()| Value::Null)?
        }
        "Autoscalers/Announce" => {
            announce(client, &from_json(request)?).await.map(|()| Value::Null)?
        }
        "Bookings/Book" => json!(bookings.book(&from_json(request)?).await?),
        "Bookings/List" => json!(bookings.list(from_json(request)?).await?),
        "Bookings/Get" => json!(bookings.get(from_json(request)?).await?),
        "Bookings/End" => json!(bookings.end(from_json(request)?).await?),
        "Demands/Get" => json!(demand(client, &from_json(request)?).await?),
        "DiskUse/Get" => json!(stored_bytes(client).await?),
        "Downloads/Turn" => json!(ask_for_turn(client, &from_json(request)?).await?),
        "FleetViews/Overview" => json!(Box::pin(views.overview()).await?),
        "FleetViews/ListAgents" => json!(views.agents().await?),
        "FleetViews/ListSweeps" => json!(views.sweeps(&from_json(request)?).await?),
        "FleetViews/ListWholeSweeps" => json!(views.whole_sweeps(&from_json(request)?).await?),
        "FleetViews/GetSweep" => {
            let query: SweepQuery = from_json(request)?;
            json!(views.sweep(&query.name, query.importances).await?)
        }
        "FleetViews/ListPipelines" => json!(views.pipelines(&from_json(request)?).await?),
        "FleetViews/GetPipeline" => {
            json!(views.pipeline(&from_json::<PipelineQuery>(request)?.name).await?)
        }
        "FleetViews/FindName" => json!(Box::pin(views.find_name(&from_json(request)?)).await?),
        "FleetViews/LastJob" => {
            json!(views.last_job(from_json::<LastQuery>(request)?.among).await?)
        }
        "GroupStops/StopSweep" => {
            let request: GroupStopRequest = from_json(request)?;
            json!(stop_group(client, GroupKind::Sweep, &request.name).await?)
        }
        "GroupStops/StopPipeline" => {
            let request: GroupStopRequest = from_json(request)?;
            json!(stop_group(client, GroupKind::Pipeline, &request.name).await?)
        }
        "Pipelines/Check" => json!(check_pipeline(client, &from_json(request)?).await?),
        "Pipelines/Submit" => json!(submit_pipeline(client, &from_json(request)?).await?),
        "Registry/Register" => json!(models.register(&from_json(request)?).await?),
        "Registry/List" => json!(models.list().await?),
        "Registry/Get" => json!(models.get(&from_json(request)?).await?),
        "Registry/GetVersion" => match from_json(request)? {
            VersionQuery::Reference(reference) => json!(models.version(&reference).await?),
            VersionQuery::WithFiles(files) => json!(models.with_files(files).await?),
        },
        "Registry/SetAlias" => json!(models.set_alias(&from_json(request)?).await?),
        "Registry/Remove" => json!(models.remove(&from_json(request)?).await?),
        "Speeds/Get" => json!(speeds::<ThroughputStats>(client).await?),
        "Corrections/Get" => json!(corrections::<EstimateCalibration>(client).await?),
        "SweepControl/Adjust" => {
            let request: AdjustmentRequest = from_json(request)?;
            json!(adjust_sweep(client, &request.sweep, request.adjustment).await?)
        }
        "SweepSpecs/Get" => json!(sweep_spec(client, &from_json::<String>(request)?).await?),
        _ => return Err("`call` has no arm for this route".into()),
    })
}

/// Lets the client ask a stand-in that gives the reply. Returns the exchange as the client has sent
/// and read it.
async fn replay(exchange: &Exchange) -> Exchange {
    let Exchange { route, request, reply } = exchange;
    let received = Arc::new(OnceLock::<Value>::new());
    let (slot, reply) = (Arc::clone(&received), to_json(reply));
    let answer = tower::service_fn(move |request: Request<v1::Json>| {
        ready(match slot.set(from_json(request.get_ref()).unwrap()) {
            Ok(()) => Ok(Response::new(reply.clone())),
            Err(again) => Err(Status::invalid_argument(format!("a second request: {again}"))),
        })
    });
    let serve = move |request: axum::extract::Request| async move {
        tonic::server::Grpc::new(Codec::default()).unary(answer, request).await
    };
    let router = axum::Router::new().route(&path_of(route), axum::routing::post(serve));
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap().with_nodelay(Some(true));
    let client = Client::connect(&incoming.local_addr().unwrap().to_string()).unwrap();
    tokio::spawn(Server::builder().add_routes(Routes::from(router)).serve_with_incoming(incoming));

    let reply = Box::pin(call(&client, route, &to_json(request))).await.expect(route);
    Exchange { route: route.clone(), request: received.get().expect(route).clone(), reply }
}

fn path_of(route: &str) -> String {
    format!("/fleetune.v1.{route}")
}

/// Sends a request as it was recorded, and returns the reply.
async fn send(client: &Client, route: &str, request: &Value) -> Value {
    let mut grpc = tonic::client::Grpc::new(client.channel());
    grpc.ready().await.unwrap();
    let (request, path) = (Request::new(to_json(request)), path_of(route).parse().unwrap());
    from_json(grpc.unary(request, path, Codec::default()).await.expect(route).get_ref()).unwrap()
}

/// Creates what the requests name: a bookable agent, a finished job, a sweep with a cancelled trial,
/// and a pipeline.
async fn populate(rig: &Rig) -> FakeAgent {
    let (client, folder) = (rig.client(), rig.folder.path());
    let mut bookable = offer(ByteSize(24 << 30));
    bookable.gpu.name = "RTX 3090".into();
    bookable.gpu.compute_capability = Some((8, 6));
    bookable.labels.insert(BOOKABLE_LABEL.into());
    let mut agent = FakeAgent::join_by(&client, "desk", ("key", 0), bookable, &[]).await.unwrap();

    let job = spec(&client, folder, "job").await;
    let id = submit(&client, "job", job.clone()).await.unwrap();
    agent.started().await;
    agent.report(id.0, 1, started(30)).await;
    // A job that takes no time has no speed.
    tokio::time::sleep(Duration::from_millis(2)).await;
    let result = artifact(&client, folder, ArtifactKind::Adapter, 30).await;
    // A peak gives the fleet a correction of estimates.
    let summary =
        TrainSummary { steps: 30, memory_bytes_peak: ByteSize(1 << 30), ..TrainSummary::default() };
    let finished = v1::Finished { artifact: Some(result.into()), summary: Some(summary.into()) };
    agent.report(id.0, 1, Change::Finished(finished)).await;

    let grid = sweep(&job, "test_split_size: 0.1\nsweep: {parameters: {r: [2, 4]}}");
    let grid = SweepSpec { user: "ann".into(), ..grid };
    client.start_sweep(&RequestId("sweep".into()), grid).await.unwrap();
    client.cancel(JobId(agent.started().await.job)).await.unwrap();

    // The stage differs from the finished job, whose result would end the pipeline.
    let work = StageWork::Job { spec: Box::new(variant(&job, "r: 16", &[])) };
    let stages = vec![StageSpec { name: "tune".into(), needs: Vec::new(), work }];
    let pipeline = PipelineSpec { name: "steps".into(), user: String::new(), stages };
    client.start_pipeline(&RequestId("steps".into()), pipeline).await.unwrap();
    agent
}

#[test]
fn every_json_route_has_a_recording() {
    let mut declared = BTreeSet::new();
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../proto/proto/fleetune/v1");
    for file in fs::read_dir(folder).unwrap() {
        let text = fs::read_to_string(file.unwrap().path()).unwrap();
        let mut service = "";
        for line in text.lines() {
            let words = Vec::from_iter(line.split([' ', '(', ')']).filter(|it| !it.is_empty()));
            match words[..] {
                ["service", name, ..] => service = name,
                ["rpc", name, ..] if words.contains(&"Json") => {
                    declared.insert(format!("{service}/{name}"));
                }
                _ => {}
            }
        }
    }
    let recorded = BTreeSet::from_iter(releases().flatten().map(|it| it.route));
    let odd = Vec::from_iter(declared.symmetric_difference(&recorded));
    assert!(odd.is_empty(), "{odd:?} must be both in a .proto file and in a routes.jsonl");
}

#[tokio::test]
async fn the_client_sends_and_reads_every_recorded_key() {
    let mut faults = String::new();
    for recorded in releases().flatten() {
        let Exchange { route, request, reply } = replay(&recorded).await;
        faults += &differences(&format!("{route}: request"), &recorded.request, &request);
        faults += &differences(&format!("{route}: reply"), &recorded.reply, &reply);
    }
    assert!(faults.is_empty(), "{faults}");
}

/// No real reply is full. It has exactly the keys of the client's type, which the recordings freeze.
#[tokio::test]
async fn the_coordinator_answers_recorded_requests_with_the_keys_that_the_client_reads() {
    for exchanges in releases() {
        let rig = Rig::start().await;
        let client = rig.client();
        let _agent = Box::pin(populate(&rig)).await;
        for recorded in exchanges {
            let reply = send(&client, &recorded.route, &recorded.request).await;
            let is_empty =
                |it: &Value| it.is_null() || *it.get("groups").unwrap_or(it) == json!([]);
            assert_eq!(is_empty(&reply), is_empty(&recorded.reply), "{}: {reply}", recorded.route);
            let real = Exchange { reply, ..recorded };
            assert_eq!(replay(&real).await.reply, real.reply, "{}", real.route);
        }
        rig.stop().await;
    }
}
