//! The job or sweep of a stage, with the results of the stages that it needs.

use std::collections::BTreeMap;

use fleetune_shared::ending::Ending;
use fleetune_shared::input_names::pack_beside_generated_rows;
use fleetune_shared::inputs::{InputKind, JobInputs};
use fleetune_shared::pipeline::recipe_of_stage;
use fleetune_shared::trial_tests::TrialTests;
use fleetune_shared::vision::Vision;
use fleetune_shared::{
    Artifact, ArtifactFile, DataFiles, EvalSpec, FileName, Input, InputRole, InputSlot, JobId,
    JobSpec, MergeSpec, ModelSpec, PipelineSpec, RewardModelName, StageNeed, StageSpec, StageWork,
    SweepSpec, Work,
};

use super::earlier::{StartMode, start_of_job, start_of_sweep};
use super::outcome::outcome;
use super::registration::REGISTER_LAST;
use super::tests_of_trials::{INCOMPLETE_TRIAL, tests_of};
use crate::state::trial_tests::{evaluated_need, tests_all_trials};
use crate::state::{Job, Phase, Stage, StageStart, State};
use crate::sweep::display_values;

/// Returns how each stage of a new pipeline would begin; `None` if it needs a result that does not
/// exist yet. A template counts as reused only if the tests of all trials are.
pub(crate) fn planned_starts<'a>(
    state: &'a State,
    pipeline: &PipelineSpec,
    tests: &[TrialTests],
) -> Vec<Option<StartMode<'a>>> {
    let starter = Starter { state, pipeline, tests: tests.iter().collect() };
    let (mut stages, mut planned) = (Vec::new(), Vec::new());
    for (index, stage) in pipeline.working_stages().iter().enumerate() {
        let has_inputs = stage.needs.iter().all(|need| {
            stages
                .get(need.stage as usize)
                .is_some_and(|it| need.role.is_none() || *it != Stage::Waiting)
        });
        let own = tests.iter().find(|it| it.templates.iter().any(|it| it.stage as usize == index));
        let start = match own {
            _ if !has_inputs => None,
            Some(own) => starter.first_new_test(&stages, own),
            None => Some(starter.begin(&stages, index)),
        };
        stages.push(start.as_ref().and_then(StartMode::reused).unwrap_or_default());
        planned.push(start);
    }
    planned
}

/// Maker of the jobs and sweeps of one pipeline.
pub(super) struct Starter<'a, 'b> {
    pub(super) state: &'a State,
    pub(super) pipeline: &'b PipelineSpec,
    pub(super) tests: Vec<&'b TrialTests>,
}

/// Results that a stage gets from earlier ones.
#[derive(Default)]
struct Provided {
    inputs: Vec<Input>,
    /// Job whose adapter it gets.
    adapter_of: Option<JobId>,
    /// First job whose weights it gets.
    weights_of: Option<JobId>,
    /// Jobs whose rows it gets.
    generators: Vec<JobSpec>,
}

impl<'a> Starter<'a, '_> {
    /// Returns the start of a stage whose needs have succeeded.
    pub(super) fn begin(&self, stages: &[Stage], index: usize) -> StartMode<'a> {
        let stage = &self.pipeline.stages[index];
        let start = self.provided(stages, stage).and_then(|provided| match &stage.work {
            StageWork::Job { spec } => self.job(spec, provided),
            StageWork::Sweep { spec } => {
                let spec = self.sweep(spec, &provided)?;
                let is_all_tested = tests_all_trials(self.pipeline, self.tests.clone(), index);
                Ok(start_of_sweep(self.state, spec, is_all_tested))
            }
            StageWork::Register { .. } => Err(REGISTER_LAST.into()),
        });
        start.unwrap_or_else(|message| StartMode::Plain(StageStart::Skip { message }))
    }

    /// Returns the start of the first test of a trial that is not reused, or else of the last.
    fn first_new_test(&self, stages: &[Stage], tests: &TrialTests) -> Option<StartMode<'a>> {
        let mut last = None;
        for (stage, _) in tests_of(self.state, self.pipeline, stages, tests) {
            let StageWork::Job { spec } = &stage.work else { continue };
            let start = self.job(spec, Provided::default()).ok()?;
            if start.reused().is_none() {
                return Some(start);
            }
            last = Some(start);
        }
        last
    }

    /// Returns what a stage gets from the `stages` before it, or why it is skipped.
    fn provided(&self, stages: &[Stage], stage: &StageSpec) -> Result<Provided, String> {
        let (state, mut provided) = (self.state, Provided::default());
        for need in &stage.needs {
            let Some(role) = need.role else { continue };
            let begun = &stages[need.stage as usize];
            let job = match (begun, evaluated_trial(stage, *need)) {
                (Stage::Sweep { sweep, .. }, Some(values))
                    if sweeps_these_keys(state, sweep, values) =>
                {
                    Some(complete_trial(state, sweep, values).ok_or(INCOMPLETE_TRIAL)?)
                }
                _ => outcome(state, begun).1,
            };
            let Some(job) = job.and_then(|job| state.job(job)) else { continue };
            let (source, inputs) =
                (&self.pipeline.stages[need.stage as usize], &mut provided.inputs);
            if role == InputRole::Data
                && recipe_of_stage(source).is_some_and(|it| it.kind().makes_rows())
            {
                let generator = job.spec.to_spec();
                for slot in stage.slots_with_rows_of(source) {
                    inputs.extend(result_of(job).filter_map(|it| as_data(it, &slot, need.stage)));
                    inputs.extend(image_packs(&generator.inputs, &slot, need.stage));
                }
                provided.generators.push(generator);
                continue;
            }
            provided.weights_of.get_or_insert(job.id);
            if role == InputRole::Adapter {
                provided.adapter_of = Some(job.id);
            }
            let name = source.result_name();
            inputs.extend(match role {
                InputRole::Reward => RewardModelName(&name).inputs(&Vec::from_iter(result_of(job))),
                _ => result_of(job).map(|file| Input { role, file: file.clone() }).collect(),
            });
        }
        Ok(provided)
    }

    fn job(&self, spec: &JobSpec, provided: Provided) -> Result<StartMode<'a>, String> {
        let mut spec = JobSpec { user: self.pipeline.user.clone(), ..spec.clone() };
        if let Work::Merge(MergeSpec { adapter_of }) = &mut spec.work {
            *adapter_of = adapter_of.or(provided.adapter_of);
        }
        if let Work::Eval(eval) = spec.work {
            let result_of = provided.adapter_of.or(provided.weights_of).or(eval.result_of);
            spec.work = Work::Eval(EvalSpec { result_of, ..eval });
        }
        // Their estimates depend on the job that they now name, such as on its tower.
        let mut is_changed = matches!(spec.work, Work::Eval(_) | Work::Merge(_));
        if let Work::Train { recipe } = &mut spec.work
            && recipe.vision().is_none()
            && let Some(vision) = tower_of(&provided.generators, &spec.model)
        {
            **recipe = (**recipe).clone().with_vision(Some(vision));
            is_changed = true;
        }
        if is_changed {
            spec = self.state.with_defaults(spec).map_err(|error| error.to_string())?;
        }
        spec.inputs.extend(provided.inputs);
        Ok(start_of_job(self.state, spec))
    }

    fn sweep(&self, spec: &SweepSpec, provided: &Provided) -> Result<SweepSpec, String> {
        let mut spec = SweepSpec { user: self.pipeline.user.clone(), ..spec.clone() };
        for one in &mut spec.inputs {
            one.files.extend(provided.inputs.iter().cloned());
        }
        let (keys, sets) = (spec.recipe.clone(), spec.inputs.iter());
        let visions = Vec::from_iter(sets.map(|one| tower_of(&provided.generators, &one.model)));
        if keys.vision.is_none() && visions.iter().any(Option::is_some) {
            spec = SweepSpec { recipe: keys.with_visions(visions), ..spec };
        }
        Ok(spec)
    }
}

