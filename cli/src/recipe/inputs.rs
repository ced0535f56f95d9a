//! Input files of a job and their upload.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use fleetune_data::{RECIPE_TEMPLATE, format_files_in};
use fleetune_hub::RemoteFile;
use fleetune_proto::Client;
use fleetune_shared::{
    ArtifactFile, BlobHash, ByteSize, DataFiles, FileName, Input, InputRole, RewardModelName,
};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::folders::cache_folder;
use super::hub_model::{Delivered, ModelSource, deliver};
use super::known_hashes::KnownHashes;
use crate::Failure;
use crate::output::{Output, Progress};

/// Input file and its role in the job.
#[derive(Debug)]
pub(crate) struct InputFile {
    pub(crate) role: InputRole,
    pub(crate) name: FileName,
    pub(crate) path: PathBuf,
    pub(crate) bytes: ByteSize,
    /// Present if the coordinator downloads the file. Then nothing is at `path`.
    pub(crate) on_hub: Option<RemoteFile>,
}

impl InputFile {
    /// Creates an input file. Its name is that of the local file unless `name` is given.
    pub(crate) fn new(
        role: InputRole,
        path: PathBuf,
        name: Option<String>,
    ) -> Result<Self, Failure> {
        let meta = std::fs::metadata(&path).map_err(|error| Failure::io(&path, &error))?;
        Self::sized(role, path, name, meta.len())
    }

    fn sized(
        role: InputRole,
        path: PathBuf,
        name: Option<String>,
        bytes: u64,
    ) -> Result<Self, Failure> {
        let own = || path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let name = FileName::try_from(name.unwrap_or_else(own))
            .map_err(|error| Failure::new("input", format!("{}: {error}", path.display())))?;
        Ok(Self { role, name, path, bytes: ByteSize(bytes), on_hub: None })
    }

    /// Returns the files of a model, in the same order wherever its weights are.
    pub(crate) fn of_model(model: &ModelSource) -> Result<Vec<Self>, Failure> {
        let local = |path: PathBuf| {
            let name = path.strip_prefix(&model.path).ok().and_then(Path::to_str);
            let name = name.filter(|name| !name.is_empty()).map(str::to_owned);
            Self::new(InputRole::Model, path, name)
        };
        let remote = |file: &RemoteFile| {
            let (path, name) = (model.path.join(&file.name), Some(file.name.clone()));
            let on_hub = Some(file.clone());
            Ok(Self { on_hub, ..Self::sized(InputRole::Model, path, name, file.bytes)? })
        };
        let mut local = fleetune_model::files_of(&model.path)?.into_iter().map(local);
        local.next().into_iter().chain(model.weights.iter().map(remote)).chain(local).collect()
    }

    /// Returns a recipe's chat template as a file of the model. It replaces all of the model's own.
    pub(super) fn of_template(path: PathBuf) -> Result<Self, Failure> {
        Self::new(InputRole::Model, path, Some("chat_template.jinja".into()))
    }

    /// Returns the error for a chat template beside a model that has no folder.
    pub(super) fn no_template_beside(model: &str) -> Failure {
        let why = "which is one GGUF file";
        Failure::new(
            "input",
            format!("`chat_template_path` cannot be uploaded with {model}, {why}"),
        )
        .hint("train it here with `fleetune train`, or submit a model folder")
    }

    /// Returns the files of training rows, held-out rows and tasks, in reading order.
    pub(super) fn of_data(data: &DataFiles) -> Result<Vec<Self>, Failure> {
        let sets = data.sets.iter().enumerate().map(|(set, files)| (Some(set), files));
        let is_numbered = data.iter().count() > 1 || !data.held_out.is_empty();
        let mut inputs = Vec::new();
        for (set, files) in sets.chain([(None, &data.held_out)]) {
            for (i, path) in files.iter().enumerate() {
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                let name = is_numbered.then(|| DataFiles::name_of(set, i, &name));
                inputs.push(Self::new(InputRole::Data, path.clone(), name)?);
            }
        }
        if let Some(path) = &data.tasks {
            let name =
                DataFiles::name_of_tasks(&path.file_name().unwrap_or_default().to_string_lossy());
            inputs.push(Self::new(InputRole::Data, path.clone(), Some(name))?);
        }
        Ok(inputs)
    }

    /// Returns the files of an adapter to start from, with its format.
    pub(super) fn of_adapter(folder: &Path) -> Result<Vec<Self>, Failure> {
        let mut names = vec!["adapter_config.json", "adapter_model.safetensors"];
        names.extend(format_files_in(folder)?);
        let file = |name: &str| Self::new(InputRole::Adapter, folder.join(name), Some(name.into()));
        names.into_iter().map(file).collect()
    }

