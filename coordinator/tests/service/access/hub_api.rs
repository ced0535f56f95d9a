//! Read routes of the hub, as its clients use them.

use fleetune_proto::v1::{self, report::Change};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::{
    Artifact, ArtifactFile, ArtifactKind, Input, InputRole, JobId, JobSelection, JobSpec, Recipe,
    RequestId, Role, SweepInputs, SweepSpec, TrainSummary, Work,
};
use serde_json::Value;

use super::{KEY, Reply, Sender};
use crate::agent::{FakeAgent, checkpoint, offer, started};
use crate::rig::{GIB, Rig, spec, submit, upload};

const WEIGHTS: &str = "adapter_model.safetensors";

/// Secured coordinator with two submitters and an agent.
struct Lab {
    rig: Rig,
    ann: Sender,
    bob: Sender,
    agent: FakeAgent,
}

impl Lab {
    async fn new() -> Self {
        let rig = Rig::start_secured().await;
        let ann = Sender::user(&rig, "ann", Role::Submitter).await;
        let bob = Sender::user(&rig, "bob", Role::Submitter).await;
        let desk = Sender::agent(&rig, "desk", KEY).await.client;
        let agent = FakeAgent::join_by(&desk, "desk", (KEY, 0), offer(GIB), &[]).await.unwrap();
        Self { rig, ann, bob, agent }
    }

    async fn file(&self, name: &str, text: &str) -> ArtifactFile {
        upload(&self.rig.client(), self.rig.folder.path(), name, text).await
    }

    /// Returns a job whose recipe has `keys`, and whose base has a `config.json` with `config`.
    async fn spec(&self, keys: &str, config: &str) -> JobSpec {
        let mut job = spec(&self.rig.client(), self.rig.folder.path(), "Captain").await;
        let recipe = Recipe::read(&format!("dataset_name: d\nmax_length: 64\n{keys}")).unwrap();
        let file = self.file("config.json", config).await;
        job.inputs[1] = Input { role: InputRole::Model, file };
        JobSpec { work: Work::Train { recipe: Box::new(recipe) }, ..job }
    }

    /// Submits a job of ann and starts it.
    async fn start(&mut self, keys: &str, config: &str) -> u64 {
        let (request, job) = (uuid::Uuid::new_v4().to_string(), self.spec(keys, config).await);
        submit(&self.ann.client, &request, job).await.unwrap();
        let id = self.agent.started().await.job;
        self.agent.report(id, 1, started(30)).await;
        id
    }

    async fn finish(&mut self, id: u64, weights: &str, eval_loss: f64) {
        let files = vec![self.file(WEIGHTS, weights).await, self.file("extra/a.html", "<p>").await];
        let artifact = Some(Artifact { kind: ArtifactKind::Adapter, step: 30, files }.into());
        let summary =
            TrainSummary { steps: 30, eval_loss_last: Some(eval_loss), ..Default::default() };
        let finished = v1::Finished { artifact, summary: Some(summary.into()) };
        self.agent.report(id, 1, Change::Finished(finished)).await;
    }

    async fn train(&mut self, weights: &str) {
        let id = self.start("model_name_or_path: lab/base", "{}").await;
        self.finish(id, weights, 1.0).await;
    }
}

impl Sender {
    async fn get(&self, path: &str) -> Reply {
        self.send(&format!("GET {path}"), &[], &[]).await
    }

    async fn text(&self, path: &str) -> String {
        let mut reply = self.get(path).await;
        assert_eq!(reply.status, 200, "{path}: {:?}", reply.headers);
        String::from_utf8(reply.bytes().await).unwrap()
    }

    async fn json(&self, path: &str) -> Value {
        serde_json::from_str(&self.text(path).await).unwrap()
    }

    async fn weights(&self, repo: &str, revision: &str) -> String {
        self.text(&format!("/{repo}/resolve/{revision}/{WEIGHTS}")).await
    }

