//! A coordinator in this process, and helpers for requests.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fleetune_coordinator::rules::CoordinatorRules;
use fleetune_coordinator::serve::serve_with_rules;
use fleetune_coordinator::{PreflightRunner, ServeError, Settings};
use fleetune_proto::client::Outcome;
use fleetune_proto::{Client, ClientError, Login};
use fleetune_shared::job::training_job;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::{
    Artifact, ArtifactFile, ArtifactKind, ByteSize, FileName, Input, InputRole, JobId, JobSpec,
    ModelSpec, Recipe, RequestId, SweepInputs, SweepSpec, Work,
};
use fleetune_test_support::reserved_address;
use tempfile::TempDir;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// Stand-in for the engine, which judges a job by its name.
const PREFLIGHT: PreflightRunner = |_, jobs, _| {
    Box::pin(std::future::ready(match jobs[0].spec().name.as_str() {
        "bad rows" => Err(fleetune_shared::BasicError::Input("row 1 is bad".into())),
        "huge rows" => Err(fleetune_shared::BasicError::machine("é".repeat(20_000))),
        _ => Ok(vec![Vec::new(); jobs.len()]),
    }))
};

/// A running coordinator. Its folder can be used again after it has stopped.
pub(crate) struct Rig {
    pub(crate) folder: TempDir,
    pub(crate) address: SocketAddr,
    settings: Settings,
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), ServeError>>,
}

impl Rig {
    pub(crate) async fn start() -> Self {
        // Longer than any test, because the fake agents send no heartbeats.
        Self::start_with_lease(Duration::from_secs(60)).await
    }

    pub(crate) async fn start_with_lease(lease: Duration) -> Self {
        Self::start_at("127.0.0.1:0", lease).await
    }

    /// Starts a coordinator with TLS and tokens. Its clients use a loopback address.
    pub(crate) async fn start_secured() -> Self {
        Self::start_at("0.0.0.0:0", Duration::from_secs(600)).await
    }

    async fn start_at(listen: &str, lease: Duration) -> Self {
        let folder = TempDir::new().unwrap();
        let settings = Settings {
            listen: listen.parse().unwrap(),
            heartbeat: Duration::from_millis(50),
            lease,
            snapshot_entries: 20,
            ..Settings::new(folder.path())
        };
        Self::start_in(folder, settings).await
    }

    pub(crate) async fn start_in(folder: TempDir, settings: Settings) -> Self {
        let started = Self::try_start(folder, settings).await;
        started.unwrap_or_else(|(_, error)| panic!("no start: {error}"))
    }

    /// Returns the folder with the error if the coordinator does not start.
    pub(crate) async fn try_start(
        folder: TempDir,
        settings: Settings,
    ) -> Result<Self, (TempDir, String)> {
        Self::try_start_with(folder, settings, CoordinatorRules::default()).await
    }

    /// Does the same with rules for the stored files. A restart does not keep them.
    pub(crate) async fn try_start_with(
        folder: TempDir,
        mut settings: Settings,
        rules: CoordinatorRules,
    ) -> Result<Self, (TempDir, String)> {
        // No other test may get the port while this coordinator is stopped.
        if settings.listen.port() == 0 {
            settings.listen.set_port(reserved_address().parse::<SocketAddr>().unwrap().port());
        }
        let (ready, address) = oneshot::channel();
        let (stop, stopped) = oneshot::channel::<()>();
        let task = tokio::spawn(serve_with_rules(
            settings.clone(),
            rules,
            PREFLIGHT,
            move |address| ready.send(address).unwrap(),
            async {
                let _ = stopped.await;
            },
        ));
        let Ok(address) = address.await else {
            return Err((folder, task.await.unwrap().unwrap_err().to_string()));
        };
        settings.listen = address;
        Ok(Self { folder, address, settings, stop, task })
    }

    /// Waits until the coordinator ends by itself, and returns its error.
    pub(crate) async fn failure(self) -> String {
        self.task.await.unwrap().unwrap_err().to_string()
    }

    pub(crate) async fn stop(self) -> (TempDir, Settings) {
        self.stop.send(()).unwrap();
        self.task.await.unwrap().unwrap();
        (self.folder, self.settings)
    }

    /// Stops the coordinator and starts it again at the same address.
    pub(crate) async fn restart(self) -> Self {
        let (folder, settings) = self.stop().await;
        Self::start_in(folder, settings).await
    }

    /// Returns a client that may do everything.
    pub(crate) fn client(&self) -> Client {
        match self.login() {
            Some(login) => Client::connect_with(&login.address, login.credentials()).unwrap(),
            None => Client::connect(&self.address.to_string()).unwrap(),
        }
    }

    /// Returns the login of a secured coordinator's admin.
    pub(crate) fn login(&self) -> Option<Login> {
        Login::read(&Login::path_in(self.folder.path())).unwrap()
    }

    /// Returns the lines of the audit log.
    pub(crate) fn audit(&self) -> Vec<serde_json::Value> {
        self.audit_from(0)
    }

