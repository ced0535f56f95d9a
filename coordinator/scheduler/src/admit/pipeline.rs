//! Admission of a pipeline.

use fleetune_estimate::estimate_work;
use fleetune_shared::inputs::JobInputs;
use fleetune_shared::pipeline::{RegisterSpec, StageGate, recipe_of_stage};
use fleetune_shared::recipe::Quantization;
use fleetune_shared::recipe::validate::tools::ToolKeys;
use fleetune_shared::registry::GATE_TESTS_MAX;
use fleetune_shared::trial_tests::TrialTests;
use fleetune_shared::vision::Vision;
use fleetune_shared::{
    Annotation, InputRole, InputSlot, JobSpec, MergeSpec, PipelineSpec, StageNeed, StageSpec,
    StageWork, SweepSpec, Work,
};

use super::error::AdmitError;
use super::part::{Admitted, KEPT_BYTES_MAX, Part};
use super::{job, sweep};
use crate::pipeline::registration::REGISTER_LAST;
use crate::pipeline::{check_templates, planned_starts};
use crate::state::registry::change::ALIASES_PER_MODEL_MAX;
use crate::state::{State, add_tower_of_merge, evaluated_as};
use crate::sweep::coverage::has_same_keys;
use crate::sweep::why_unranked;

/// Maximum number of stages.
pub const STAGES_MAX: usize = 100;
/// Maximum length of the name of a stage that registers a result.
const REGISTER_NAME_BYTES_MAX: usize = 200;

/// Checks each stage of a new pipeline as a job or a sweep, and decides its defaults.
/// The templates of `tests` are among its stages.
///
/// # Errors
/// The errors of the first invalid stage or template.
pub fn pipeline(
    state: &State,
    mut spec: PipelineSpec,
    tests: &[TrialTests],
) -> Result<Admitted<PipelineSpec>, AdmitError> {
    check_templates(&spec, tests).map_err(AdmitError::Invalid)?;
    let found = spec.working_stages().len();
    if !(1..=STAGES_MAX).contains(&found) {
        return Err(AdmitError::TooLarge(format!("{found} stages, expected 1 to {STAGES_MAX}")));
    }
    let register = spec.stages.split_off(found);
    let (mut stages, mut parts, mut results) = (Vec::new(), Vec::new(), Vec::<Trained>::new());
    let mut bytes_left = KEPT_BYTES_MAX;
    for stage in spec.stages {
        let subject = format!("stage `{}`", stage.name);
        stage.needs.iter().try_for_each(|need| require_result(&subject, *need, &stages))?;
        let provided: Vec<_> =
            stage.needs.iter().flat_map(|it| slots_of(&stage, *it, &stages)).collect();
        let with_role = stage.needs.iter().filter(|need| need.role.is_some());
        let source = with_role.min_by_key(|need| need.role != Some(InputRole::Adapter));
        let source =
            source.and_then(|need| results.get(need.stage as usize)).cloned().unwrap_or_default();
        let (mut part, mut result) =
            (Part::new(subject.clone(), provided.is_empty()), Trained::default());
        let mut add = |job: JobSpec| {
            result.add(state, &job, &source);
            part.add(state, JobSpec { user: spec.user.clone(), ..job }, &mut bytes_left);
        };
        let work = match stage.work {
            StageWork::Job { spec } => {
                job::require_unattended(&subject, &spec)?;
                let spec = job::admit(state, &subject, *spec, &provided)?;
                add(source.sized(state, &spec));
                StageWork::Job { spec: Box::new(spec) }
            }
            StageWork::Sweep { spec } => StageWork::Sweep {
                spec: Box::new(sweep::admit(state, &subject, *spec, &provided, add)?),
            },
            StageWork::Register { .. } => {
                return Err(AdmitError::Invalid(format!("{subject}: {REGISTER_LAST}")));
            }
        };
        parts.push(part);
        results.push(result);
        stages.push(StageSpec { work, ..stage });
    }
    stages.extend(register);
    let spec = PipelineSpec { stages, ..spec };
    if let Some((stage, register)) = spec.register_stage() {
        check_register_stage(spec.working_stages(), stage, register)?;
    }
    for (part, start) in parts.iter_mut().zip(planned_starts(state, &spec, tests)) {
        let Some(start) = start else { continue };
        if start.reused().is_some() {
            part.reuse();
        }
        part.continuation = start.continuation_note(state);
    }
    Ok(Admitted { spec, parts })
}

