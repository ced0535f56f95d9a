//! Pipelines: stages that use the results of each other.
//!
//! As with sweeps, the leader decides which stages begin (`crate::pipeline`), and the state stores
//! the decisions.

use fleetune_shared::registry::Promotion;
use fleetune_shared::{
    Annotation, JobId, JobSpec, PipelinePhase, PipelineSpec, RequestId, SweepSpec,
};
use serde::{Deserialize, Serialize};

use super::effect::{Outcome, already, done};
use super::{Effect, Refusal, Reply, State};

/// Pipeline with the state of its stages.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Pipeline {
    /// Submitted specification, with the final name.
    pub spec: PipelineSpec,
    /// Request that submitted it.
    pub request: RequestId,
    /// Current phase.
    pub phase: PipelinePhase,
    /// Time of the submission.
    pub submitted_ms: u64,
    /// Time of the end.
    pub ended_ms: Option<u64>,
    /// State of each stage.
    pub stages: Vec<Stage>,
    /// Indices of the stages that had succeeded at the end. Their jobs may be removed later.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub succeeded: Vec<u32>,
    /// Tags and note with which each new job of a stage begins.
    #[serde(default, skip_serializing_if = "Annotation::is_empty")]
    pub annotation: Annotation,
}

impl Pipeline {
    /// Returns the end of the stage that registers a result, if that has run.
    pub(crate) fn register_end(&self) -> Option<&RegisterEnd> {
        let Stage::Registration { end, .. } = self.stages.last()? else { return None };
        Some(end)
    }

    /// Returns whether the pipeline has ended after the success of the stage with this index.
    pub(crate) fn had_succeeded_at(&self, index: usize) -> bool {
        self.phase == PipelinePhase::Succeeded || self.succeeded.contains(&(index as u32))
    }

    /// Returns what became of the aliases of that stage.
    #[must_use]
    pub fn promotions(&self) -> &[Promotion] {
        match self.stages.last() {
            Some(Stage::Registration { promotions, .. }) => promotions,
            _ => &[],
        }
    }
}

/// State of a stage.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum Stage {
    /// Waits for other stages.
    #[default]
    Waiting,
    /// Has a job.
    Job {
        /// The job.
        job: JobId,
        /// Whether the job existed before.
        reused: bool,
    },
    /// Has a sweep.
    Sweep {
        /// Name of the sweep.
        sweep: String,
        /// Whether the sweep existed before.
        reused: bool,
    },
    /// Has registered a result, or failed to.
    Registration {
        /// Its outcome.
        end: RegisterEnd,
        /// Outcome for each of the stage's aliases. The stage has failed unless the version has them all.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        promotions: Vec<Promotion>,
    },
    /// Never begins.
    Skipped {
        /// Reason for users.
        message: String,
    },
}

/// End of the stage that registers a result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum RegisterEnd {
    /// It has added the version with this number.
    Added(u64),
    /// The version with this number had the same files.
    Equal(u64),
    /// Reason for users.
    Refused(String),
}

/// Start of a stage.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "start", rename_all = "snake_case")]
pub enum StageStart {
    /// Submits a job.
    Job {
        /// The job, with all inputs.
        spec: Box<JobSpec>,
    },
    /// Submits a sweep.
    Sweep {
        /// The sweep, with all inputs.
        spec: Box<SweepSpec>,
    },
    /// Takes a result that exists.
    Reuse {
        /// The job or sweep.
        stage: Stage,
    },
    /// Leaves the stage out.
    Skip {
        /// Reason for users.
        message: String,
    },
}

impl State {
    /// Returns all pipelines, sorted by name.
    pub fn pipelines(&self) -> impl Iterator<Item = &Pipeline> {
        self.pipelines.values().map(|pipeline| &**pipeline)
    }

    /// Returns a pipeline.
    #[must_use]
    pub fn pipeline(&self, name: &str) -> Option<&Pipeline> {
        self.pipelines.get(name).map(|pipeline| &**pipeline)
    }

    pub(super) fn start_pipeline(
        &mut self,
        request: RequestId,
        spec: PipelineSpec,
        annotation: Annotation,
        now_ms: u64,
    ) -> Outcome {
        if let Some(known) = self.index.pipeline_groups.submitted_by(&request) {
            return Ok((Reply::Pipeline(known), Vec::new()));
        }
        let name = free_name(&spec.name, |name| self.pipelines.contains_key(name));
        let pipeline = Pipeline {
            stages: vec![Stage::Waiting; spec.stages.len()],
            spec: PipelineSpec { name: name.clone(), ..spec },
            request,
            phase: PipelinePhase::Running,
            submitted_ms: now_ms,
            ended_ms: None,
            succeeded: Vec::new(),
            annotation,
        };
        self.pipelines.insert(name.clone(), pipeline.into());
        self.index_pipeline(&name);
        Ok((Reply::Pipeline(name), vec![Effect::Replan]))
    }

