//! Tools that run on the user's own machine, without a sandbox.

use std::path::Path;

use fleetune_rewards::tools::runner::own_tools;
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::recipe::settings::tools::ToolSettings;

use crate::Failure;
use crate::output::{Output, sanitize_line};

/// Starts the user's own Python for `tools`, whose files are relative to `folder`. What they print becomes notes.
pub(crate) fn start_tools(
    tools: Option<&ToolSettings>,
    folder: &Path,
    output: &Output,
) -> Result<Option<Toolbox>, Failure> {
    let output = *output;
    let log = move |line: String| output.note(&sanitize_line(&line));
    Ok(tools.map(|tools| own_tools(tools, folder, log)).transpose()?)
}