    /// Returns a recipe's chat template as a file of the adapter to start from, which would
    /// otherwise pass on its own.
    pub(super) fn of_template_for_adapter(path: PathBuf) -> Result<Self, Failure> {
        Self::new(InputRole::Adapter, path, Some(RECIPE_TEMPLATE.into()))
    }

    /// Returns the files of the reward model that a recipe calls `name`.
    pub(super) fn of_reward_model(name: &str, folder: &Path) -> Result<Vec<Self>, Failure> {
        let file = |file| {
            let name = RewardModelName(name).input_name(file);
            Self::new(InputRole::Reward, folder.join(file), Some(name))
        };
        RewardModelName::FILES.into_iter().map(file).collect()
    }

    /// Returns the file as a dry run lists it.
    pub(crate) fn json(&self) -> Value {
        let from_hub = self.on_hub.is_some();
        json!({"role": self.role, "path": self.place(), "bytes": self.bytes, "from_hub": from_hub})
    }

    /// Returns where the file is now, for a user.
    pub(crate) fn place(&self) -> String {
        match &self.on_hub {
            Some(RemoteFile { repo, name, commit, .. }) => format!("{repo}/{name}@{commit}"),
            None => self.path.display().to_string(),
        }
    }
}

/// Returns whether an input is a chat template of the model or of the recipe.
pub(super) fn is_template(role: InputRole, name: &FileName) -> bool {
    (role == InputRole::Model && name.as_str().ends_with(".jinja"))
        || name.as_str() == RECIPE_TEMPLATE
}

/// Uploads the files that the coordinator does not have. `sent` contains the files that were
/// uploaded for earlier jobs.
pub(crate) async fn upload(
    client: &Client,
    files: &[InputFile],
    sent: &mut HashMap<PathBuf, (BlobHash, ByteSize)>,
    output: &Output,
) -> Result<Vec<Input>, Failure> {
    let mut inputs = Vec::with_capacity(files.len());
    for file in files {
        let (blob, bytes) = match sent.get(&file.path) {
            Some(known) => *known,
            None => {
                let named = store(client, file, output).await?;
                sent.insert(file.path.clone(), named);
                named
            }
        };
        let name = file.name.clone();
        inputs.push(Input { role: file.role, file: ArtifactFile { name, blob, bytes } });
    }
    Ok(inputs)
}

/// Brings a file to the coordinator, from its hub or from this machine.
async fn store(
    client: &Client,
    file: &InputFile,
    output: &Output,
) -> Result<(BlobHash, ByteSize), Failure> {
    let path = match &file.on_hub {
        None => file.path.clone(),
        Some(remote) => match deliver(client, remote, output).await? {
            Delivered::Coordinator(blob) => return Ok((blob, file.bytes)),
            Delivered::Here(path) => path,
        },
    };
    let hashed = hash(&path, file, output).await?;
    let mut progress = Progress::bytes(output, &format!("upload {}", file.name));
    let mut moved = false;
    let on_progress = |done, total| {
        // A single call at the end means that the coordinator had the whole file.
        moved |= done < total;
        if moved {
            progress.at(done, total, "");
        }
    };
    let named = client.upload_hashed(&path, hashed, on_progress).await?;
    progress.clear();
    Ok(named)
}

/// Returns the hash and size of a file, and shows the progress if that takes long.
async fn hash(
    at: &Path,
    file: &InputFile,
    output: &Output,
) -> Result<(BlobHash, ByteSize), Failure> {
    let (path, done) = (at.to_owned(), Arc::new(AtomicU64::new(0)));
    let (known, counter) = (KnownHashes(cache_folder("hashes").ok()), Arc::clone(&done));
    let count = move |bytes| _ = counter.fetch_add(bytes, Ordering::Relaxed);
    let mut hashing = spawn_blocking(move || known.hash(&path, SystemTime::now(), count));
    let mut progress = None;
    loop {
        if let Ok(hashed) = timeout(Duration::from_millis(500), &mut hashing).await {
            let hashed = hashed.map_err(io::Error::other).flatten();
            return hashed.map_err(|error| Failure::io(at, &error));
        }
        let begin = || Progress::bytes(output, &format!("hash {}", file.name));
        progress.get_or_insert_with(begin).at(done.load(Ordering::Relaxed), file.bytes.0, "");
    }
}
