//! Every route against every role.

use std::collections::BTreeSet;

use fleetune_coordinator::gate::HTTP_ROUTES;
use fleetune_proto::routes::RULES;
use fleetune_proto::tls::Proof;
use fleetune_proto::{Client, v1};
use fleetune_shared::{Endpoint, JobId, JobSpec, RequestId, Role};
use prost::Message as _;

use super::{KEY, Sender};
use crate::agent::{FakeAgent, offer};
use crate::rig::{Rig, spec, submit};

/// Senders by letter: a stranger, a revoked admin, a viewer, a viewer whom the job is shared with,
/// a submitter, the job's owner, an admin, an agent that does not run the job, and a collaborator:
/// a submitter whom the job is shared with.
pub(super) const ALL: &str = "xzvrsoagc";
const USERS: &str = "vrsoac";
const READERS: &str = "roac";

/// Route, request, the senders that are let in, and whether the audit log has their requests.
pub(super) type Row = (&'static str, Vec<u8>, &'static str, bool);

fn table(job: &JobSpec) -> Vec<Row> {
    let none = Vec::new;
    let first = || v1::JobRequest { job: 1 }.encode_to_vec();
    let named = |name: &str| v1::AgentRequest { agent: name.into() }.encode_to_vec();
    let blob = || v1::OutboardRequest { hash: job.inputs[0].file.blob.0.to_vec() }.encode_to_vec();
    let json = |text: &str| text.as_bytes().to_vec();
    let one = || json("1");
    let of_job = |rest: &str| json(&format!(r#"{{"job": 1, {rest}}}"#));
    let removal = || json(r#"{"selection": {"jobs": [1]}, "dry_run": true}"#);
    let switch = || json(r#"{"agent": "other", "is_on": false}"#);
    let saved = || json(r#"{"path": "tinker://1/weights/a", "sequence": 0, "overwrite": false}"#);
    let site = v1::Json { text: r#"{"agent": "desk"}"#.into() }.encode_to_vec();
    let new_job = || json(r#"{"from": 1, "recipe": ""}"#);
    vec![
        ("Access/Enroll", none(), ALL, false),
        ("Access/Ping", none(), ALL, false),
        ("Logins/WhoAmI", none(), USERS, false),
        ("Access/CheckAgent", named("desk"), "g", false),
        ("Logins/CreateJoinToken", none(), "a", true),
        ("Logins/CreateUser", none(), "a", true),
        ("Logins/List", none(), "a", false),
        ("Logins/Revoke", none(), "a", true),
        ("Accounting/GetLimits", none(), USERS, false),
        ("Accounting/ChangeLimits", none(), "a", true),
        ("Accounting/GetUsage", none(), USERS, false),
        ("Admission/Check", none(), "soac", false),
        ("Admission/Submit", none(), "soac", true),
        ("Pipelines/Check", none(), "soac", false),
        ("Pipelines/Submit", none(), "soac", true),
        ("AgentHistories/Get", none(), USERS, false),
        ("Agents/Session", none(), "g", false),
        ("Serving/Tunnel", none(), "g", false),
        ("Judges/Grade", none(), "g", false),
        ("Loops/Drive", first(), "oa", false),
        ("Backups/Take", none(), "a", true),
        ("BackupTimes/Record", none(), "a", false),
        ("BackupTimes/Latest", none(), USERS, false),
        ("Blobs/Stat", none(), "soagc", false),
        ("Blobs/Put", none(), "soagc", false),
        ("Blobs/PutSmall", none(), "soagc", false),
        ("Blobs/Get", blob(), READERS, false),
        ("Blobs/Outboard", blob(), READERS, false),
        ("Bookings/Book", none(), "soac", true),
        ("Bookings/List", none(), USERS, false),
        ("Bookings/Get", none(), USERS, false),
        ("Bookings/End", none(), "soac", true),
        (
            "Registry/Register",
            json(r#"{"name": "qtype", "source": {"stored": "model:qtype@1"}}"#),
            "oa",
            true,
        ),
        ("Registry/List", none(), USERS, false),
        ("Registry/Get", json(r#""qtype""#), USERS, false),
        ("Registry/GetVersion", json(r#"{"reference": "qtype@prod"}"#), USERS, false),
        ("Registry/SetAlias", json(r#"{"version": "qtype@1", "alias": "old"}"#), "oa", true),
        (
            "Registry/Promote",
            json(r#"{"version": {"name": "qtype", "number": 1}, "alias": "b", "tests": []}"#),
            "oa",
            true,
        ),
        ("Registry/Transfer", json(r#"{"name": "qtype", "owner": "nobody"}"#), "a", true),
        ("Registry/Remove", json(r#"{"versions": ["qtype@2"], "dry_run": true}"#), "oa", true),
        ("Members/List", none(), USERS, false),
        ("Members/Remove", none(), "a", true),
        ("Members/TransferLeadership", none(), "a", true),
        ("Members/CreateToken", none(), "a", true),
        ("Cluster/Join", none(), ALL, true),
        ("Peers/Link", none(), "", false),
        ("Peers/SnapshotOffset", none(), "", false),
        ("Peers/PutSnapshot", none(), "", false),
        ("Peers/Announce", none(), "", false),
        ("Storage/Scrub", none(), "a", true),
        ("DiskUse/Get", none(), USERS, false),
        ("Replication/Hold", none(), "", false),
        ("Replication/Find", none(), "", false),
        ("Replication/Read", none(), "", false),
        ("Replication/ReadOutboard", none(), "", false),
        ("Replication/Missing", none(), "", false),
        ("Replication/Release", none(), "", false),
        ("Replication/Sweep", none(), "", false),
        ("Replication/ScrubMember", none(), "", false),
        ("Replication/WatchFiles", none(), "", false),
        ("Replication/ReadFiles", none(), "", false),
        ("Replication/MergeFile", none(), "", false),
        ("LoopJobs/Get", one(), READERS, false),
        ("LoopJobs/Finish", of_job(r#""end": "success""#), "oa", true),
        ("LoopJobs/NameCheckpoint", saved(), "oa", true),
        ("LoopJobs/ExpireCheckpoint", saved(), "oa", true),
        ("LoopJobs/DeleteCheckpoint", json(r#""tinker://1/weights/a""#), "oa", true),
        (
            "Sweeps/Adjust",
            json(r#"{"sweep": "sweep", "adjustment": {"change": "retry"}}"#),
            "oa",
            true,
        ),
        ("Sweeps/GetSpec", json(r#""sweep""#), "oa", false),
        ("Sweeps/Stop", json(r#"{"name": "sweep"}"#), "oa", true),
        ("Pipelines/Stop", json(r#"{"name": "pipeline"}"#), "oa", true),
        ("Autoscalers/Announce", none(), "soac", true),
        ("AgentSites/Report", site, "g", false),
        ("Downloads/Turn", none(), "g", false),
        ("Demands/Get", none(), USERS, false),
        ("Speeds/Get", none(), USERS, false),
        ("Corrections/Get", none(), USERS, false),
        ("Hub/Check", none(), "soac", false),
        ("Hub/Fetch", none(), "soac", false),
        ("Jobs/Plan", none(), USERS, false),
        ("Jobs/List", none(), USERS, false),
        ("Jobs/Queue", none(), USERS, false),
        ("Jobs/GetMany", none(), USERS, false),
        ("Jobs/Last", none(), USERS, false),
        ("Jobs/WatchMany", none(), USERS, false),
        ("Sweeps/List", none(), USERS, false),
        ("Sweeps/ListWhole", none(), USERS, false),
        ("Pipelines/List", none(), USERS, false),
        ("Groups/FindName", none(), USERS, false),
        ("Overview/Get", none(), USERS, false),
        ("FleetAgents/List", none(), USERS, false),
        ("Estimates/History", none(), USERS, false),
        ("Jobs/Explain", one(), USERS, false),
        ("Jobs/Get", one(), READERS, false),
        ("Jobs/GetSpec", one(), READERS, false),
        ("Jobs/GetSamples", one(), READERS, false),
        ("Jobs/Compare", json(r#"{"jobs": [1]}"#), READERS, false),
        ("Jobs/Watch", of_job(r#""logs": false"#), READERS, false),
        ("Jobs/Logs", of_job(r#""follow": false"#), READERS, false),
        ("Fleet/Metrics", first(), READERS, false),
        ("Jobs/Annotate", of_job(r#""change": {}"#), "oa", true),
        ("Jobs/Cancel", one(), "oa", true),
        ("Jobs/Stop", of_job(r#""keep": null"#), "oa", true),
        ("Jobs/Resume", of_job(r#""request_id": "resume""#), "oa", true),
        ("Jobs/SetPriority", of_job(r#""priority": 0"#), "oa", true),
        ("Jobs/Share", of_job(r#""user": "nobody", "undo": true"#), "oa", true),
        ("Jobs/Remove", removal(), "oa", true),
        ("Jobs/RemoveFiles", removal(), "oa", true),
        ("Sweeps/Start", none(), "soac", true),
        ("Sweeps/Get", json(r#"{"name": "sweep", "importances": "computed"}"#), USERS, false),
        ("Sweeps/Change", json(r#"{"sweep": "sweep", "change": {"change": "pause"}}"#), "oa", true),
        ("Pipelines/Start", none(), "soac", true),
        ("Pipelines/Get", json(r#"{"name": "pipeline"}"#), USERS, false),
        ("Pipelines/Cancel", json(r#""pipeline""#), "oa", true),
        ("FleetAgents/Drain", switch(), "a", true),
        ("FleetAgents/Pause", switch(), "a", true),
        ("Fleet/Pause", named("other"), "a", true),
        ("FleetAgents/Forget", json(r#""other""#), "a", true),
        ("DiskUse/CollectGarbage", json("null"), "a", true),
        ("GET /", none(), ALL, false),
        ("GET /jobs", none(), ALL, false),
        ("GET /jobs/{id}", none(), ALL, false),
        ("GET /sweeps", none(), ALL, false),
        ("GET /sweeps/{name}", none(), ALL, false),
        ("GET /pipelines", none(), ALL, false),
        ("GET /pipelines/{name}", none(), ALL, false),
        ("GET /agents/{agent}", none(), ALL, false),
        ("GET /compare", none(), ALL, false),
        ("GET /results", none(), ALL, false),
        ("GET /models", none(), ALL, false),
        ("GET /models/{name}", none(), ALL, false),
        ("GET /new", none(), ALL, false),
        ("GET /sign-in", none(), ALL, false),
        ("GET /assets/{version}/{name}", none(), ALL, false),
        ("POST /api/login", none(), ALL, false),
        ("POST /api/logout", none(), ALL, false),
        ("GET /metrics", none(), USERS, false),
        ("GET /api/fleet", none(), USERS, false),
        ("GET /api/agents/{agent}/history", none(), USERS, false),
        ("GET /events/fleet", none(), USERS, false),
        ("GET /api/jobs", none(), USERS, false),
        ("GET /api/bookings", none(), USERS, false),
        ("GET /api/compare", none(), READERS, false),
        ("GET /api/compare.csv", none(), READERS, false),
        ("GET /api/compare/study", none(), READERS, false),
        ("GET /api/demand", none(), USERS, false),
        ("GET /api/pipelines", none(), USERS, false),
        ("GET /api/pipelines/{name}", none(), USERS, false),
        ("GET /api/revision", none(), USERS, false),
        ("GET /api/registry", none(), USERS, false),
        ("GET /api/registry/{name}", none(), USERS, false),
        ("GET /api/results", none(), USERS, false),
        ("GET /api/sweeps", none(), USERS, false),
        ("GET /api/sweeps/{name}", none(), USERS, false),
        ("GET /api/jobs/{id}", none(), READERS, false),
        ("GET /api/jobs/{id}/analysis", none(), READERS, false),
        ("GET /api/jobs/{id}/answers", none(), READERS, false),
        ("GET /api/jobs/{id}/files/{*name}", none(), READERS, false),
        ("GET /api/jobs/{id}/images/{hash}", none(), READERS, false),
        ("GET /events/jobs/{id}", none(), READERS, false),
        ("GET /v1/models", none(), USERS, false),
        ("GET /v1/models/{*id}", none(), USERS, false),
        ("GET /api/whoami-v2", none(), USERS, false),
        ("GET /api/models", none(), USERS, false),
        ("GET /api/models/{owner}/{repo}", none(), READERS, false),
        ("GET /api/models/{owner}/{repo}/revision/{revision}", none(), READERS, false),
        ("GET /api/models/{owner}/{repo}/tree/{revision}", none(), READERS, false),
        ("GET /api/models/{owner}/{repo}/tree/{revision}/{*path}", none(), READERS, false),
        ("GET /api/models/{owner}/{repo}/archive/{revision}", none(), READERS, false),
        ("GET /{owner}/{repo}/resolve/{revision}/{*path}", none(), READERS, false),
        ("GET /health", none(), ALL, false),
        ("POST /api/plan", new_job(), READERS, false),
        ("POST /api/jobs", new_job(), "oac", true),
        ("POST /api/answers", json(r#"{"jobs": [1], "question": "?"}"#), "oac", true),
        ("POST /api/jobs/{id}/evaluations", none(), "oac", true),
        ("POST /api/jobs/{id}/cancel", none(), "oa", true),
        ("POST /api/jobs/{id}/annotation", none(), "oa", true),
        ("POST /api/jobs/{id}/stop", none(), "oa", true),
        ("POST /api/jobs/{id}/resume", none(), "oa", true),
        ("POST /api/sweeps/{name}", json(r#"{"change": "pause"}"#), "oa", true),
        ("POST /api/sweeps/{name}/stop", none(), "oa", true),
        ("POST /api/pipelines/{name}/stop", none(), "oa", true),
        ("POST /api/registry/{name}/aliases", json(r#"{"alias": "a", "version": 1}"#), "oa", true),
        ("POST /api/registry/{name}/evaluations", none(), "soac", true),
        ("POST /api/registry/{name}/versions", none(), "soac", true),
        (
            "POST /api/registry/{name}/promotions",
            json(r#"{"alias": "c", "version": 1}"#),
            "oa",
            true,
        ),
    ]
}

/// Routes of the table that let in every user if they name a registered model instead of a job.
const OF_VERSIONS: [&str; 7] = [
    "GET /api/models/models/qtype/archive/prod",
    "GET /api/models/models/qtype",
    "GET /api/models/models/qtype/revision/prod",
    "GET /api/models/model-bases/qtype/tree/1",
    "GET /models/qtype/resolve/prod/adapter_model.safetensors",
    "GET /model-bases/qtype/resolve/1/model.safetensors",
    "GET /v1/models/model:qtype@prod",
];

/// Returns the routes in the table of clients, in the `.proto` files and in the source of the page.
fn declared() -> BTreeSet<String> {
    let files = |folder: &str| {
        let entries =
            std::fs::read_dir(format!("{}/{folder}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let paths = entries.map(|entry| entry.unwrap().path()).filter(|path| path.is_file());
        paths.map(|path| std::fs::read_to_string(path).unwrap()).collect::<String>()
    };
    let (mut routes, mut service) = (BTreeSet::new(), "");
    let protos = files("../proto/proto/fleetune/v1");
    for line in protos.lines() {
        match line.split([' ', '(']).filter(|word| !word.is_empty()).collect::<Vec<_>>()[..] {
            ["service", name, ..] => service = name,
            ["rpc", name, ..] => _ = routes.insert(format!("{service}/{name}")),
            _ => {}
        }
    }
    // Only agents serve it.
    routes.remove("Workers/Link");
    routes.extend(RULES.iter().map(|(method, _)| (*method).to_owned()));
    // A path is the first argument of `route`, or the first field in the list of pages.
    let page = files("src/web") + &files("src/serving") + &files("src/hub_api");
    for (at, _) in page.match_indices("(\"/") {
        let (path, rest) = page[at + 2..].split_once('"').unwrap();
        let rest = rest.lines().next().unwrap();
        let is_route = page[..at].ends_with("route");
        for method in ["get", "post", "put", "patch", "delete", "any"] {
            let is_page = method == "get" && rest.contains(".js\"");
            if is_page || (is_route && rest.contains(&format!("{method}("))) {
                routes.insert(format!("{} {path}", method.to_uppercase()));
            }
        }
    }
    routes.extend(model_routes());
    routes
}

fn model_routes() -> impl Iterator<Item = String> {
    Endpoint::ALL.iter().flat_map(|it| it.patterns().map(|path| format!("{} {path}", it.method())))
}

/// Returns a request for the fleet of [`with_work`] with each row, and a row for every route.
pub(super) fn requests(job: &JobSpec) -> Vec<(String, Row)> {
    let mut table = table(job);
    table.extend(model_routes().map(|route| (&*route.leak(), Vec::new(), "soac", false)));
    assert_eq!(table.iter().map(|row| row.0.to_owned()).collect::<BTreeSet<_>>(), declared());
    table.extend(OF_VERSIONS.map(|route| (route, Vec::new(), USERS, false)));
    table.into_iter().map(|row| (filled(row.0), row)).collect()
}

fn filled(pattern: &str) -> String {
    let route = pattern.replace("{version}/{name}", "1/style.css").replace("{id}", "1");
    let route = route.replace("pipelines/{name}", "pipelines/pipeline");
    let route = route.replace("registry/{name}", "registry/qtype");
    let route =
        route.replace("{name}", "sweep").replace("{*name}", "file").replace("{*id}", "base:1");
    let route = route.replace("{owner}/{repo}", "jobs/1").replace("{revision}", "main");
    let route = route.replace("{*path}", "file").replace("{model}", "job:1");
    let route = route.replace("{agent}", "desk").replace("{hash}", &"0".repeat(64));
    let route = if route.contains("/events/") { route + "?step=0&lines=0" } else { route };
    if route.contains("/api/compare") { route + "?jobs=1" } else { route }
}

/// Has `owner` submit job 1 of a sweep, start a pipeline and register a model.
pub(super) async fn with_work(rig: &Rig, owner: &Client) -> JobSpec {
    let job = spec(owner, rig.folder.path(), "job").await;
    submit(owner, "job", JobSpec { sweep: Some("sweep".into()), ..job.clone() }).await.unwrap();
    let pipeline = super::visibility::pipeline(&job);
    owner.start_pipeline(&RequestId("pipeline".into()), pipeline).await.unwrap();
    super::models::register_upload(rig, owner, "qtype").await;
    job
}

#[test]
fn every_http_route_is_described_once_and_no_other() {
    let rows = Vec::from_iter(HTTP_ROUTES.iter().flat_map(|group| group.rows));
    assert!(rows.iter().all(|row| row.text.ends_with('.')));
    let mut described = Vec::from_iter(rows.iter().flat_map(|row| row.routes).copied());
    described.sort_unstable();
    // A description names that prefix in its text.
    let is_listed = |route: &&str| route.contains(" /") && !route.contains(" /models/{model}/");
    let declared = declared();
    assert_eq!(described, Vec::from_iter(declared.iter().map(String::as_str).filter(is_listed)));
}

#[tokio::test]
async fn every_route_lets_in_only_its_roles_and_is_audited() {
    let rig = Rig::start_secured().await;
    let senders = [
        Sender::with(&rig, Proof::None),
        Sender::user(&rig, "revoked", Role::Admin).await,
        Sender::user(&rig, "viewer", Role::Viewer).await,
        Sender::user(&rig, "reader", Role::Viewer).await,
        Sender::user(&rig, "submitter", Role::Submitter).await,
        Sender::user(&rig, "owner", Role::Submitter).await,
        Sender::user(&rig, "admin", Role::Admin).await,
        Sender::agent(&rig, "desk", KEY).await,
        Sender::user(&rig, "collaborator", Role::Submitter).await,
    ];
    rig.client().revoke_user(&"revoked".parse().unwrap()).await.unwrap();
    let owner = &senders[5].client;
    let job = with_work(&rig, owner).await;
    for user in ["reader", "collaborator"] {
        owner.share(JobId(1), &user.parse().unwrap(), false).await.unwrap();
    }

    for (route, (pattern, body, allowed, is_change)) in requests(&job) {
        for (letter, sender) in ALL.chars().zip(&senders) {
            let before = rig.audit_end();
            let reply = sender.send(&route, &body, &[]).await;
            let is_allowed = allowed.contains(letter);
            assert_eq!(!reply.is_refusal(), is_allowed, "{route} by {letter}: {:?}", reply.headers);
            let is_unknown = reply.headers.get("grpc-status").is_some_and(|code| code == "12");
            // The models of others are unknown.
            let is_hidden = route.contains("base:1") && is_allowed && !READERS.contains(letter);
            // The job has no image and no result yet, and the agent has not joined.
            let is_empty = ["{repo}", "{model}", "{agent}/", "{hash}", "/study"]
                .iter()
                .any(|it| pattern.contains(it))
                && is_allowed;
            assert!(
                !is_unknown && [404, 405].contains(&reply.status) == (is_hidden || is_empty),
                "{route} by {letter}"
            );
            let lines = rig.audit_from(before);
            assert_eq!(lines.len(), usize::from(is_change || !is_allowed), "{route} by {letter}");
            assert!(is_allowed || lines[0]["error"].is_string(), "{route} by {letter}");
        }
    }
}

#[tokio::test]
async fn the_audit_log_names_who_did_what_to_which_jobs() {
    let rig = Rig::start_secured().await;
    let (ann, vic) = (
        Sender::user(&rig, "ann", Role::Submitter).await,
        Sender::user(&rig, "vic", Role::Viewer).await,
    );
    let job = spec(&ann.client, rig.folder.path(), "job").await;
    for request in ["a", "b"] {
        let id = submit(&ann.client, request, job.clone()).await.unwrap();
        ann.client.cancel(id).await.unwrap();
    }
    let before = rig.audit_end();
    vic.client.cancel(JobId(2)).await.unwrap_err();
    let all = serde_json::json!({"selection": {"ended_before_ms": u64::MAX}, "dry_run": false});
    ann.send("Jobs/Remove", all.to_string().as_bytes(), &[]).await;
    let line = |line: &serde_json::Value| ["who", "action", "subject"].map(|key| line[key].clone());
    let lines: Vec<_> = rig.audit_from(before).iter().map(line).collect();
    assert_eq!(lines, [["user vic", "cancel", "2"], ["user ann", "remove jobs", "1-2"]]);
    assert!(rig.audit().iter().any(|line| line["subject"] == "job (job 2)"));

    let desk = Sender::agent(&rig, "desk", KEY).await;
    let _agent = FakeAgent::join_by(
        &desk.client,
        "desk",
        (KEY, 0),
        offer(fleetune_shared::ByteSize(1)),
        &[],
    )
    .await
    .unwrap();
    let job = spec(&ann.client, rig.folder.path(), "job").await;
    ann.client.submit(&RequestId("large".into()), &[job]).await.unwrap();
    let refused = rig.audit().pop().unwrap();
    assert!(refused["error"].as_str().unwrap().starts_with("job: "), "{refused}");
}

#[tokio::test]
async fn another_page_changes_nothing_on_a_coordinator_without_tokens() {
    let rig = Rig::start().await;
    let sender = Sender { client: rig.client(), secret: None };
    let id = submit(&sender.client, "r", spec(&sender.client, rig.folder.path(), "job").await)
        .await
        .unwrap();
    let body = id.to_string().into_bytes();
    for route in ["POST /api/jobs/1/cancel", "Jobs/Cancel"] {
        for origin in ["null", "", "https://other.test", "http://127.0.0.1:1"] {
            let reply = sender.send(route, &body, &[("origin", origin)]).await;
            assert!(reply.is_refusal(), "{route} from `{origin}`");
        }
    }
    assert!(!sender.client.job(id).await.unwrap().phase.is_final());
    let own = format!("http://{}", rig.address);
    assert_eq!(sender.send("POST /api/jobs/1/cancel", &[], &[("origin", &own)]).await.status, 200);
}
