//! The place of Python files, and tools that run on the user's own machine, without a sandbox.

use std::path::{Path, PathBuf};

use fleetune_rewards::tools::runner::own_tools;
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::Input;
use fleetune_shared::recipe::settings::tools::ToolSettings;

use crate::Failure;
use crate::output::{Output, sanitize_line};

/// Place of Python files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CodeSource {
    /// Folder on this machine that their paths are relative to.
    Folder(PathBuf),
    /// Inputs of a training, or those that a version keeps.
    Job(Vec<Input>),
}

impl CodeSource {
    /// Returns whether equal paths mean equal files in both.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        let real = |folder| Path::new(".").join(folder).canonicalize().ok();
        match (self, other) {
            (Self::Folder(a), Self::Folder(b)) if a != b => {
                real(a).is_some_and(|a| Some(a) == real(b))
            }
            _ => self == other,
        }
    }
}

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