    /// Returns the length of the audit log in bytes.
    pub(crate) fn audit_end(&self) -> usize {
        self.folder.path().join("audit.jsonl").metadata().unwrap().len() as usize
    }

    /// Returns the lines of the audit log from the byte `start` on.
    pub(crate) fn audit_from(&self, start: usize) -> Vec<serde_json::Value> {
        let text = std::fs::read_to_string(self.folder.path().join("audit.jsonl")).unwrap();
        text[start..].lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    pub(crate) fn settings(&self) -> Settings {
        self.settings.clone()
    }
}

/// Returns all below a folder, with the hash of each file.
pub(crate) fn hashes_below(folder: &Path) -> BTreeMap<PathBuf, Option<blake3::Hash>> {
    let mut hashes = BTreeMap::new();
    for entry in folder.read_dir().unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            hashes.extend(hashes_below(&path));
        }
        let hash = path.is_file().then(|| blake3::hash(&std::fs::read(&path).unwrap()));
        hashes.insert(path, hash);
    }
    hashes
}

pub(crate) async fn upload(client: &Client, folder: &Path, name: &str, text: &str) -> ArtifactFile {
    let path = folder.join("upload").join(name);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(&path, text).unwrap();
    let (blob, bytes) = client.upload_file(&path, |_, _| {}).await.unwrap();
    ArtifactFile { name: FileName::try_from(name.to_owned()).unwrap(), blob, bytes }
}

pub(crate) async fn artifact(
    client: &Client,
    folder: &Path,
    kind: ArtifactKind,
    step: u64,
) -> Artifact {
    let file = upload(client, folder, "weights.bin", &format!("{kind:?} after step {step}")).await;
    Artifact { kind, step, files: vec![file] }
}

/// Creates a job that reads one uploaded row. The same blob stands in for its model.
pub(crate) async fn spec(client: &Client, folder: &Path, name: &str) -> JobSpec {
    let data = upload(client, folder, "rows.jsonl", r#"{"prompt":"a","completion":"b"}"#).await;
    let model = ArtifactFile { name: "model".to_owned().try_into().unwrap(), ..data };
    let recipe = "model_name_or_path: base\ndataset_name: rows.jsonl\nr: 4\nmax_steps: 30\n\
                  max_length: 64\nper_device_train_batch_size: 1";
    let config = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":160,
        "num_hidden_layers":2,"num_attention_heads":4,"vocab_size":512,
        "max_position_embeddings":512,"rms_norm_eps":1e-5}"#;
    JobSpec {
        name: name.into(),
        priority: 0,
        user: String::new(),
        sweep: None,
        sweep_keys: BTreeMap::new(),
        work: Work::Train { recipe: Box::new(Recipe::read(recipe).unwrap()) },
        inputs: vec![
            Input { role: InputRole::Data, file: data },
            Input { role: InputRole::Model, file: model },
        ],
        model: ModelSpec::from_hf_config(config).unwrap(),
        estimates: BTreeMap::new(),
    }
}

/// Returns a job like `plain` whose recipe has `keys`, with further uploads of its blob.
pub(crate) fn variant(plain: &JobSpec, keys: &str, more: &[(InputRole, &str)]) -> JobSpec {
    let input = |&(role, name): &(InputRole, &str)| {
        let name = name.to_owned().try_into().unwrap();
        Input { role, file: ArtifactFile { name, ..plain.inputs[0].file } }
    };
    let inputs = plain.inputs.iter().cloned().chain(more.iter().map(input)).collect();
    let data = if keys.contains("dataset_name") { "" } else { "dataset_name: rows.jsonl" };
    let file =
        RecipeKeys::read(&format!("model_name_or_path: base\nmax_length: 64\n{data}\n{keys}"));
    training_job(file.unwrap(), inputs, plain.model.clone()).unwrap()
}

/// Makes `file` the only blob of a job.
pub(crate) fn replace_inputs(job: &mut JobSpec, file: &ArtifactFile) {
    job.inputs.iter_mut().for_each(|input| input.file = file.clone());
}

/// Creates the sweep `sweep` with the inputs of a job.
pub(crate) fn sweep(job: &JobSpec, keys: &str) -> SweepSpec {
    let recipe =
        format!("model_name_or_path: base\ndataset_name: rows.jsonl\nmax_length: 64\n{keys}");
    let (files, model) = (job.inputs.clone(), job.model.clone());
    SweepSpec {
        name: "sweep".into(),
        user: String::new(),
        recipe: RecipeKeys::read(&recipe).unwrap(),
        inputs: vec![SweepInputs { values: Default::default(), files, model }],
        dtype_for: None,
    }
}

pub(crate) async fn submit(
    client: &Client,
    request: &str,
    spec: JobSpec,
) -> Result<JobId, ClientError> {
    let outcomes = client.submit(&RequestId(request.into()), &[spec]).await?;
    match &outcomes[..] {
        [Outcome::Accepted(id)] => Ok(*id),
        other => panic!("{other:?}"),
    }
}

pub(crate) const GIB: ByteSize = ByteSize(1 << 30);