/// Checks the stage that registers the result of one of the `earlier` ones, apart from the rights of its user.
fn check_register_stage(
    earlier: &[StageSpec],
    stage: &StageSpec,
    spec: &RegisterSpec,
) -> Result<(), AdmitError> {
    let subject = format!("stage `{:.100}`", stage.name);
    let [need @ StageNeed { role: None, .. }] = stage.needs[..] else {
        return Err(AdmitError::Invalid(format!("{subject}: expected one stage in `of`")));
    };
    let has_weights = |source: &StageSpec| match &source.work {
        StageWork::Job { spec } if matches!(spec.work, Work::Merge(_)) => true,
        _ => recipe_of_stage(source).is_some_and(|recipe| recipe.kind().trains()),
    };
    let why = if !(1..=REGISTER_NAME_BYTES_MAX).contains(&stage.name.len()) {
        format!("expected a name of 1 to {REGISTER_NAME_BYTES_MAX} bytes")
    } else if earlier.iter().any(|other| other.name == stage.name) {
        "another stage has this name".into()
    } else if !earlier.get(need.stage as usize).is_some_and(has_weights) {
        "`of` has no weights to register, expected a training, a sweep or a merge".into()
    } else if spec.disclose_tools && !stores_tools(earlier, need) {
        "`disclose_tools` needs a training that runs tools, or its merge; a sweep must have them \
         outside its `parameters`"
            .into()
    } else if spec.aliases.len() > ALIASES_PER_MODEL_MAX {
        format!("{} aliases, expected at most {ALIASES_PER_MODEL_MAX}", spec.aliases.len())
    } else if spec.gate.is_some() && spec.aliases.len() != 1 {
        format!("{} aliases, expected one with `better_on` or `no_worse_on`", spec.aliases.len())
    } else if spec.gate.as_ref().is_some_and(|gate| !has_its_tests(gate, earlier)) {
        format!("its gate must name 1 to {GATE_TESTS_MAX} pairs of stages that evaluate")
    } else if let Err(why) = Annotation::new([], spec.note.clone()).check() {
        why.to_string()
    } else {
        return require_result(&subject, need, earlier);
    };
    Err(AdmitError::Invalid(format!("{subject}: {why}")))
}

/// Returns whether the training behind the result of a stage is sure to store the code of tools.
fn stores_tools(stages: &[StageSpec], need: StageNeed) -> bool {
    let stage_of = |need: &StageNeed| stages.get(need.stage as usize);
    let of_merge = |merge: &StageSpec| {
        let adapter = merge.needs.iter().find(|it| it.role == Some(InputRole::Adapter))?;
        recipe_of_stage(stage_of(adapter)?)
    };
    let recipe = stage_of(&need).and_then(|it| recipe_of_stage(it).or_else(|| of_merge(it)));
    recipe.is_some_and(|recipe| {
        let is_fixed = |key: &str| recipe.swept(key).is_none();
        let ToolKeys { tools, environment_factory, .. } = ToolKeys::of(&recipe);
        (tools.is_some_and(|it| !it.is_empty()) && is_fixed("tools"))
            || (environment_factory.is_some() && is_fixed("environment_factory"))
    })
}

/// Returns whether a gate names evaluations among the `stages`. The gate of a new alias needs none.
fn has_its_tests(gate: &StageGate, stages: &[StageSpec]) -> bool {
    let evaluates = |index: u32| {
        let work = stages.get(index as usize).map(|stage| &stage.work);
        matches!(work, Some(StageWork::Job { spec }) if spec.evaluation().is_some())
    };
    (usize::from(gate.from.is_some())..=GATE_TESTS_MAX).contains(&gate.tests.len())
        && gate.tests.iter().all(|it| evaluates(it.candidate) && evaluates(it.incumbent))
}

/// Returns a warning if the user's running pipelines have one with the stages of the admitted `spec`. A stage
/// takes no work from a pipeline that still needs it.
#[must_use]
pub fn duplicate_warning(state: &State, spec: &PipelineSpec) -> Option<String> {
    let mut running = state.running_pipelines().map(|it| &it.spec);
    // The tests of `trials: all` are appended to the submitted stages.
    let stages = spec.working_stages();
    let is_same = |other: &PipelineSpec| {
        other.user == spec.user
            && other.stages.len() >= stages.len()
            && other.stages.iter().zip(stages).all(|(a, b)| is_same_stage(a, b))
    };
    let name = &running.find(|it| is_same(it) && !state.is_stopping_pipeline(&it.name))?.name;
    Some(format!(
        "pipeline `{name}` has the same stages and still runs, so the unfinished stages would be \
         trained twice; end one of the two with `fleetune pipeline cancel NAME`"
    ))
}

