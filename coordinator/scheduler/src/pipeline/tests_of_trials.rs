//! The stages that `trials: all` stands for, once its sweep has ended.

use std::collections::BTreeSet;

use fleetune_shared::inputs::{JobInputs, MeasuredBases};
use fleetune_shared::trial_tests::TrialTests;
use fleetune_shared::{
    ArtifactKind, EvalSpec, Input, InputRole, JobSpec, PipelineSpec, StageNeed, StageSpec,
    StageWork, Work,
};

use crate::state::trial_tests::{AddedTests, TestStages, evaluated_need};
use crate::state::{Job, Phase, Pipeline, Stage, State, free_name};
use crate::sweep::control::open_gaps;
use crate::sweep::{display_values, job_name};

/// Reason why the test of a failed or cancelled trial is skipped.
pub(super) const INCOMPLETE_TRIAL: &str = "its trial is not complete";
/// Number of input files of the stages in one entry of the log, which is about 0.5 MB.
const INPUTS_AT_ONCE: usize = 2_000;

/// Checks that the templates of each of `tests` are stages that evaluate one sweep.
pub(crate) fn check_templates(pipeline: &PipelineSpec, tests: &[TrialTests]) -> Result<(), String> {
    let stage = |index: u32| pipeline.stages.get(index as usize);
    let mut seen = BTreeSet::new();
    for TrialTests { templates, .. } in tests {
        let sweep_of = |index: u32| {
            let need = evaluated_need(stage(index)?)?;
            matches!(stage(need.stage)?.work, StageWork::Sweep { .. }).then_some(need.stage)
        };
        let sweeps = BTreeSet::from_iter(templates.iter().map(|it| sweep_of(it.stage)));
        let are_new = templates.iter().all(|it| seen.insert(it.stage));
        if sweeps.len() != 1 || sweeps.contains(&None) || !are_new {
            return Err("`trials: all` needs its own stages, which evaluate one sweep".into());
        }
    }
    Ok(())
}

/// Returns the next stages of the `tests` whose first template has the index `template`.
pub(super) fn next_tests(
    state: &State,
    pipeline: &Pipeline,
    template: usize,
    tests: &TestStages,
) -> AddedTests {
    let after = tests.stages.len();
    let all = tests_of(state, &pipeline.spec, &pipeline.stages, &tests.tests);
    let most_inputs = all.iter().map(|(spec, _)| spec.files().len()).fold(1, usize::max);
    let count = INPUTS_AT_ONCE.div_ceil(most_inputs);
    let is_last = all.len() <= after + count;
    let names = BTreeSet::from_iter(pipeline.spec.stages.iter().map(|stage| &stage.name));
    let named = |(spec, stage): (StageSpec, Stage)| {
        (StageSpec { name: free_name(&spec.name, |name| names.contains(name)), ..spec }, stage)
    };
    let stages = all.into_iter().skip(after).take(count).map(named).collect();
    AddedTests {
        pipeline: pipeline.spec.name.clone(),
        template: template as u32,
        after,
        stages,
        is_last,
    }
}

/// Returns a stage for each complete trial, and a skipped one for each trial that the sweep lacks. Pruned and
/// diverged trials have nothing to test. The first test of each base measures that base too.
pub(super) fn tests_of(
    state: &State,
    pipeline: &PipelineSpec,
    stages: &[Stage],
    tests: &TrialTests,
) -> Vec<(StageSpec, Stage)> {
    let first = tests.templates.first().map(|it| &pipeline.stages[it.stage as usize]);
    let source = first.and_then(evaluated_need).map(|need| &stages[need.stage as usize]);
    let Some(Stage::Sweep { sweep, .. }) = source else { return Vec::new() };
    let Some(sweep) = state.sweep(sweep) else { return Vec::new() };
    let complete = BTreeSet::from_iter(State::needed_trials(&state.standings(sweep), false, true));
    let (mut all, mut measured_bases) = (Vec::new(), MeasuredBases::default());
    for &number in complete.union(&open_gaps(state, sweep)) {
        let trial = &sweep.trials[number];
        let Some(index) = tests.template_for(&trial.values) else { continue };
        let StageSpec { name, needs, work } = &pipeline.stages[index as usize];
        let StageWork::Job { spec: template } = work else { continue };
        let job = trial.job.and_then(|job| state.job(job)).filter(|_| complete.contains(&number));
        let (mut spec, stage) = match job.and_then(|job| Some((job, test_of(template, job)?))) {
            Some((job, mut spec)) => {
                let storage = job.spec.training().map(|it| it.quantization());
                if !tests.no_base
                    && measured_bases.insert(JobInputs(&spec.inputs), storage)
                    && let Work::Eval(eval) = &mut spec.work
                {
                    eval.no_base = false;
                }
                (spec, Stage::Waiting)
            }
            None if complete.contains(&number) => {
                let message = "the result of its trial was removed".into();
                ((**template).clone(), Stage::Skipped { message })
            }
            None => ((**template).clone(), Stage::Skipped { message: INCOMPLETE_TRIAL.into() }),
        };
        let suffix = (number + 1).to_string();
        (spec.name, spec.sweep_keys) =
            (job_name(&spec.name, &suffix), display_values(&trial.values));
        // The job has all its inputs.
        let needs = needs.iter().map(|need| StageNeed { role: None, ..*need }).collect();
        let work = StageWork::Job { spec: Box::new(spec) };
        all.push((StageSpec { name: format!("{name}-{suffix}"), needs, work }, stage));
    }
    all
}

/// Returns `template` with the weights and the base of a trial; `None` if its result is not stored.
fn test_of(template: &JobSpec, trial: &Job) -> Option<JobSpec> {
    let (Work::Eval(eval), Phase::Succeeded { artifact, .. }) = (&template.work, &trial.phase)
    else {
        return None;
    };
    let no_base = eval.no_base && artifact.kind == ArtifactKind::Adapter;
    let is_kept = |input: &&Input| matches!(input.role, InputRole::Data | InputRole::Reward);
    let trained = trial.has_result().then(|| trial.spec.to_spec())?;
    let mut inputs = artifact.clone().as_inputs(&trained.inputs);
    inputs.extend(template.inputs.iter().filter(is_kept).cloned());
    let work = Work::Eval(EvalSpec { result_of: Some(trial.id), no_base, ..*eval });
    Some(JobSpec { work, inputs, model: trained.model, ..template.clone() })
}
