//! View of a pipeline, for front ends.

use serde::{Deserialize, Serialize};

use crate::ending::{Ending, Status};
use crate::expected_end::ExpectedEnd;
use crate::group_status::serde_with_status;
use crate::promotion::Promotion;
use crate::{PipelinePhase, StageView};

/// View of a pipeline. Times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct PipelineView {
    /// Name.
    pub name: String,
    /// Name for commands, as `tone:first`; only if a later pipeline was submitted under `name`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lasting_name: Option<String>,
    /// Owner; empty if unknown.
    pub user: String,
    /// Phase.
    pub phase: PipelinePhase,
    /// Time of the submission.
    pub submitted_ms: u64,
    /// Time of the end.
    pub ended_ms: Option<u64>,
    /// Stages in their order.
    pub stages: Vec<StageView>,
    /// `None` until it has ended.
    pub ending: Option<Ending>,
    /// Whether it was stopped and waits for its last jobs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopping: bool,
    /// Status of each stage, in the order of the stages.
    #[serde(default)]
    pub stage_statuses: Vec<Status>,
    /// Trials that its sweeps have lost. With any, its success is no plain one.
    #[serde(default)]
    pub lost_trials: u64,
    /// `None` if it has ended, or nothing is known about its speed.
    pub expected_end: Option<ExpectedEnd>,
    /// Why a running pipeline has no expected end, or the stages that it leaves out, as a clause.
    pub end_note: Option<String>,
    /// Version that its last stage has registered or found, as `model:NAME@2`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registered: Option<String>,
    /// What became of each alias of that stage.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub promotions: Vec<Promotion>,
}

impl PipelineView {
    /// Returns a view whose other fields are empty.
    #[must_use]
    pub fn new(name: String, phase: PipelinePhase) -> Self {
        Self {
            name,
            lasting_name: None,
            user: String::new(),
            phase,
            submitted_ms: 0,
            ended_ms: None,
            stages: Vec::new(),
            ending: None,
            stopping: false,
            stage_statuses: Vec::new(),
            lost_trials: 0,
            expected_end: None,
            end_note: None,
            registered: None,
            promotions: Vec::new(),
        }
    }

    /// Returns the name that means this pipeline in a command.
    #[must_use]
    pub fn name_in_command(&self) -> &str {
        self.lasting_name.as_deref().unwrap_or(&self.name)
    }

    /// Returns the status of the pipeline in every view.
    #[must_use]
    pub fn status(&self) -> Status {
        Status::of_group(self.phase.as_str(), self.ending, self.stopping)
    }

    /// Returns the word for the stage with this index in every view.
    #[must_use]
    pub fn stage_status(&self, index: usize) -> &str {
        let stated = self.stage_statuses.get(index);
        stated.map_or(self.stages[index].phase.as_str(), |status| &status.word)
    }
}

serde_with_status!(PipelineView, "PipelineView::serialize");
