//! Contents of a folder before a command writes a result into it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use fleetune_card::README;
use fleetune_data::FORMAT_FILES;
use fleetune_shared::StepMetrics;
use serde_json::Value;

use crate::Failure;
use crate::fleet::{CARD_RECORD, PULL_RECORD, companion_files, if_present};

const METRICS: &str = "metrics.jsonl";
/// Files that a training extends while it runs.
pub(super) const LOGS: [&str; 2] = [METRICS, "completions.jsonl"];
const CONFIGS: [&str; 2] = ["config.json", "adapter_config.json"];

/// Files of weights by name, with the time of their last change.
pub(super) type Weights = BTreeMap<String, SystemTime>;

pub(super) struct Contents<'a> {
    folder: &'a Path,
    names: BTreeSet<String>,
    log: Log,
}

/// State of a folder's log of steps.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Log {
    /// No training of Fleetune has run in the folder.
    MissingOrForeign,
    /// A training has begun, and has taken no step.
    Empty,
    WithSteps,
}

impl<'a> Contents<'a> {
    /// Lists a folder. A missing folder counts as empty.
    pub(super) fn read(folder: &'a Path) -> Result<Self, Failure> {
        let mut names = BTreeSet::new();
        for entry in
            if_present(folder, fs::read_dir(Path::new(".").join(folder)))?.into_iter().flatten()
        {
            let name = entry.map_err(|error| Failure::io(folder, &error))?.file_name();
            names.insert(name.to_string_lossy().into_owned());
        }
        Ok(Self { folder, names, log: log_in(&folder.join(METRICS))? })
    }

    /// Returns whether the folder has the weights of a model or an adapter, in any common format.
    fn has_model(&self) -> bool {
        self.names.iter().any(|name| is_weights(name))
    }

    /// Returns whether `name` is one of the files that make up its model.
    pub(super) fn is_part_of_model(&self, name: &str) -> bool {
        self.has_model()
            && (is_weights(name) || CONFIGS.contains(&name) || FORMAT_FILES.contains(&name))
    }

    /// Returns whether the folder has a model that Fleetune did not write.
    pub(super) fn has_foreign_model(&self) -> Result<bool, Failure> {
        if !self.has_model() || [PULL_RECORD, CARD_RECORD].iter().any(|it| self.names.contains(*it))
        {
            return Ok(false);
        }
        Ok(self.log != Log::WithSteps
            && !json_in(&self.folder.join("origin.json"))?["parents"].is_array())
    }

    pub(super) fn has_result(&self) -> bool {
        self.has_model() || self.names.contains(PULL_RECORD)
    }

    /// Returns the folders that a training takes for its checkpoints, and removes in time.
    pub(super) fn checkpoints(&self) -> impl Iterator<Item = PathBuf> {
        let has_step = |name: &&String| {
            name.strip_prefix("checkpoint-").is_some_and(|step| step.parse::<u64>().is_ok())
        };
        self.names.iter().filter(has_step).map(|name| self.folder.join(name))
    }

    /// Returns whether a checkpoint is another program's. In a folder with Fleetune's own steps, a
    /// checkpoint without a manifest is damaged, unless it has the state of transformers.
    pub(super) fn has_foreign_checkpoint(&self) -> Result<bool, Failure> {
        for folder in self.checkpoints() {
            let may_be_damaged =
                self.log == Log::WithSteps && !folder.join("trainer_state.json").exists();
            if !may_be_damaged && json_in(&folder.join("manifest.json"))?["kind"] != "checkpoint" {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns its weights under the names that Fleetune writes.
    pub(super) fn weights(&self) -> Result<Weights, Failure> {
        let mut weights = Weights::new();
        for name in self.names.iter().filter(|name| is_written_name(name)) {
            let path = self.folder.join(name);
            let changed = if_present(&path, path.metadata().and_then(|it| it.modified()))?;
            weights.extend(changed.map(|time| (name.clone(), time)));
        }
        Ok(weights)
    }

    /// Returns the files that a new result may replace.
    pub(super) fn replaceable(&self) -> BTreeSet<PathBuf> {
        let weights = self.names.iter().map(String::as_str).filter(|name| is_written_name(name));
        let mut names = BTreeSet::from_iter(weights.map(PathBuf::from));
        // No command replaces a README.md of the user's, and a run continues its own logs.
        let stays = |name: &str| {
            name == README || (self.log != Log::MissingOrForeign && LOGS.contains(&name))
        };
        let has_result = self.has_result();
        names
            .extend(companion_files().filter(|name| has_result || !stays(name)).map(PathBuf::from));
        names.retain(|name| self.folder.join(name).is_file());
        names
    }
}

/// Returns whether a name is that of weights, or of their index, as Fleetune writes them.
fn is_written_name(name: &str) -> bool {
    let shard = name.strip_prefix("model-").and_then(|it| it.strip_suffix(".safetensors"));
    let numbers = shard.and_then(|it| it.split_once("-of-"));
    numbers.is_some_and(|(index, count)| [index, count].iter().all(|it| it.parse::<u32>().is_ok()))
        || ["adapter_model.safetensors", "model.safetensors", "model.safetensors.index.json"]
            .contains(&name)
}

fn is_weights(name: &str) -> bool {
    let has_stem =
        ["pytorch_model", "adapter_model", "consolidated"].iter().any(|it| name.starts_with(it));
    let has_type =
        name.split('.').skip(1).any(|it| ["bin", "pt", "pth", "safetensors"].contains(&it));
    (name.starts_with("model") && name.contains(".safetensors")) || (has_stem && has_type)
}

/// Returns the first JSON value in a file; null if there is no such file, or it has another format.
fn json_in(path: &Path) -> Result<Value, Failure> {
    if !path.is_file() {
        return Ok(Value::Null);
    }
    let file = File::open(path).map_err(|error| Failure::io(path, &error))?;
    match serde_json::Deserializer::from_reader(BufReader::new(file)).into_iter().next() {
        Some(Ok(value)) => Ok(value),
        Some(Err(error)) if error.is_io() => Err(Failure::io(path, &error.into())),
        _ => Ok(Value::Null),
    }
}

fn log_in(path: &Path) -> Result<Log, Failure> {
    if !path.is_file() {
        return Ok(Log::MissingOrForeign);
    }
    let mut line = Vec::new();
    let read = File::open(path).and_then(|file| BufReader::new(file).read_until(b'\n', &mut line));
    read.map_err(|error| Failure::io(path, &error))?;
    Ok(match serde_json::from_slice::<StepMetrics>(&line) {
        Ok(_) => Log::WithSteps,
        Err(_) if line.is_empty() => Log::Empty,
        Err(_) => Log::MissingOrForeign,
    })
}
