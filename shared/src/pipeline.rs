//! Submitted pipelines, and views of them.

use fleetune_spec::recipe::RecipeKeys;
use serde::{Deserialize, Serialize};

use crate::model_names::{Alias, ModelName};
use crate::promotion::{GateDemand, ScoreGoal};
use crate::{ArtifactFile, InputRole, InputSlot, JobId, JobSpec, SweepSpec};

/// Jobs and sweeps that use the results of each other.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PipelineSpec {
    /// Name. The coordinator appends a number if it is taken.
    pub name: String,
    /// User for fair-share scheduling; empty if unknown.
    pub user: String,
    /// Stages. Each needs only earlier ones.
    pub stages: Vec<StageSpec>,
}

impl PipelineSpec {
    /// Returns the stage that registers a result, if there is one. It is always the last.
    #[must_use]
    pub fn register_stage(&self) -> Option<(&StageSpec, &RegisterSpec)> {
        let last = self.stages.last()?;
        let StageWork::Register { spec } = &last.work else { return None };
        Some((last, spec))
    }

    /// Returns the stages before that one, which run jobs.
    #[must_use]
    pub fn working_stages(&self) -> &[StageSpec] {
        &self.stages[..self.stages.len() - usize::from(self.register_stage().is_some())]
    }
}

/// Stage of a pipeline.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StageSpec {
    /// Name within the pipeline.
    pub name: String,
    /// Stages that must succeed first.
    pub needs: Vec<StageNeed>,
    /// Work to do.
    pub work: StageWork,
}

/// Returns the recipe of a stage, unless it merges, evaluates or registers.
#[must_use]
pub fn recipe_of_stage(stage: &StageSpec) -> Option<RecipeKeys> {
    match &stage.work {
        StageWork::Job { spec } => spec.recipe().map(|recipe| recipe.keys().clone()),
        StageWork::Sweep { spec } => Some(spec.recipe.clone()),
        StageWork::Register { .. } => None,
    }
}

impl StageSpec {
    /// Returns the name by which the recipes of later stages refer to its result.
    #[must_use]
    pub fn result_name(&self) -> String {
        format!("job:{}", self.name)
    }

    /// Returns the slots that get the rows of an `earlier` stage: those for which its recipe names
    /// that stage, or else the first data set.
    #[must_use]
    pub fn slots_with_rows_of(&self, earlier: &Self) -> Vec<InputSlot> {
        let sets = recipe_of_stage(self).into_iter().flat_map(|recipe| recipe.data_sets());
        let named = sets.filter(|(_, name)| *name == earlier.result_name());
        let mut slots = Vec::from_iter(named.map(|(slot, _)| slot));
        slots.dedup();
        if slots.is_empty() { vec![InputSlot::Training(0)] } else { slots }
    }

    /// Returns the uploaded files of the stage.
    #[must_use]
    pub fn files(&self) -> Vec<&ArtifactFile> {
        match &self.work {
            StageWork::Job { spec } => spec.inputs.iter().map(|input| &input.file).collect(),
            StageWork::Sweep { spec } => {
                spec.inputs.iter().flat_map(|it| &it.files).map(|input| &input.file).collect()
            }
            StageWork::Register { .. } => Vec::new(),
        }
    }
}

/// Earlier stage that a stage needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageNeed {
    /// Index of the stage.
    pub stage: u32,
    /// Use of its result as an input; `None` if only its success is needed.
    pub role: Option<InputRole>,
}

/// Work of a stage. The inputs that it gets from other stages are missing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum StageWork {
    /// One job.
    Job {
        /// The job.
        spec: Box<JobSpec>,
    },
    /// A sweep. Its result is that of the best trial.
    Sweep {
        /// The sweep.
        spec: Box<SweepSpec>,
    },
    /// A registration, after all other stages have succeeded.
    Register {
        /// The model, and what its version gets.
        spec: RegisterSpec,
    },
}

/// Work of a stage that registers the result of the one stage that it needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegisterSpec {
    /// Name of the model.
    pub model: ModelName,
    /// Aliases that move to the version, also if an equal one exists.
    pub aliases: Vec<Alias>,
    /// Note of a new version.
    pub note: String,
    /// Tests that the version must pass to get its one alias. Without them, an alias stays only if the
    /// version is known to be worse.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gate: Option<StageGate>,
    /// Direction of a score in the tests of the result, by the recipe that their scorers come from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub goal: Option<ScoreGoal>,
    /// Whether every user may read the code of the result's tools.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disclose_tools: bool,
}

/// Gate of a stage that registers a result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StageGate {
    /// Number of the alias's version at the submission; `None` if the alias did not exist.
    pub from: Option<u64>,
    /// Tests against that version.
    pub tests: Vec<GateStages>,
}

/// Stages that evaluate both versions on one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GateStages {
    /// Condition on that file.
    pub demand: GateDemand,
    /// Index of the stage that evaluates the result.
    pub candidate: u32,
    /// Index of the stage that evaluates the version with the alias.
    pub incumbent: u32,
}

/// Phase of a pipeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PipelinePhase {
    /// Some stages have not ended.
    Running,
    /// All stages have succeeded.
    Succeeded,
    /// A stage failed. Those that need it were skipped.
    Failed,
    /// Cancelled by a user, with its jobs.
    Cancelled,
}

impl PipelinePhase {
    /// Returns the name shown to users.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

/// Phase of a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StagePhase {
    /// Waits for other stages.
    Waiting,
    /// Its job or sweep was submitted.
    Running,
    /// Succeeded.
    Succeeded,
    /// Its result was taken from an earlier job with the same recipe and inputs.
    Reused,
    /// Failed.
    Failed,
    /// Never began, because a stage that it needs failed.
    Skipped,
}

impl StagePhase {
    /// Returns the name shown to users.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Reused => "reused",
            Self::Failed => "failed",
            Self::Skipped => "skipped",
        }
    }
}

/// View of a stage.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StageView {
    /// Name within the pipeline.
    pub name: String,
    /// Names of the stages that it needs.
    pub needs: Vec<String>,
    /// Phase.
    pub phase: StagePhase,
    /// Its job, or the best trial of its sweep.
    pub job: Option<JobId>,
    /// Its sweep.
    pub sweep: Option<String>,
    /// Reason for a failure or for a stage that was skipped, and the trials that its sweep lost.
    pub message: Option<String>,
}
