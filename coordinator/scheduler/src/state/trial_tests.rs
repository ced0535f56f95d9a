//! Stages that test every trial of a sweep.
//!
//! ```text
//!   submitted:        grid   test (template)            report, which needs test
//!   the sweep ends:   grid   test (template)            report   test-1   test-2   …
//!   shown and run:    grid   test-1   test-2   …        report
//! ```
//!
//! The tests are appended to the stages that run jobs, so that the indices of those stay. Only a stage
//! that registers a result moves, and no entry has its index.

use fleetune_shared::earlier_stage::weights_among;
use fleetune_shared::trial_tests::TrialTests;
use fleetune_shared::{PipelineSpec, RequestId, StageNeed, StageSpec, StageWork, Work};
use serde::{Deserialize, Serialize};

use super::effect::{Outcome, done};
use super::{Effect, Pipeline, Refusal, Stage, State};

/// Stage with `trials: all`, and the stages that it has made so far.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct TestStages {
    pub(crate) tests: TrialTests,
    /// Indices of the appended stages, in the order of their trials.
    pub(crate) stages: Vec<u32>,
    /// Whether each trial has its stage.
    is_complete: bool,
}

/// Further stages of a stage with `trials: all`. Large sweeps get them in several entries.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddedTests {
    pub(crate) pipeline: String,
    /// Index of the first template.
    pub(crate) template: u32,
    /// Number of the stages that earlier entries have added.
    pub(crate) after: usize,
    /// Each stage waits, or is skipped because its trial lacks a result.
    pub(crate) stages: Vec<(StageSpec, Stage)>,
    pub(crate) is_last: bool,
}

impl TestStages {
    fn begins_with(&self, stage: usize) -> bool {
        self.tests.templates.first().is_some_and(|it| it.stage as usize == stage)
    }
}

/// Returns the need by which a stage gets the weights that it evaluates; `None` for other work.
pub(crate) fn evaluated_need(stage: &StageSpec) -> Option<StageNeed> {
    let StageWork::Job { spec } = &stage.work else { return None };
    let need = weights_among(&stage.needs, |it, role| it.role == Some(role));
    need.copied().filter(|_| matches!(spec.work, Work::Eval(_)))
}

/// Returns whether a pipeline tests all trials of the sweep in the stage `sweep`, and not only the best.
/// Retention, removal and reuse ask this.
pub(crate) fn tests_all_trials<'a>(
    pipeline: &PipelineSpec,
    tests: impl IntoIterator<Item = &'a TrialTests>,
    sweep: usize,
) -> bool {
    let templates = tests.into_iter().flat_map(|it| &it.templates);
    let templates = templates.filter_map(|it| pipeline.stages.get(it.stage as usize));
    // Clients of version 0.7.0 submit one stage for each trial, which they name by its values.
    let names_trial = |stage: &&StageSpec| matches!(&stage.work, StageWork::Job { spec } if !spec.sweep_keys.is_empty());
    let mut all = templates.chain(pipeline.stages.iter().filter(names_trial));
    all.any(|stage| evaluated_need(stage).is_some_and(|need| need.stage as usize == sweep))
}

impl State {
    /// Returns the stages with `trials: all` of a pipeline.
    pub(crate) fn trial_tests(&self, pipeline: &Pipeline) -> &[TestStages] {
        self.trial_tests.get(&pipeline.spec.name).map_or(&[], Vec::as_slice)
    }

    /// Returns the stage with `trials: all` whose first template has this index.
    pub(crate) fn tests_at(&self, pipeline: &Pipeline, stage: usize) -> Option<&TestStages> {
        self.trial_tests(pipeline).iter().find(|it| it.begins_with(stage))
    }

    /// Returns the stages that stand for a submitted one: its tests if it is a template, and else itself.
    pub(crate) fn stages_for(&self, pipeline: &Pipeline, stage: usize) -> Vec<usize> {
        if let Some(TestStages { stages, is_complete, .. }) = self.tests_at(pipeline, stage) {
            let tests = stages.iter().map(|it| *it as usize);
            return tests.chain((!is_complete).then_some(stage)).collect();
        }
        let mut templates = self.trial_tests(pipeline).iter().flat_map(|it| &it.tests.templates);
        if templates.any(|it| it.stage as usize == stage) { Vec::new() } else { vec![stage] }
    }

    /// Returns the indices of the stages that a pipeline runs, in the order in which users see them.
    pub(crate) fn shown_stages(&self, pipeline: &Pipeline) -> Vec<usize> {
        let mut shown = self.shown_working_stages(pipeline);
        shown.extend(pipeline.spec.working_stages().len()..pipeline.stages.len());
        shown
    }

    /// Returns the indices of the shown stages, without a stage that registers a result.
    pub(crate) fn shown_working_stages(&self, pipeline: &Pipeline) -> Vec<usize> {
        let appended: usize = self.trial_tests(pipeline).iter().map(|it| it.stages.len()).sum();
        let submitted = 0..pipeline.spec.working_stages().len() - appended;
        submitted.flat_map(|stage| self.stages_for(pipeline, stage)).collect()
    }

    /// Records the templates of the pipeline that a request has submitted. The entry may be in the log twice.
    pub(super) fn set_templates(&mut self, request: &RequestId, tests: Vec<TrialTests>) {
        let Some(name) = self.index.pipeline_groups.submitted_by(request) else { return };
        // Another request with the same id may have brought other stages.
        let count = self.pipeline(&name).map_or(0, |it| it.spec.working_stages().len());
        if tests.iter().flat_map(|it| &it.templates).any(|it| it.stage as usize >= count) {
            return;
        }
        let new = |tests| TestStages { tests, stages: Vec::new(), is_complete: false };
        self.trial_tests.entry(name).or_insert_with(|| tests.into_iter().map(new).collect());
    }

    pub(super) fn add_tests(&mut self, added: AddedTests) -> Outcome {
        let AddedTests { pipeline: name, template, after, stages, is_last } = added;
        self.pipeline_to_advance(&name, template)?;
        let tests = self.trial_tests.get_mut(&name).into_iter().flatten();
        let mut tests = tests.filter(|it| it.begins_with(template as usize));
        let tests = tests.find(|it| it.stages.len() == after);
        let Some((tests, pipeline)) = tests.zip(self.pipelines.get_mut(&name)) else {
            return Err(Refusal::pipeline(&name, "has these tests already".into()));
        };
        for (spec, stage) in stages {
            let index = pipeline.spec.working_stages().len();
            tests.stages.push(index as u32);
            pipeline.spec.stages.insert(index, spec);
            pipeline.stages.insert(index, stage);
        }
        tests.is_complete = is_last;
        for template in tests.tests.templates.iter().filter(|_| is_last) {
            let message = "each trial has a stage of its own".into();
            pipeline.stages[template.stage as usize] = Stage::Skipped { message };
        }
        done(vec![Effect::Replan])
    }
}