/// Returns the values of the trial that a stage evaluates in place of the best one, if `need` gives it
/// the evaluated weights. Clients of version 0.7.0 submit such a stage for each trial.
fn evaluated_trial(stage: &StageSpec, need: StageNeed) -> Option<&BTreeMap<String, String>> {
    let StageWork::Job { spec } = &stage.work else { return None };
    (evaluated_need(stage) == Some(need) && !spec.sweep_keys.is_empty()).then_some(&spec.sweep_keys)
}

/// Returns whether `values` can name a trial. A client may also label a stage with keys of its own.
fn sweeps_these_keys(state: &State, sweep: &str, values: &BTreeMap<String, String>) -> bool {
    let mut trials = state.sweep(sweep).into_iter().flat_map(|it| &it.trials);
    trials.any(|trial| trial.values.keys().eq(values.keys()))
}

/// Returns the job of a sweep's trial with these values, if its complete result is stored.
fn complete_trial(state: &State, sweep: &str, values: &BTreeMap<String, String>) -> Option<JobId> {
    let mut trials = state.sweep(sweep)?.trials.iter();
    let job = state.job(trials.find(|trial| display_values(&trial.values) == *values)?.job?)?;
    (job.ending() == Some(Ending::Complete) && job.has_result()).then_some(job.id)
}

/// Returns the tower of a job that generated rows with images, if it suits `model`. A stage that was
/// submitted without a check has not seen such rows.
fn tower_of(generators: &[JobSpec], model: &ModelSpec) -> Option<Vision> {
    let is_alike = |job: &&JobSpec| {
        job.model.features.wrapper == model.features.wrapper
            && job.model.hidden_size == model.hidden_size
    };
    let mut alike = generators.iter().filter(is_alike);
    alike.find_map(|job| job.recipe()?.keys().vision.as_deref().cloned())
}

/// Returns a file of the stage with this index as an input in `slot`, if it has rows.
fn as_data(file: &ArtifactFile, slot: &InputSlot, stage: u32) -> Option<Input> {
    in_slot(file, file.name.as_str(), slot, stage).filter(|input| input.file.name.is_rows())
}

/// Returns the packs among the `inputs` of the stage with this index, beside its rows in `slot`.
fn image_packs(inputs: &[Input], slot: &InputSlot, stage: u32) -> Vec<Input> {
    let packs = JobInputs(inputs).of_kind(InputKind::ImagePack).map(|it| &it.file);
    let named = BTreeMap::from_iter(packs.map(|it| (pack_beside_generated_rows(it.blob), it)));
    named.iter().filter_map(|(name, file)| in_slot(file, name, slot, stage)).collect()
}

fn in_slot(file: &ArtifactFile, name: &str, slot: &InputSlot, stage: u32) -> Option<Input> {
    let set = (*slot != InputSlot::HeldOut).then(|| slot.set());
    let name = FileName::try_from(DataFiles::name_of(set, stage as usize, name)).ok()?;
    Some(Input { role: InputRole::Data, file: ArtifactFile { name, ..file.clone() } })
}

/// Returns the files that a later stage gets of a job's result.
fn result_of(job: &Job) -> impl Iterator<Item = &ArtifactFile> {
    let artifact = match &job.phase {
        Phase::Succeeded { artifact, .. } => Some(artifact),
        _ => None,
    };
    artifact.into_iter().flat_map(Artifact::files_for_jobs)
}
