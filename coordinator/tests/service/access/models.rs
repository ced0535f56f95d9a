//! Every user reads a registered model and nothing else of its job. Its owner and admins change it.

use fleetune_proto::Client;
use fleetune_proto::client::registry::Models;
use fleetune_proto::v1::{self, report::Change};
use fleetune_shared::registry::{ModelFileSet, RegisterRequest, UploadedModel, VersionSource};
use fleetune_shared::result_files::TRAINED_PROMPTS_FILE;
use fleetune_shared::{
    Artifact, ArtifactFile, ArtifactKind, Input, InputRole, Recipe, Role, TrainSummary, Work,
};
use prost::Message as _;
use serde_json::{Value, json};

use super::new_job::send;
use super::{KEY, Sender};
use crate::agent::{FakeAgent, offer, started};
use crate::rig::{GIB, Rig, spec, submit, upload};

const NOTE: &str = "<img src=x> \"é\"";
const WEIGHTS: &str = "adapter_model.safetensors";

fn request(name: &str, source: VersionSource) -> RegisterRequest {
    let (name, aliases) = (name.parse().unwrap(), vec!["prod".parse().unwrap()]);
    RegisterRequest {
        name,
        source,
        aliases,
        note: NOTE.into(),
        disclose_tools: false,
        user: String::new(),
        dry_run: false,
    }
}

/// Registers an adapter with its base, and moves the alias `prod` to it.
pub(super) async fn register_upload(rig: &Rig, client: &Client, name: &str) {
    let folder = rig.folder.path();
    let weights = ModelFileSet {
        model_files: vec![upload(client, folder, "model.safetensors", "registered").await],
        adapter_files: vec![upload(client, folder, WEIGHTS, "registered adapter").await],
        model: spec(client, folder, "job").await.model,
        quantization: None,
        vision: None,
    };
    let model =
        UploadedModel { name: "folder".into(), base_name: "base".into(), weights, card: None };
    let request = request(name, VersionSource::Uploaded(Box::new(model)));
    Models(client).register(&request).await.unwrap();
}

/// Trains job 1 of `owner`, and returns the files of its inputs and its result that are private.
async fn train(rig: &Rig, owner: &Client) -> Vec<ArtifactFile> {
    let folder = rig.folder.path();
    let desk = Sender::agent(rig, "desk", KEY).await.client;
    let mut lent = offer(GIB);
    lent.allowed_rewards.python = true;
    let mut agent = FakeAgent::join_by(&desk, "desk", (KEY, 0), lent, &[]).await.unwrap();
    let mut job = spec(owner, folder, "job").await;
    let mut keys = job.recipe().unwrap().keys().clone();
    keys.tools = Some(vec![json!("db.py:query")]);
    job.work = Work::Train { recipe: Box::new(Recipe::try_from(keys).unwrap()) };
    let name = Input::name_of_reward_file("db.py").try_into().unwrap();
    let code = ArtifactFile { name, ..upload(owner, folder, "db.py", "private db.py").await };
    job.inputs.push(Input { role: InputRole::Reward, file: code });
    job.inputs[1].file = upload(owner, folder, "model.safetensors", "base").await;
    let mut private = vec![job.inputs[0].file.clone()];
    submit(owner, "job", job).await.unwrap();
    agent.started().await;
    agent.report(1, 1, started(30)).await;

    let mut files = vec![upload(&desk, folder, WEIGHTS, "adapter").await];
    for name in ["answers.jsonl", TRAINED_PROMPTS_FILE] {
        let file = upload(&desk, folder, name, &format!("private {name}")).await;
        files.push(file.clone());
        private.push(file);
    }
    let artifact = Some(Artifact { kind: ArtifactKind::Adapter, step: 30, files }.into());
    let summary = Some(TrainSummary { steps: 30, ..TrainSummary::default() }.into());
    agent.report(1, 1, Change::Finished(v1::Finished { artifact, summary })).await;
    private
}

async fn get(user: &Sender, path: &str) -> (u16, String) {
    let mut reply = user.send(&format!("GET {path}"), &[], &[]).await;
    (reply.status, String::from_utf8(reply.rest().await).unwrap())
}