    pub(super) fn begin_stage(
        &mut self,
        name: &str,
        index: u32,
        start: StageStart,
        refusal: Option<String>,
        now_ms: u64,
    ) -> Outcome {
        let pipeline = self.pipeline_to_advance(name, index)?;
        let request = RequestId(format!("{}/{index}", pipeline.request.0));
        let annotation = pipeline.annotation.clone();
        let mut effects = vec![Effect::Replan];
        let stage = match refusal.map_or(start, |message| StageStart::Skip { message }) {
            StageStart::Reuse { stage } => stage,
            StageStart::Skip { message } => Stage::Skipped { message },
            StageStart::Job { spec } => {
                let job = self.accept(*spec, None, annotation, now_ms);
                effects.push(Effect::JobChanged(job));
                Stage::Job { job, reused: false }
            }
            StageStart::Sweep { spec } => {
                let (reply, _) = self.start_sweep(request, *spec, annotation, now_ms)?;
                let Reply::Sweep(sweep) = reply else { return done(effects) };
                Stage::Sweep { sweep, reused: false }
            }
        };
        self.set_stage(name, index, stage);
        done(effects)
    }

    /// Returns a pipeline whose stage with this index may begin.
    pub(super) fn pipeline_to_advance(&self, name: &str, index: u32) -> Result<&Pipeline, Refusal> {
        let pipeline = self.unstopped_pipeline(name)?;
        let working = &pipeline.stages[..pipeline.spec.working_stages().len()];
        if working.get(index as usize) != Some(&Stage::Waiting) {
            return Err(Refusal::pipeline(name, format!("has no waiting stage {}", index + 1)));
        }
        Ok(pipeline)
    }

    /// Returns a pipeline that runs and was not stopped.
    pub(super) fn unstopped_pipeline(&self, name: &str) -> Result<&Pipeline, Refusal> {
        let pipeline = self.running_pipeline(name)?;
        if self.is_stopping_pipeline(name) {
            return Err(Refusal::pipeline(name, "was stopped".into()));
        }
        Ok(pipeline)
    }

    pub(super) fn set_stage(&mut self, name: &str, index: u32, stage: Stage) {
        self.index_stage(name, &stage);
        if let Some(pipeline) = self.pipelines.get_mut(name) {
            pipeline.stages[index as usize] = stage;
        }
    }

    pub(super) fn end_pipeline(
        &mut self,
        name: &str,
        phase: PipelinePhase,
        succeeded: Vec<u32>,
        now_ms: u64,
    ) -> Outcome {
        let stages = self.running_pipeline(name)?.stages.clone();
        let mut effects = vec![Effect::Replan];
        if phase == PipelinePhase::Cancelled {
            for stage in stages {
                // Stages that have ended stay as they are.
                let cancelled = match stage {
                    Stage::Job { job, reused: false } => self.cancel(job, now_ms),
                    Stage::Sweep { sweep, reused: false } => self.change_sweep(
                        &sweep,
                        fleetune_shared::SweepChange::Cancel,
                        false,
                        now_ms,
                    ),
                    _ => continue,
                };
                effects.extend(cancelled.map_or_else(|_| Vec::new(), |outcome| outcome.1));
            }
        }
        if let Some(pipeline) = self.pipelines.get_mut(name) {
            (pipeline.phase, pipeline.ended_ms) = (phase, Some(now_ms));
            pipeline.succeeded = succeeded;
        }
        self.stopped_groups.pipelines.remove(name);
        self.index_pipeline(name);
        done(effects)
    }

    fn running_pipeline(&self, name: &str) -> Result<&Pipeline, Refusal> {
        let unknown = || Refusal::UnknownPipeline(name.to_owned());
        let pipeline = self.pipeline(name).ok_or_else(unknown)?;
        match pipeline.phase {
            PipelinePhase::Running => Ok(pipeline),
            phase => Err(Refusal::pipeline(name, already(phase.as_str()))),
        }
    }
}

/// Returns a name that is not taken: the given one, or that with the smallest number.
pub(crate) fn free_name(name: &str, is_taken: impl Fn(&String) -> bool) -> String {
    let numbered = (2_u64..).map(|number| format!("{name}-{number}"));
    let mut names = std::iter::once(name.to_owned()).chain(numbered);
    names.find(|name| !is_taken(name)).unwrap_or_default()
}
