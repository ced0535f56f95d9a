//! Refusal of work whose priority is above the limit of its user.
//!
//! Trials and stages that begin after a limit was lowered are not refused: they are capped, as
//! jobs that already wait are.

use fleetune_shared::recipe::{RecipeKeys, SweepValues};
use fleetune_shared::view::Explanation;
use fleetune_shared::{JobLimit, JobSpec, PipelineSpec, StageWork, SweepSpec};
use serde_json::Value;

use super::admission;
use crate::state::{Refusal, State};

/// Priority above a user's limit.
struct Excess<'a> {
    user: &'a str,
    requested: i32,
    max: i32,
}

impl Excess<'_> {
    fn summary(&self, work: &str) -> String {
        let Self { user, requested, max } = self;
        let whose = if user.is_empty() { "the fleet".into() } else { format!("`{user}`") };
        format!(
            "priority {requested} of {work} is above the limit of {max} for {whose}; set a priority of {max} or less"
        )
    }

    fn hint(&self) -> String {
        let whose = match self.user {
            "" => "--default".into(),
            user => format!("--user {user}"),
        };
        let requested = self.requested;
        format!(
            "an admin can raise the limit: `fleetune limits set {whose} --max-priority {requested}`"
        )
    }
}

impl State {
    /// Checks the priority of a user's work. `work` names it, such as "job 7".
    ///
    /// # Errors
    /// [`Refusal::Limit`] if the priority is above the user's limit.
    pub fn require_priority(&self, user: &str, priority: i32, work: &str) -> Result<(), Refusal> {
        match self.excess(user, priority) {
            Some(it) => Err(Refusal::Limit(format!("{}, or {}", it.summary(work), it.hint()))),
            None => Ok(()),
        }
    }

    /// Checks the highest priority that a trial of a sweep can have.
    ///
    /// # Errors
    /// As [`Self::require_priority`].
    pub fn require_sweep_priority(&self, sweep: &SweepSpec) -> Result<(), Refusal> {
        let work = format!("sweep `{}`", sweep.name);
        self.require_priority(&sweep.user, highest_priority(&sweep.recipe), &work)
    }

    /// Checks the priorities of all stages of a pipeline.
    ///
    /// # Errors
    /// As [`Self::require_priority`], for the first stage above the limit.
    pub fn require_pipeline_priority(&self, pipeline: &PipelineSpec) -> Result<(), Refusal> {
        pipeline.stages.iter().try_for_each(|stage| {
            let priority = match &stage.work {
                StageWork::Job { spec } => spec.priority,
                StageWork::Sweep { spec } => highest_priority(&spec.recipe),
                StageWork::Register { .. } => return Ok(()),
            };
            self.require_priority(&pipeline.user, priority, &format!("stage `{}`", stage.name))
        })
    }

    /// Explains why a submitted job is refused for its priority; `None` if it is not.
    pub(in crate::state) fn priority_refusal(&self, spec: &JobSpec) -> Option<Explanation> {
        let excess = self.excess(&spec.user, spec.priority)?;
        Some(Explanation {
            summary: excess.summary(&format!("`{}`", spec.name)),
            hint: Some(excess.hint()),
            limits: vec![JobLimit::Priority { requested: excess.requested, max: excess.max }],
            ..admission::verdicts(self, spec)
        })
    }

    fn excess<'a>(&self, user: &'a str, requested: i32) -> Option<Excess<'a>> {
        let max = self.limits_of(user).priority_max.filter(|max| *max < requested)?;
        Some(Excess { user, requested, max })
    }
}

/// Returns the highest priority that a trial of a recipe's sweep can have.
fn highest_priority(recipe: &RecipeKeys) -> i32 {
    let fixed = recipe.priority.unwrap_or(0);
    let Some(values) = recipe.swept("priority") else { return fixed };
    let swept = match values {
        SweepValues::Range(range) => Some(range.max as i32),
        listed => {
            let numbers = listed.choices().into_iter().flatten().filter_map(Value::as_f64);
            numbers.map(|number| number as i32).max()
        }
    };
    // A trial for which the condition does not hold has the recipe's own priority.
    swept.max(values.when().map(|_| fixed)).unwrap_or(fixed)
}