#[tokio::test]
async fn another_user_loads_a_version_and_reaches_no_private_file() {
    let rig = Rig::start_secured().await;
    let ann = Sender::user(&rig, "ann", Role::Submitter).await;
    let bob = Sender::user(&rig, "bob", Role::Submitter).await;
    let private = train(&rig, &ann.client).await;
    let of_job = request("qtype", VersionSource::Stored("job:1".into()));
    let weights = format!("/models/qtype/resolve/prod/{WEIGHTS}");

    Models(&bob.client).register(&of_job).await.unwrap_err();
    assert_eq!(get(&bob, &weights).await.0, 404);
    Models(&ann.client).register(&of_job).await.unwrap();
    assert_eq!(get(&bob, &weights).await, (200, "adapter".into()));
    let base = get(&bob, "/model-bases/qtype/resolve/1/model.safetensors").await;
    assert_eq!(base, (200, "base".into()));

    let details = Models(&bob.client).version(&"qtype".parse().unwrap()).await.unwrap();
    let mut seen = json!(details).to_string();
    for file in details.version.files() {
        let path = rig.folder.path().join(file.blob.to_string());
        bob.client.download(file.blob, file.bytes, &path, |_, _| {}).await.unwrap();
        seen += &String::from_utf8_lossy(&std::fs::read(path).unwrap());
    }
    for repo in ["models/qtype", "model-bases/qtype"] {
        let info = send(&bob, &format!("GET /api/models/{repo}"), "").await;
        seen += &info.to_string();
        for file in info["siblings"].as_array().unwrap() {
            let name = file["rfilename"].as_str().unwrap();
            seen += &get(&bob, &format!("/{repo}/resolve/main/{name}")).await.1;
        }
    }
    seen += &get(&bob, "/api/registry/qtype").await.1;
    for file in private {
        let name = file.name.as_str();
        assert!(!seen.contains(&file.blob.to_string()), "the hash of {name}: {seen}");
        assert!(!seen.contains(&format!("private {name}")), "{name}: {seen}");
        let blob = v1::OutboardRequest { hash: file.blob.0.to_vec() }.encode_to_vec();
        assert!(bob.send("Blobs/Get", &blob, &[]).await.is_refusal(), "{name}");
        assert_eq!(get(&bob, &format!("/api/jobs/1/files/{name}")).await.0, 403, "{name}");
    }
    for path in ["/models/qtype/resolve/1/answers.jsonl", "/model-bases/qtype/resolve/1/rows.jsonl"]
    {
        assert_eq!(get(&bob, path).await.0, 404, "{path}");
    }
    for (user, jobs, can_change) in [(&ann, json!([1]), true), (&bob, json!([]), false)] {
        let model = send(user, "GET /api/registry/qtype", "").await;
        assert_eq!((&model["readable_jobs"], &model["can_change"]), (&jobs, &json!(can_change)));
        assert_eq!(model["versions"][0]["note"], NOTE);
    }
}

#[tokio::test]
async fn the_code_of_tools_stays_with_its_owner_until_that_user_discloses_it() {
    let rig = Rig::start_secured().await;
    let ann = Sender::user(&rig, "ann", Role::Submitter).await;
    let bob = Sender::user(&rig, "bob", Role::Submitter).await;
    train(&rig, &ann.client).await;
    let register = async |user: &Sender, name: &str, source: &str, disclose_tools| {
        let plain = request(name, VersionSource::Stored(source.into()));
        Models(&user.client).register(&RegisterRequest { disclose_tools, ..plain }).await
    };
    let tools = async |user: &Sender, name: &str| {
        Models(&user.client).version(&name.parse().unwrap()).await.unwrap().version.tools
    };
    register(&ann, "qtype", "job:1", false).await.unwrap();
    let file = tools(&ann, "qtype").await.unwrap().code.files.remove(0).file;
    let path = rig.folder.path().join("fetched.py");
    let download = async || bob.client.download(file.blob, file.bytes, &path, |_, _| {}).await;

    register(&bob, "copy", "model:qtype@1", true).await.unwrap_err();
    register(&bob, "copy", "model:qtype@1", false).await.unwrap();
    assert_eq!([tools(&bob, "qtype").await, tools(&bob, "copy").await], [None, None]);
    assert!(download().await.is_err());

    register(&ann, "open", "model:qtype@1", true).await.unwrap();
    assert!(tools(&bob, "open").await.is_some());
    assert!(download().await.is_ok());

    register(&ann, "closed", "model:open@1", false).await.unwrap();
    assert_eq!(tools(&bob, "closed").await, None);
}

