//! The agent's memory of the state that has given it its attempts.
//!
//! A recovered or restored fleet may not know those attempts, and fences them. Their results and
//! checkpoints may then be the only ones, so they are set aside instead of deleted.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use fleetune_blobs::{AtomicFile, create_private};
use fleetune_proto::v1;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::attempt::AttemptId;
use crate::runner::{Workspace, now_ms};

const FILE: &str = "history.json";

/// Content of the file.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Known {
    cluster_hash: u64,
    epoch: u64,
    changes: u64,
    last_job: u64,
}

pub(crate) struct History {
    folder: PathBuf,
    known: Option<Known>,
    /// Cluster of the current session.
    cluster_hash: u64,
    /// Attempts that the agent had when it met another history.
    orphans: BTreeSet<AttemptId>,
}

impl History {
    /// Reads the memory in a data folder. Without one, the coordinator judges by the attempts alone.
    pub(crate) fn open(folder: &Path) -> Self {
        let path = folder.join(FILE);
        let known = fs::read(&path).and_then(|text| Ok(serde_json::from_slice(&text)?));
        if let Some(error) = known.as_ref().err().filter(|it| it.kind() != io::ErrorKind::NotFound)
        {
            warn!("{}: {error}; it is written again", path.display());
        }
        Self { folder: folder.into(), known: known.ok(), cluster_hash: 0, orphans: BTreeSet::new() }
    }

    /// Returns a hello that has only the known state.
    pub(crate) fn hello(&self) -> v1::Hello {
        let Some(Known { cluster_hash, epoch, changes, last_job }) = self.known else {
            return v1::Hello::default();
        };
        let point = Some(v1::HistoryPoint { epoch, changes, last_job });
        v1::Hello { cluster_hash, point, ..v1::Hello::default() }
    }

    pub(crate) fn on_welcome(&mut self, welcome: &v1::Welcome, attempts: BTreeSet<AttemptId>) {
        self.cluster_hash = welcome.cluster_hash;
        // Otherwise, the next session must learn the same if this one ends before its fences.
        if attempts.is_empty() {
            self.remember(welcome.point);
        }
        if welcome.is_other_history {
            warn!("the fleet was recovered, restored, replaced or put back to an older copy");
            self.orphans = attempts;
        }
    }

    /// Remembers a state of the current session.
    pub(crate) fn remember(&mut self, point: Option<v1::HistoryPoint>) {
        let Some(v1::HistoryPoint { epoch, changes, last_job }) = point else { return };
        let known = Known { cluster_hash: self.cluster_hash, epoch, changes, last_job };
        let path = self.folder.join(FILE);
        let write = || AtomicFile::new(&path).write(serde_json::to_vec(&known)?);
        if self.known.replace(known) != Some(known)
            && let Err(error) = write()
        {
            warn!("{}: {error}", path.display());
        }
    }

    /// Moves the output of an attempt that must end out of its workspace, if it is of another history.
    pub(crate) fn keep_if_orphan(&mut self, id: AttemptId, workspace: &Workspace) {
        if !self.orphans.remove(&id) {
            return;
        }
        let aside = self.folder.join("set-aside");
        let to = aside.join(format!("{id}.{}", now_ms()));
        match create_private(&aside).and_then(|()| workspace.move_out(&to)) {
            Ok(()) => warn!(
                "attempt {id}: its result or checkpoints are kept in {}; delete that folder once \
                 nobody needs them",
                to.display()
            ),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                warn!("attempt {id}: cannot keep its output in {}: {error}", to.display());
            }
        }
    }
}