    async fn sha(&self, repo: &str, revision: &str) -> String {
        let info = self.json(&format!("/api/models/{repo}/revision/{revision}")).await;
        info["sha"].as_str().unwrap().into()
    }

    /// Returns the status, code and message of an error.
    async fn error(&self, path: &str) -> String {
        let mut reply = self.get(path).await;
        let body: Value = serde_json::from_slice(&reply.bytes().await).unwrap();
        assert_eq!(body["error"], reply.header("x-error-message"), "{path}");
        format!("{} {}: {}", reply.status, reply.header("x-error-code"), body["error"])
    }
}

impl Reply {
    /// Reads a body of any length.
    async fn bytes(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        while let Some(part) = self.next().await {
            bytes.extend_from_slice(&part);
        }
        bytes
    }

    /// Returns a header, or an empty text without it.
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }
}

#[tokio::test]
async fn a_file_comes_whole_or_in_parts_and_never_as_a_page() {
    let mut lab = Lab::new().await;
    let weights: String = (0..400_000).map(|number| number.to_string()).collect();
    lab.train(&weights).await;
    let (ann, size) = (&lab.ann, weights.len());
    let path = format!("/jobs/1/resolve/main/{WEIGHTS}");
    let etag = format!("\"{}\"", blake3::hash(weights.as_bytes()));

    let mut head = ann.send(&format!("HEAD {path}"), &[], &[]).await;
    assert_eq!((head.header("etag"), head.header("content-length")), (&*etag, &*size.to_string()));
    assert_eq!(head.header("x-repo-commit"), ann.sha("jobs/1", "main").await);
    assert!(head.bytes().await.is_empty());
    assert!(ann.text(&path).await == weights);

    let get = format!("GET {path}");
    let mut part = ann.send(&get, &[], &[("range", "bytes=1048570-"), ("if-range", &etag)]).await;
    let place = format!("bytes 1048570-{}/{size}", size - 1);
    assert_eq!((part.status, part.header("content-range")), (206, &*place));
    assert!(part.bytes().await == weights.as_bytes()[1_048_570..]);
    for (headers, status) in [
        (&[("range", "bytes=5-"), ("if-range", "\"other\"")][..], 200),
        (&[("range", &*format!("bytes={size}-"))][..], 416),
        (&[("if-none-match", &*etag)][..], 304),
    ] {
        assert_eq!(ann.send(&get, &[], headers).await.status, status, "{headers:?}");
    }

    let page = ann.get("/jobs/1/resolve/main/extra/a.html").await;
    let kind = ["content-type", "x-content-type-options", "content-disposition"];
    assert_eq!(
        kind.map(|it| page.header(it)),
        ["application/octet-stream", "nosniff", "attachment"]
    );
    for path in ["/jobs/1", "/sweeps/resolve"] {
        assert!(ann.text(path).await.starts_with("<!doctype html>"), "{path}");
    }
    let tree = ann.json("/api/models/jobs/1/tree/main?recursive=True&expand=False").await;
    let paths: Vec<_> = tree.as_array().unwrap().iter().map(|entry| &entry["path"]).collect();
    assert_eq!(paths, ["extra", ".gitignore", "README.md", WEIGHTS, "extra/a.html"]);
    assert_eq!(ann.json("/api/models/jobs/1/tree/main/extra").await[0]["size"], 3);
}

