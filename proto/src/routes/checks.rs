//! Checks of requests and assignments, for what their types allow and their receiver must refuse.

use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::{
    Estimate, Input, JobSelection, JobSpec, LimitsChange, ModelSpec, PipelineSpec, Recipe, Source,
    StageSpec, StageWork, Submission, SweepInputs, SweepSpec, UsageFilter, Work,
};

use crate::ConvertError;
use crate::convert::error::{Field, printable, size, text};

type Checked<T> = Result<T, ConvertError>;

/// Checks a job, for the coordinator and again for its agent.
///
/// # Errors
/// For the first invalid field, as all functions here.
pub fn job(spec: JobSpec) -> Checked<JobSpec> {
    let work = match spec.work {
        Work::Train { recipe } => {
            Work::Train { recipe: Box::new(job_recipe(&recipe).field("recipe")?) }
        }
        Work::Eval(eval) => {
            let edition = eval.defaults_edition.checked();
            edition.map_err(|error| ConvertError::of("eval", refused(&error)))?;
            if let Some(tower) = eval.tower {
                size("eval.tower", tower.cpu_bytes.max(tower.gpu_bytes))?;
            }
            Work::Eval(eval)
        }
        work => work,
    };
    check_model(&spec.model).field("model")?;
    for (name, bytes) in spec.estimates.values().flat_map(Estimate::parts) {
        size(name, bytes.0).field("estimates")?;
    }
    Ok(JobSpec {
        name: text("name", spec.name)?,
        user: owner(spec.user)?,
        sweep: spec.sweep.map(|sweep| text("sweep", sweep)).transpose()?,
        sweep_keys: spec.sweep_keys.into_iter().map(sweep_key).collect::<Checked<_>>()?,
        inputs: each("inputs", spec.inputs, input)?,
        work,
        ..spec
    })
}

/// Reads the recipe as a user's file is read, which is stricter than the reader of stored ones.
fn job_recipe(recipe: &Recipe) -> Checked<Recipe> {
    let json = recipe.canonical_json();
    let recipe = Recipe::read(&json).map_err(|error| ConvertError::new(refused(&error)))?;
    recipe.check_received().map_err(|error| ConvertError::forbidden(refused(&error)))?;
    Ok(recipe)
}

/// Checks a recipe key that a sweep has set. Its value may be as long as any in a recipe.
fn sweep_key((key, value): (String, String)) -> Checked<(String, String)> {
    Ok((text("sweep_keys", key)?, printable("sweep_keys", value)?))
}

fn input(input: Input) -> Checked<Input> {
    size("bytes", input.file.bytes.0)?;
    Ok(input)
}

/// Checks that the sizes of a model are plausible, so that estimates cannot overflow.
pub fn check_model(model: &ModelSpec) -> Checked<()> {
    printable("model_type", model.model_type.clone())?;
    let sizes = [
        ("hidden_size", model.hidden_size, 1 << 24),
        ("intermediate_size", model.intermediate_size, 1 << 24),
        ("vocab_size", model.vocab_size, 1 << 24),
        ("num_attention_heads", model.num_attention_heads, 1 << 12),
        ("num_key_value_heads", model.num_key_value_heads, 1 << 12),
        ("head_dim", model.head_dim, 1 << 12),
        ("num_hidden_layers", model.num_hidden_layers, 1 << 12),
    ];
    match sizes.into_iter().find(|(_, size, most)| !(1..=*most).contains(size)) {
        Some((key, size, most)) => {
            Err(ConvertError::new(format!("has {key} {size}, expected 1 to {most}")))
        }
        None => model.check().map_err(|why| ConvertError::new(format!("is contradictory: {why}"))),
    }
}

/// Checks the address of an agent that shares files.
pub fn source(source: Source) -> Checked<Source> {
    Ok(Source { address: text("address", source.address)?, ..source })
}

/// Checks all jobs, sweeps and stages of a submission.
pub fn submission(submission: Submission) -> Checked<Submission> {
    Ok(match submission {
        Submission::Jobs(specs) => {
            Submission::Jobs(specs.into_iter().map(job).collect::<Checked<_>>()?)
        }
        Submission::Resume { from, spec, priority } => {
            let spec = spec.map(|spec| job(*spec)).transpose()?.map(Box::new);
            Submission::Resume { from, spec, priority }
        }
        Submission::ResumeSaved { path, spec } => {
            Submission::ResumeSaved { path, spec: Box::new(job(*spec).field("spec")?) }
        }
        Submission::Sweep(spec) => Submission::Sweep(Box::new(sweep(*spec).field("spec")?)),
        Submission::Pipeline(spec) => {
            Submission::Pipeline(Box::new(pipeline(*spec).field("spec")?))
        }
    })
}

