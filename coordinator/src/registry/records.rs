//! One file for each registered model, from which the model is found if the database is lost.
//!
//! ```text
//!   models/HASH.json    [name, model]; the hash of the name, since a disk may ignore case
//! ```

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use fleetune_blobs::AtomicFile;
use fleetune_scheduler::state::Command;
use fleetune_scheduler::state::registry::Registry;
use fleetune_scheduler::state::registry::change::RegistryChange;
use fleetune_scheduler::state::registry::model::RegisteredModel;
use fleetune_shared::registry::ModelName;

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::tasks::{BlockingTask, spawn_blocking};

const FOLDER: &str = "models";
/// Pause after a failure to write, as on a full disk.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Writer of a member's files. No effect of the log announces a change of the registry, so it compares.
#[derive(Default)]
pub(crate) struct Records {
    /// Registry at the last call.
    seen: Registry,
    /// Registry that the files have, as far as this process has written them.
    written: Registry,
    /// Task that writes files. It returns the registry that they then have.
    writing: Option<BlockingTask<Registry>>,
}

/// Kind of a change of the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// A version was removed, so a user may be waiting for its space.
    Removal,
    Other,
}

impl Records {
    /// Begins to write the models that have changed, unless earlier ones are still being written. After
    /// a failure, a later call writes them.
    pub(crate) async fn follow(&mut self, coordinator: &Coordinator) -> Change {
        let now = coordinator.state(|state| Registry::of(state).clone());
        let change =
            if now.lacks_a_version_of(&self.seen) { Change::Removal } else { Change::Other };
        self.seen = now.clone();
        if let Some(ended) = self.writing.take_if(|task| task.is_finished()) {
            self.written = ended.await.unwrap_or_default();
        }
        if self.writing.is_some() {
            return change;
        }
        if now.changed_since(&self.written).next().is_none() {
            // After a snapshot the two are equal but share nothing, so each call would read them whole.
            self.written = now;
        } else {
            let (folder, earlier) = (coordinator.folder.clone(), self.written.clone());
            self.writing = Some(spawn_blocking(move || match write(&folder, &now, &earlier) {
                Ok(()) => now,
                Err(error) => {
                    tracing::warn!(%error, "the records of registered models are not written");
                    std::thread::sleep(RETRY_AFTER);
                    earlier
                }
            }));
        }
        change
    }
}

/// Writes the models that have changed between `earlier` and `now` below a data folder.
fn write(data_dir: &Path, now: &Registry, earlier: &Registry) -> io::Result<()> {
    let folder = data_dir.join(FOLDER);
    for record in now.changed_since(earlier) {
        let name = &blake3::hash(record.0.as_str().as_bytes()).to_hex()[..32];
        let (path, content) = (folder.join(format!("{name}.json")), serde_json::to_vec(&record)?);
        // After a start, all models count as changed.
        if fs::read(&path).is_ok_and(|stored| stored == content) {
            continue;
        }
        fs::create_dir_all(&folder)?;
        AtomicFile::new(&path).write(content)?;
    }
    Ok(())
}

fn paths(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut paths: Vec<_> = entries.map(|it| Ok(it?.path())).collect::<io::Result<_>>()?;
    paths.retain(|path| path.extension().is_some_and(|it| it == "json"));
    Ok(paths)
}

/// Reads a file. A damaged one gives `None`, and gets another name, so that no new model replaces it.
fn read(path: &Path) -> io::Result<Option<(ModelName, RegisteredModel)>> {
    serde_json::from_slice(&fs::read(path)?).map(Some).or_else(|error| {
        let kept = path.with_extension("damaged");
        tracing::warn!(path = %kept.display(), %error, "the record of a model is unreadable");
        fs::rename(path, kept).map(|()| None)
    })
}

/// Gives a new or outdated database the models of the files. A damaged file gets a warning, and the
/// recovery then sets the blobs of its versions aside.
pub(crate) async fn import(coordinator: &Coordinator) -> Result<(), Error> {
    let folder = coordinator.folder.join(FOLDER);
    let failed = |action, path: &Path| {
        let path = path.to_owned();
        move |source| fleetune_blobs::BlobError::Io { action, path, source }
    };
    let files = paths(&folder).map_err(failed("list", &folder))?;
    if files.is_empty() {
        return Ok(());
    }
    for path in files {
        let Some((name, model)) = read(&path).map_err(failed("read", &path))? else { continue };
        for part in model.parts() {
            let change = RegistryChange::Recover { name: name.clone(), record: Box::new(part) };
            let command = Command::Registry(change);
            coordinator.propose(&command).await?;
        }
    }
    // A file is written after its change was acknowledged, so it may lack the newest versions.
    coordinator.skip_version_numbers().await
}
