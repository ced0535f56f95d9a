//! Length of a list.

use clap::Args;

use crate::output::Mode;

/// Default number of rows in a table.
const ROWS: u32 = 50;

#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct Length {
    /// List all rows
    #[arg(long)]
    pub(crate) all: bool,
    /// Maximum number of rows [default: 50 in a table, all in other formats]
    #[arg(long, value_name = "N", conflicts_with = "all")]
    pub(crate) limit: Option<u32>,
}

impl Length {
    /// Returns the maximum number of rows to request; `None` requests all.
    pub(crate) fn limit(self, mode: Mode) -> Option<u32> {
        self.limit.or((mode == Mode::Table && !self.all).then_some(ROWS))
    }
}