/// Checks a sweep, and clears what only the coordinator sets.
fn sweep(spec: SweepSpec) -> Checked<SweepSpec> {
    Ok(SweepSpec {
        recipe: sweep_recipe(&spec.recipe).field("recipe")?,
        name: text("name", spec.name)?,
        user: owner(spec.user)?,
        inputs: each("inputs", spec.inputs, sweep_inputs)?,
        dtype_for: None,
    })
}

/// Reads the keys as a user's file is read, which is stricter than the reader of stored ones.
fn sweep_recipe(keys: &RecipeKeys) -> Checked<RecipeKeys> {
    let json = serde_json::to_string(keys).map_err(|error| ConvertError::new(refused(&error)))?;
    let keys = RecipeKeys::read(&json).map_err(|error| ConvertError::new(refused(&error)))?;
    keys.check_received().map_err(|error| ConvertError::forbidden(refused(&error)))?;
    Ok(keys)
}

fn refused(error: &impl std::fmt::Display) -> String {
    format!("is refused: {error}")
}

fn sweep_inputs(inputs: SweepInputs) -> Checked<SweepInputs> {
    check_model(&inputs.model).field("model")?;
    let files = each("files", inputs.files, input)?;
    Ok(SweepInputs { files, ..inputs })
}

fn pipeline(spec: PipelineSpec) -> Checked<PipelineSpec> {
    let stages = each("stages", spec.stages, stage)?;
    if stages.iter().enumerate().any(|(index, stage)| needs_later_stage(index, stage)) {
        return Err(ConvertError::of("stages", "needs a later stage"));
    }
    Ok(PipelineSpec { name: text("name", spec.name)?, user: owner(spec.user)?, stages })
}

fn needs_later_stage(index: usize, stage: &StageSpec) -> bool {
    stage.needs.iter().any(|need| need.stage as usize >= index)
}

fn stage(stage: StageSpec) -> Checked<StageSpec> {
    let name = text("name", stage.name)?;
    let work = match stage.work {
        StageWork::Job { spec } => StageWork::Job { spec: Box::new(job(*spec).field("job")?) },
        StageWork::Sweep { spec } => {
            StageWork::Sweep { spec: Box::new(sweep(*spec).field("sweep")?) }
        }
        StageWork::Register { spec } => StageWork::Register { spec },
    };
    Ok(StageSpec { name, needs: stage.needs, work })
}

/// Checks the name of an owner, which is empty if unknown.
fn owner(user: String) -> Checked<String> {
    if user.is_empty() { Ok(user) } else { text("user", user) }
}

/// Checks the items of a list, and names the invalid one.
fn each<T>(field: &str, items: Vec<T>, check: impl Fn(T) -> Checked<T>) -> Checked<Vec<T>> {
    let mut checked = Vec::new();
    for (index, item) in items.into_iter().enumerate() {
        checked.push(check(item).field(&format!("{field}[{index}]"))?);
    }
    Ok(checked)
}

/// Checks that a selection has a criterion, and clears its user, whom the coordinator sets.
pub fn selection(selection: JobSelection) -> Checked<JobSelection> {
    let selection = JobSelection { user: None, ..selection };
    if selection == JobSelection::default() {
        return Err(ConvertError::of("jobs", "is empty, expected jobs or a criterion"));
    }
    Ok(selection)
}

/// Checks that a change of limits changes something, and leaves room for a job.
pub fn limits_change(change: &LimitsChange) -> Checked<()> {
    if let Some(max @ ..0) = change.set.priority_max {
        let why = format!("is {max}, expected at least 0, the priority of a job that sets none");
        return Err(ConvertError::of("set.priority_max", why));
    }
    if let Some(max @ ..1000) = change.set.job_ms_max {
        let why = format!("is {max}, expected at least 1000");
        return Err(ConvertError::of("set.job_ms_max", why));
    }
    if change.set.is_empty() && change.clear.is_empty() {
        return Err(ConvertError::of("set", "is empty, expected a limit to set or clear"));
    }
    Ok(())
}

/// Checks the order of the days of a filter.
pub fn usage_filter(filter: &UsageFilter) -> Checked<()> {
    if filter.until.is_some_and(|until| until < filter.since) {
        return Err(ConvertError::of("until", "is before `since`"));
    }
    Ok(())
}