#[tokio::test]
async fn the_page_moves_an_alias_for_its_owner_and_admins_and_the_audit_log_names_them() {
    const ROUTE: &str = "POST /api/registry/qtype/aliases";
    let rig = Rig::start_secured().await;
    let ann = Sender::user(&rig, "ann", Role::Submitter).await;
    let bob = Sender::user(&rig, "bob", Role::Submitter).await;
    let admin = Sender::user(&rig, "root", Role::Admin).await;
    for _ in 0..2 {
        register_upload(&rig, &ann.client, "qtype").await;
    }
    let back = r#"{"alias": "prod", "version": 1}"#;
    for (user, body, status) in [
        (&bob, back, 403),
        (&bob, r#"{"alias": "prod", "remove": true}"#, 403),
        (&ann, r#"{"alias": "prod"}"#, 400),
        (&ann, r#"{"alias": "prod", "version": 1, "remove": true}"#, 400),
        (&ann, r#"{"alias": "prod", "version": 1, "user": "bob"}"#, 400),
        (&ann, r#"{"alias": "<b>", "version": 1}"#, 400),
        (&ann, r#"{"alias": "latest", "version": 1}"#, 400),
        (&ann, r#"{"alias": "prod", "version": 3}"#, 404),
    ] {
        assert_eq!(user.send(ROUTE, body.as_bytes(), &[]).await.status, status, "{body}");
    }
    let foreign = [("origin", "https://other.test")];
    assert!(ann.send(ROUTE, back.as_bytes(), &foreign).await.is_refusal());
    assert_eq!(send(&bob, "GET /api/registry/qtype", "").await["aliases"], json!({"prod": 2}));

    let (before, once) = (rig.audit_end(), [("idempotency-key", "back")]);
    assert_eq!(ann.send(ROUTE, back.as_bytes(), &once).await.status, 200);
    let model = send(&admin, ROUTE, r#"{"alias": "prod", "remove": true}"#).await;
    let moved = |it: &Value| json!([it["from"], it["to"], it["user"]]);
    let history = Value::from_iter(model["history"].as_array().unwrap().iter().take(2).map(moved));
    assert_eq!(history, json!([[1, null, "root"], [2, 1, "ann"]]));
    let line = |line: &Value| ["who", "action", "subject"].map(|key| line[key].clone());
    assert_eq!(
        Vec::from_iter(rig.audit_from(before).iter().map(line)),
        [
            ["user ann", "set alias", "qtype@prod to version 1"],
            ["user root", "set alias", "qtype@prod removed"]
        ]
    );

    // A late retry does not undo the admin's change.
    assert_eq!(ann.send(ROUTE, back.as_bytes(), &once).await.status, 200);
    assert_eq!(send(&bob, "GET /api/registry/qtype", "").await["aliases"], json!({}));
}

#[tokio::test]
async fn the_list_of_models_has_pages_and_finds_words() {
    let rig = Rig::start_secured().await;
    let ann = Sender::user(&rig, "ann", Role::Submitter).await;
    let bob = Sender::user(&rig, "bob", Role::Submitter).await;
    for (user, name) in [(&ann, "qtype"), (&bob, "Judge"), (&ann, "judge-2")] {
        register_upload(&rig, &user.client, name).await;
    }
    for (query, names, total) in [
        ("", "Judge judge-2 qtype", 3),
        ("limit=1&offset=1", "judge-2", 3),
        ("offset=9", "", 3),
        ("find=JUDGE", "Judge judge-2", 2),
        ("find=ann+judge+prod", "judge-2", 1),
        ("find=%3Cb%3E", "", 0),
    ] {
        let page = send(&bob, &format!("GET /api/registry?{query}"), "").await;
        let found =
            page["models"].as_array().unwrap().iter().map(|it| it["name"].as_str().unwrap());
        let found = Vec::from_iter(found).join(" ");
        assert_eq!((found.as_str(), page["total"].as_u64()), (names, Some(total)), "{query}");
    }
    assert_eq!(get(&bob, "/api/registry/absent").await.0, 404);
    assert_eq!(get(&bob, "/api/registry/a%20b").await.0, 400);
}
