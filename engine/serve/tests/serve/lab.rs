//! A server with a folder of adapters, and a client of its routes.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Request};
use axum::response::Response;
use fleetune_compute::ops::F32Cpu;
use fleetune_serve::{Catalog, Server, ServerOptions, Site};
use fleetune_spec::DecodeLimits;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use tempfile::TempDir;
use tower::ServiceExt as _;

pub(crate) const TEXT: &str = "/v1/completions";
pub(crate) const CHAT: &str = "/v1/chat/completions";
pub(crate) const CONTEXT: usize = 512;

pub(crate) fn fixture(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures").join(path)
}

/// Copies the files of a folder, over those that are there.
pub(crate) fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in from.read_dir().unwrap().map(Result::unwrap) {
        fs::write(to.join(file.file_name()), fs::read(file.path()).unwrap()).unwrap();
    }
}

pub(crate) fn options() -> ServerOptions {
    ServerOptions {
        model: fixture("models/tiny-llama"),
        name: "tiny".into(),
        ops: Arc::new(F32Cpu),
        quantization: None,
        limits: DecodeLimits {
            context_tokens: CONTEXT,
            cache_tokens: 2048,
            batch_tokens: 64,
            sequences: 16,
        },
        adapter_bytes: 64 << 20,
        queue: 64,
    }
}

/// Returns `body` with the fields of `more`.
pub(crate) fn with(mut body: Value, more: Value) -> Value {
    body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    body
}

/// Returns a greedy request of the completions route with the fields of `more`.
pub(crate) fn text(more: Value) -> Value {
    with(json!({"prompt": "Hello there", "temperature": 0, "max_tokens": 12}), more)
}

/// Returns a greedy request of the chat route with the fields of `more`.
pub(crate) fn chat(more: Value) -> Value {
    let messages = json!([{"role": "user", "content": "Hello"}]);
    with(json!({"messages": messages, "temperature": 0, "max_tokens": 12}), more)
}

pub(crate) fn request(method: &str, path: &str, body: impl Into<Body>) -> Request<Body> {
    let request = Request::builder().method(method).uri(path).header("host", "localhost:8000");
    request.body(body.into()).unwrap()
}

/// Waits for a condition. The limit only catches a hang.
pub(crate) async fn until(what: &str, condition: impl Fn() -> bool) {
    for _ in 0..60_000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    panic!("waited in vain until {what}");
}

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: String,
}

impl Reply {
    pub(crate) async fn of(response: Response) -> Self {
        let (parts, body) = response.into_parts();
        let body = String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap();
        Self { status: parts.status.as_u16(), headers: parts.headers, body }
    }

    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        assert_eq!(self.status, 200, "{}", self.body);
        serde_json::from_str(&self.body).unwrap()
    }

    /// Returns the chunks of a stream that has ended well.
    #[track_caller]
    pub(crate) fn chunks(&self) -> Vec<Value> {
        assert!(self.body.ends_with("\n\ndata: [DONE]\n\n"), "{}", self.body);
        events(&self.body)
    }

    /// Checks the status and the code of an error, and returns it.
    #[track_caller]
    pub(crate) fn error(&self, status: u16, code: &str) -> Value {
        let error = serde_json::from_str::<Value>(&self.body).unwrap()["error"].take();
        assert_eq!((self.status, error["code"].as_str()), (status, Some(code)), "{}", self.body);
        error
    }
}

/// Parses server-sent events, but for the last one of a stream that has ended well.
pub(crate) fn events(body: &str) -> Vec<Value> {
    let data = body.split_terminator("\n\n").map(|event| event.strip_prefix("data: ").unwrap());
    data.filter(|data| *data != "[DONE]").map(|data| serde_json::from_str(data).unwrap()).collect()
}

/// Joins the texts at `pointer` in the chunks of one choice.
pub(crate) fn joined(chunks: &[Value], index: usize, pointer: &str) -> String {
    let own = chunks.iter().map(|chunk| &chunk["choices"][0]).filter(|it| it["index"] == index);
    own.filter_map(|choice| choice.pointer(pointer)?.as_str()).collect()
}

#[derive(Clone)]
pub(crate) struct Lab {
    pub(crate) server: Server,
    pub(crate) site: Site,
    /// Has the adapters in its subfolder `adapters`.
    pub(crate) root: Arc<TempDir>,
}

impl Lab {
    pub(crate) fn new() -> Self {
        Self::with(options())
    }

    pub(crate) fn with(options: ServerOptions) -> Self {
        let (root, server) = (TempDir::new().unwrap(), Server::start(options).unwrap());
        let folder = root.path().join("adapters");
        fs::create_dir(&folder).unwrap();
        let site = Site::new(Catalog { folder: Some(folder), source: None }, None, "1.2.3");
        site.open(server.clone());
        Self { server, site, root: Arc::new(root) }
    }

    pub(crate) fn folder(&self, name: &str) -> PathBuf {
        self.root.path().join("adapters").join(name)
    }

    /// Puts an adapter of the fixtures into the folder.
    pub(crate) fn install(&self, name: &str, adapter: &str) {
        let places = [format!("merge/{adapter}.adapter"), format!("adapters/{adapter}")];
        let from = places.iter().map(|place| fixture(place)).find(|it| it.exists()).unwrap();
        copy_folder(&from, &self.folder(name));
    }

    /// Sends a request, and leaves the body of the response unread.
    pub(crate) async fn open(&self, path: &str, body: &Value) -> Response {
        self.site.router().oneshot(request("POST", path, body.to_string())).await.unwrap()
    }

    pub(crate) async fn send(&self, request: Request<Body>) -> Reply {
        Reply::of(self.site.router().oneshot(request).await.unwrap()).await
    }

    pub(crate) async fn post(&self, path: &str, body: Value) -> Reply {
        Reply::of(self.open(path, &body).await).await
    }

    pub(crate) async fn get(&self, path: &str) -> Reply {
        self.send(request("GET", path, "")).await
    }

    /// Returns the first choice of an answer.
    pub(crate) async fn choice(&self, path: &str, body: Value) -> Value {
        self.post(path, body).await.json()["choices"][0].take()
    }

    /// Sends requests at once, and returns the first choice of each.
    pub(crate) async fn choices(&self, path: &'static str, bodies: &[Value]) -> Vec<Value> {
        let start = |body: &Value| {
            let (lab, body) = (self.clone(), body.clone());
            tokio::spawn(async move { lab.choice(path, body).await })
        };
        let mut choices = Vec::new();
        for task in bodies.iter().map(start).collect::<Vec<_>>() {
            choices.push(task.await.unwrap());
        }
        choices
    }

    /// Returns the sum of the series of a metric whose line has `part`.
    pub(crate) fn metric(&self, name: &str, part: &str) -> f64 {
        let (start, all) = (format!("fleetune_{name}{{"), self.server.metrics());
        let lines = all.lines().filter(|line| line.starts_with(&start) && line.contains(part));
        lines.map(|line| line.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap()).sum()
    }

    /// Waits until the server holds nothing for any request.
    pub(crate) async fn until_idle(&self) {
        until("the server is idle", || {
            let stats = self.server.stats();
            (self.server.in_flight(), stats.running, stats.waiting, stats.blocks_used)
                == (0, 0, 0, 0)
                && self.metric("request_bytes", "") == 0.0
        })
        .await;
    }
}
