//! The threshold of the warning about a filling disk.

use clap::Args;
use fleetune_proto::disk_warning::DiskWarning;
use fleetune_shared::ByteSize;

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct DiskArgs {
    /// Warn when a data folder on this machine has less free space than this, such as 50GiB; 0B
    /// never warns [default: a part of the disk, see `fleetune docs limits#machines`]
    #[arg(long, value_name = "SIZE", env = "FLEETUNE_WARN_DISK_BELOW", hide_env_values = true)]
    warn_disk_below: Option<ByteSize>,
}

impl DiskArgs {
    pub(crate) fn warning(self) -> DiskWarning {
        self.warn_disk_below.map_or(DiskWarning::BySize, DiskWarning::Below)
    }
}