#[tokio::test]
async fn errors_have_the_codes_that_clients_expect() {
    let mut lab = Lab::new().await;
    lab.train("one").await;
    lab.start("model_name_or_path: m", "{}").await;
    let (ann, bob) = (&lab.ann, &lab.bob);
    let unknown = format!("/jobs/1/resolve/{}/a", "0".repeat(40));
    for (sender, path, expected) in [
        (ann, "/api/models/jobs/9", "404 RepoNotFound: \"job 9 does not exist"),
        (ann, "/api/models/jobs/2", "404 RepoNotFound: \"job 2 has no result"),
        (ann, "/api/models/jobs/a%0D%0Ab:%20%C3%A9", r#"404 RepoNotFound: "`a\\r\\nb: \\u{e9}`"#),
        (ann, "/api/models/sweeps/none", "404 RepoNotFound"),
        (ann, "/jobs/1/resolve/refs%2Fpr%2F1/a", "404 RevisionNotFound"),
        (ann, "/jobs/2/resolve/latest/a", "404 RevisionNotFound"),
        (ann, &*unknown, "404 RevisionNotFound"),
        (ann, "/jobs/1/resolve/main/config.json", "404 EntryNotFound"),
        (ann, "/bases/1/resolve/main/rows.jsonl", "404 EntryNotFound"),
        (ann, "/api/models/jobs/1/tree/main/additional_chat_templates", "404 EntryNotFound"),
        (ann, "/api/models?filter=peft", "400 : \"a fleet cannot list models by `filter`"),
        (ann, "/api/datasets/org/name", "404 : \"this endpoint is a fleet"),
        (bob, "/api/models/jobs/2", "403 GatedRepo"),
        (bob, "/bases/1/resolve/main/config.json", "403 GatedRepo"),
        (bob, &*unknown, "403 GatedRepo"),
        (bob, "/api/models/jobs/last", "404 RepoNotFound"),
        (&Sender { secret: Some("wrong".into()), ..bob.clone() }, "/api/whoami-v2", "401 : "),
    ] {
        let error = sender.error(path).await;
        assert!(error.starts_with(expected), "{path}: {error}");
    }
    let missing = ann.get("/jobs/1/resolve/main/config.json").await;
    assert_eq!(missing.header("x-repo-commit"), ann.sha("jobs/1", "main").await);
}

#[tokio::test]
async fn a_name_that_has_moved_answers_its_earlier_commit_until_the_files_are_removed() {
    let mut lab = Lab::new().await;
    lab.train("one").await;
    let first = lab.ann.sha("jobs/last", "main").await;
    lab.train("two").await;
    let Lab { rig, ann, agent, .. } = lab;
    drop(agent);
    let rig = rig.restart().await;
    ann.client.who_am_i().await.unwrap();
    assert_eq!(ann.weights("jobs/last", "main").await, "two");
    assert_eq!(ann.weights("jobs/last", "latest").await, "two");
    assert_eq!(ann.weights("jobs/last", &first).await, "one");
    assert!(ann.error(&format!("/jobs/2/resolve/{first}/{WEIGHTS}")).await.starts_with("404 Rev"));

    let selection = JobSelection { jobs: [JobId(1)].into(), ..Default::default() };
    rig.client().remove_files(&selection, false).await.unwrap();
    assert!(ann.error(&format!("/jobs/last/resolve/{first}/a")).await.starts_with("404 Revision"));
    assert!(ann.error("/api/models/bases/1").await.contains("its files were removed"));
}

#[tokio::test]
async fn a_sweep_stands_for_its_best_trial_so_far() {
    let mut lab = Lab::new().await;
    let job = lab.spec("model_name_or_path: m", "{}").await;
    let recipe = "model_name_or_path: m\ndataset_name: d\nmax_length: 64\ntest_split_size: 0.1\n\
                  sweep: {parameters: {r: [2, 4]}}";
    let inputs = vec![SweepInputs { values: [].into(), files: job.inputs, model: job.model }];
    let (name, recipe) = ("ranks".into(), RecipeKeys::read(recipe).unwrap());
    let sweep = SweepSpec { name, user: String::new(), recipe, inputs, dtype_for: None };
    lab.ann.client.start_sweep(&RequestId("s".into()), sweep).await.unwrap();
    for _ in 0..2 {
        lab.agent.started().await;
    }
    assert!(lab.ann.error("/api/models/sweeps/ranks").await.contains("no complete trial"));
    lab.finish(1, "good", 2.0).await;
    let first = lab.ann.sha("jobs/1", "main").await;
    lab.finish(2, "better", 1.0).await;
    assert_eq!(lab.ann.weights("sweeps/ranks", "main").await, "better");
    assert_eq!(lab.ann.weights("sweeps/ranks", &first).await, "good");
    lab.ann.client.share(JobId(2), &"bob".parse().unwrap(), false).await.unwrap();
    assert!(lab.bob.error("/api/models/sweeps/ranks").await.starts_with("403 GatedRepo"));
}

#[tokio::test]
async fn the_commit_of_a_checkpoint_keeps_its_bytes_after_the_next_one() {
    let mut lab = Lab::new().await;
    let id = lab.start("model_name_or_path: m", "{}").await;
    let mut commits = Vec::new();
    for step in [10, 20] {
        let mut files = vec![lab.file(WEIGHTS, &format!("step {step}")).await];
        for name in
            ["adapter_config.json", "optimizer.safetensors", "report.json", "best-5.report.json"]
        {
            files.push(lab.file(name, "{}").await);
        }
        files.push(lab.file(&format!("best-5.{WEIGHTS}"), "step 5").await);
        files.sort_by(|a, b| a.name.cmp(&b.name));
        let artifact = Artifact { kind: ArtifactKind::Checkpoint, step, files };
        lab.agent.report(id, 1, checkpoint(artifact)).await;
        commits.push(lab.ann.sha("jobs/1", "latest").await);
    }
    let ann = &lab.ann;
    lab.rig.client().collect_garbage().await.unwrap();
    assert_eq!(ann.weights("jobs/1", &commits[0]).await, "step 10");
    assert_eq!(ann.weights("jobs/1", &commits[1]).await, "step 20");
    assert!(ann.error("/api/models/jobs/1").await.contains("the revision `latest`"));
    let state = ann.error("/jobs/1/resolve/latest/optimizer.safetensors").await;
    assert!(state.starts_with("404 EntryNotFound"), "{state}");

    ann.client.cancel(JobId(id)).await.unwrap();
    assert_eq!(ann.weights("jobs/1", "latest").await, "step 20");
    assert_eq!(ann.weights("jobs/1", "best").await, "step 5");
}

#[tokio::test]
async fn the_name_of_a_model_stands_only_for_unchanged_files_of_an_own_job() {
    let mut lab = Lab::new().await;
    let pinned = "1".repeat(40);
    for (keys, config) in [
        ("lab/base", "old"),
        ("lab/base", "new"),
        ("lab/base@v1", "tagged"),
        (&*format!("lab/base@{pinned}"), "pinned"),
        ("lab/base\nadd_tokens: [ahoy]", "changed"),
    ] {
        let id = lab.start(&format!("model_name_or_path: {keys}"), config).await;
        lab.finish(id, "weights", 1.0).await;
    }
    let (ann, bob) = (&lab.ann, &lab.bob);
    ann.client.share(JobId(2), &"bob".parse().unwrap(), false).await.unwrap();
    assert!(bob.error("/api/models/lab/base").await.starts_with("404 RepoNotFound"));
    let of_bob = lab.spec("model_name_or_path: lab/base", "bob's").await;
    submit(&bob.client, "b", of_bob).await.unwrap();

    let old = ann.sha("bases/1", "main").await;
    for (revision, config) in [("main", "new"), ("best", "new"), ("v1", "tagged"), (&*old, "old")] {
        assert_eq!(ann.text(&format!("/lab/base/resolve/{revision}/config.json")).await, config);
    }
    assert_eq!(bob.text("/lab/base/resolve/main/config.json").await, "bob's");
    let public = ann.error(&format!("/lab/base/resolve/{pinned}/config.json")).await;
    assert!(public.contains("load `bases/4`"), "{public}");
}

#[tokio::test]
async fn the_list_has_readable_results_in_pages() {
    let mut lab = Lab::new().await;
    for weights in ["one", "two", "three"] {
        lab.train(weights).await;
    }
    let (ann, bob) = (&lab.ann, &lab.bob);
    let ids = async |sender: &Sender, query: &str| {
        let models = sender.json(&format!("/api/models?{query}")).await;
        let id = |model: &Value| model["id"].as_str().unwrap().to_owned();
        models.as_array().unwrap().iter().map(id).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(ids(ann, "search=capt&limit=2").await, "jobs/3 jobs/2");
    let first = ann.get("/api/models?cursor=9&search=capt&limit=2").await;
    let link = first.header("link");
    assert!(link.starts_with("<https://"), "{link}");
    assert!(link.ends_with("/api/models?search=capt&limit=2&cursor=2>; rel=\"next\""), "{link}");
    assert_eq!(ids(ann, "search=capt&limit=2&cursor=2").await, "jobs/1");
    assert_eq!(ann.get("/api/models?limit=3").await.header("link"), "");
    assert_eq!([ids(ann, "author=bob").await, ids(ann, "search=x").await], ["", ""]);
    ann.client.share(JobId(2), &"bob".parse().unwrap(), false).await.unwrap();
    assert_eq!(ids(bob, "author=ann").await, "jobs/2");
}

#[tokio::test]
async fn a_download_and_its_commit_end_with_the_permission() {
    let mut lab = Lab::new().await;
    let bytes = 24 << 20;
    lab.train(&"x".repeat(bytes)).await;
    let (ann, bob, name) = (&lab.ann, &lab.bob, "bob".parse().unwrap());
    ann.client.share(JobId(1), &name, false).await.unwrap();
    let path = format!("/jobs/1/resolve/{}/{WEIGHTS}", bob.sha("jobs/1", "main").await);
    let mut reply = bob.get(&path).await;
    assert_eq!(reply.status, 200);
    ann.client.share(JobId(1), &name, true).await.unwrap();
    assert!(reply.bytes().await.len() < bytes);
    assert!(bob.error(&path).await.starts_with("403 GatedRepo"));
}

#[tokio::test]
async fn the_hub_and_the_page_have_the_card_for_readers_of_the_job() {
    let mut lab = Lab::new().await;
    lab.train("one").await;
    let paths = ["/jobs/1/resolve/main/README.md", "/api/jobs/1/files/README.md"];
    let card = lab.ann.text(paths[0]).await;
    assert!(card.contains("base_model: [\"lab/base\"]") && card.contains("| 1.0000 |"), "{card}");
    assert_eq!(lab.ann.json("/api/models/jobs/1").await["siblings"][1]["size"], card.len());
    let mut part = lab.ann.send(&format!("GET {}", paths[0]), &[], &[("range", "bytes=4-")]).await;
    assert_eq!(part.bytes().await, card.as_bytes()[4..]);
    assert!(lab.ann.text(paths[1]).await.contains("| 1.0000 |"));
    for path in paths {
        assert_eq!(lab.bob.get(path).await.status, 403);
    }
    assert_eq!(lab.ann.get("/bases/1/resolve/main/README.md").await.status, 404);
}

#[tokio::test]
async fn a_card_has_an_earlier_stage_only_for_readers_of_that_job() {
    let mut lab = Lab::new().await;
    let first = lab.start("model_name_or_path: lab/base\nseed: 987654321", "{}").await;
    lab.finish(first, "one", 1.0).await;
    let mut job = lab.spec("model_name_or_path: lab/base\ninit_adapter: job:last", "{}").await;
    job.inputs.push(Input { role: InputRole::Adapter, file: lab.file(WEIGHTS, "one").await });
    submit(&lab.ann.client, &uuid::Uuid::new_v4().to_string(), job).await.unwrap();
    let second = lab.agent.started().await.job;
    lab.agent.report(second, 1, started(30)).await;
    lab.finish(second, "two", 0.5).await;
    lab.ann.client.share(JobId(second), &"bob".parse().unwrap(), false).await.unwrap();
    for path in ["/jobs/2/resolve/main/README.md", "/api/jobs/2/files/README.md"] {
        assert!(lab.ann.text(path).await.contains("987654321"));
        let card = lab.bob.text(path).await;
        assert!(!card.contains("987654321") && card.contains("is missing"), "{card}");
    }
}
