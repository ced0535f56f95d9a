//! Rules for retention, moves and the warning about the disk, beyond the closed [`Settings`].
//!
//! [`Settings`]: crate::Settings

use std::collections::BTreeSet;
use std::time::Duration;

use fleetune_proto::disk_warning::DiskWarning;
use fleetune_shared::ByteSize;
use serde::{Deserialize, Serialize};
use tonic::metadata::{MetadataMap, MetadataValue};

/// Header with [`MemberRules`] as JSON, in the reply that opens a link.
const HEADER: &str = "fleetune-storage-bin";

/// Settings that the closed `Settings` cannot hold. By default jobs move, and no file expires, is
/// protected or gets a warning.
#[derive(Clone, Debug)]
pub struct CoordinatorRules {
    /// Time that the files of pruned trials are kept. `None` keeps them as long as results.
    pub keep_pruned: Option<Duration>,
    /// Tags of the jobs that no removal takes.
    pub keep_tags: BTreeSet<String>,
    /// Free space below which this coordinator's disk is a problem.
    pub disk_warning: DiskWarning,
    /// Whether this coordinator moves running jobs between GPUs while it leads.
    pub moves_jobs: bool,
}

impl Default for CoordinatorRules {
    fn default() -> Self {
        let disk_warning = DiskWarning::Below(ByteSize(0));
        Self { keep_pruned: None, keep_tags: BTreeSet::new(), moves_jobs: true, disk_warning }
    }
}

/// The part of a member's rules that the other members apply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberRules {
    pub(crate) keep_tags: BTreeSet<String>,
    /// Free space below which its disk is filling.
    pub(crate) disk_bytes_free_min: u64,
}

impl MemberRules {
    pub(crate) fn write(&self, headers: &mut MetadataMap) {
        let json = serde_json::to_vec(self).expect("it has no map");
        headers.insert_bin(HEADER, MetadataValue::from_bytes(&json));
    }

    /// Returns `None` if the member has sent no rules.
    pub(crate) fn read(headers: &MetadataMap) -> Result<Option<Self>, String> {
        let Some(value) = headers.get_bin(HEADER) else { return Ok(None) };
        let json = value.to_bytes().map_err(|error| error.to_string())?;
        serde_json::from_slice(&json).map(Some).map_err(|error| error.to_string())
    }
}
