//! Child processes of a report. A fault of the GPU or a lack of memory then ends only one case.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use fleetune_agent::child_failure::failure_of;
use fleetune_model::weights::noise_files::{write_noise_adapter, write_noise_weights};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::process::Command;

use super::cases::{Products, RANK, Serving};
use super::{costs, serving, training};
use crate::Failure;

/// Time for one process, which only catches a hang.
const TIME_LIMIT: Duration = Duration::from_secs(900);

/// Work of `fleetune selftest --task`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Task {
    /// Writes weights and an adapter beside the configuration in this folder.
    Write(PathBuf),
    Costs(Products),
    /// Trains by the keys of a recipe, whose steps have `tokens` tokens.
    Train {
        keys: Value,
        tokens: usize,
        out: PathBuf,
    },
    Serve {
        model: PathBuf,
        sizes: Serving,
    },
}

/// Runs the task in `text`, and returns its figures by the end of their case's name.
pub(in crate::commands::tools::selftest) fn run_task(text: &str) -> Result<Value, Failure> {
    let task = serde_json::from_str(text).map_err(|error| Failure::usage(&error.to_string()))?;
    let figures = match task {
        Task::Write(model) => {
            let spec = fleetune_model::spec_of(&model)?;
            write_noise_weights(&spec, &model)?;
            write_noise_adapter(&spec, RANK, &serving::adapter_folder(&model))?;
            Vec::new()
        }
        Task::Costs(sizes) => vec![(String::new(), costs::measure(sizes)?)],
        Task::Train { keys, tokens, out } => {
            vec![(String::new(), training::measure(keys, tokens, out)?)]
        }
        Task::Serve { model, sizes } => serving::measure(&model, sizes)?,
    };
    Ok(json!(figures))
}

impl Task {
    /// Runs [`run_task`] in a child process, with this library of cuBLAS or without any.
    pub(super) async fn run(&self, cublas: Option<&Path>) -> Result<Vec<(String, Value)>, String> {
        let task = serde_json::to_string(self).map_err(|error| error.to_string())?;
        let mut command = Command::new(fleetune_agent::own_program());
        command.args(["selftest", "--output", "json", "--task", &task]);
        command.env("FLEETUNE_CUBLAS", cublas.unwrap_or_else(|| Path::new("off")));
        let printed = stdout_of(command).await?;
        serde_json::from_str(&printed).map_err(|error| format!("its output: {error}"))
    }
}

/// Returns what a program prints, or why it failed. Dropping the future kills the program.
pub(super) async fn stdout_of(mut command: Command) -> Result<String, String> {
    command.stdin(Stdio::null()).kill_on_drop(true);
    let program = PathBuf::from(command.as_std().get_program());
    let ended = tokio::time::timeout(TIME_LIMIT, command.output())
        .await
        .map_err(|_| format!("it did not end in {} minutes", TIME_LIMIT.as_secs() / 60))?
        .map_err(|error| format!("{}: {error}", program.display()))?;
    if !ended.status.success() {
        return Err(failure_of(&ended));
    }
    Ok(String::from_utf8_lossy(&ended.stdout).into_owned())
}