/// Returns whether two stages are equal, apart from what the version of their submission adds: sizes,
/// records and names of inputs, and an edition of the defaults that changes no value in effect.
fn is_same_stage(a: &StageSpec, b: &StageSpec) -> bool {
    if (&a.name, &a.needs) != (&b.name, &b.needs) {
        return false;
    }
    match (&a.work, &b.work) {
        (StageWork::Job { spec: a }, StageWork::Job { spec: b }) => {
            let is_same_work = match (&a.work, &b.work) {
                (Work::Train { recipe: a }, Work::Train { recipe: b }) => {
                    a.keys().differing_keys(b.keys()).is_empty()
                }
                (Work::Eval(a), Work::Eval(b)) => a.counts_for(b) && b.counts_for(a),
                (a, b) => a == b,
            };
            let JobSpec { work, inputs, estimates, .. } = JobSpec::clone(b);
            is_same_work
                && JobInputs(&a.inputs).counts_for(JobInputs(&b.inputs))
                && JobInputs(&b.inputs).counts_for(JobInputs(&a.inputs))
                && JobSpec { work, inputs, estimates, ..JobSpec::clone(a) } == **b
        }
        (StageWork::Sweep { spec: a }, StageWork::Sweep { spec: b }) => {
            has_same_keys(a, b)
                && SweepSpec { recipe: b.recipe.clone(), ..SweepSpec::clone(a) } == **b
        }
        (a, b) => a == b,
    }
}

/// Properties of a stage's result that decide the memory of its evaluation or merge.
#[derive(Clone, Default)]
struct Trained {
    /// Storages of the base in training. The trials of a sweep may differ in it.
    storages: Vec<Quantization>,
    is_merged: bool,
    /// Tower of the first training with images, until its adapter is merged.
    vision: Option<Vision>,
}

impl Trained {
    /// Adds a job of the stage, which reads the result `source`.
    fn add(&mut self, state: &State, job: &JobSpec, source: &Self) {
        match &job.work {
            Work::Train { recipe } => {
                if !self.storages.contains(&recipe.quantization) {
                    self.storages.push(recipe.quantization);
                }
                self.vision = self.vision.take().or_else(|| recipe.vision().cloned());
            }
            Work::Merge(merge) => {
                let stored = merge.adapter_of.and_then(|id| state.job(id)?.spec.training());
                let storages =
                    stored.map_or_else(|| source.storages.clone(), |it| vec![it.quantization()]);
                *self = Self { storages, is_merged: true, vision: None };
            }
            Work::Eval(_) | Work::Serve(_) => {}
        }
    }

    /// Returns a job that reads this result as it will begin, with a storage that fits if one does.
    fn sized(&self, state: &State, job: &JobSpec) -> JobSpec {
        if let Work::Merge(MergeSpec { adapter_of: None }) = &job.work
            && let Some(vision) = &self.vision
        {
            let mut estimates = job.estimates.clone();
            add_tower_of_merge(&mut estimates, &job.model, vision);
            return JobSpec { estimates, ..job.clone() };
        }
        let Work::Eval(eval) = job.work else { return job.clone() };
        let sized = |how: &Quantization| {
            let (eval, model) = evaluated_as(eval, job.model.clone(), Some(*how), self.is_merged);
            let work = Work::Eval(eval);
            let estimates = estimate_work(&work, &model);
            let spec = JobSpec { work, model, estimates, ..job.clone() };
            state.shrunk_if_needed(state.streamed_if_useful(spec))
        };
        let jobs = self.storages.iter().map(sized);
        jobs.min_by_key(|job| state.refuses_as_unfit(job)).unwrap_or_else(|| job.clone())
    }
}

/// Returns an error if a stage waits for a sweep that will have no result.
fn require_result(subject: &str, need: StageNeed, earlier: &[StageSpec]) -> Result<(), AdmitError> {
    if let Some(StageSpec { name, work: StageWork::Sweep { spec }, .. }) =
        earlier.get(need.stage as usize)
        && let Some(why) = why_unranked(&spec.recipe)
    {
        return Err(AdmitError::Invalid(format!(
            "{subject} needs the best trial of `{name}`: {why}"
        )));
    }
    Ok(())
}

/// Returns the slots of `stage` that the result of an `earlier` one fills.
fn slots_of(stage: &StageSpec, need: StageNeed, earlier: &[StageSpec]) -> Vec<InputSlot> {
    match earlier.get(need.stage as usize).zip(need.role) {
        None => Vec::new(),
        Some((_, InputRole::Model)) => vec![InputSlot::Model],
        Some((source, InputRole::Data)) => stage.slots_with_rows_of(source),
        Some((_, InputRole::Adapter)) => vec![InputSlot::Adapter],
        Some((source, InputRole::Reward)) => vec![InputSlot::RewardModel(source.result_name())],
    }
}
