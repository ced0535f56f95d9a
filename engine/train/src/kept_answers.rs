//! Answers to a run's tasks. They are stored beside the weights that gave them, and beside no others.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use fleetune_shared::Artifact;

use crate::{EngineError, Result};

/// JSON lines of two evaluations; empty where there was none.
#[derive(Debug, Default)]
pub(crate) struct KeptAnswers {
    /// Those of the weights before the first step.
    pub(crate) base: String,
    /// Those of the model's present weights.
    pub(crate) current: String,
}

impl KeptAnswers {
    /// Reads those that `folder` has.
    pub(crate) fn read(folder: &Path) -> Result<Self> {
        let read = |name: &str| match fs::read_to_string(folder.join(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
            read => read.map_err(|error| EngineError::io(&folder.join(name), error)),
        };
        Ok(Self { base: read(Artifact::BASE_ANSWERS)?, current: read(Artifact::EVAL_ANSWERS)? })
    }

    pub(crate) fn write(&self, folder: &Path) -> Result<()> {
        let files = [(Artifact::BASE_ANSWERS, &self.base), (Artifact::EVAL_ANSWERS, &self.current)];
        for (name, lines) in files.into_iter().filter(|(_, lines)| !lines.is_empty()) {
            let path = folder.join(name);
            fs::write(&path, lines).map_err(|error| EngineError::io(&path, error))?;
        }
        Ok(())
    }
}
