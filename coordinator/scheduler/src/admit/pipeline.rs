//! Admission of a pipeline.

use fleetune_shared::{InputRole, InputSlot, PipelineSpec, StageNeed, StageSpec, StageWork};

use super::error::AdmitError;
use super::job;
use super::sweep::{self, Admitted, Part};
use crate::state::State;

const STAGES_MAX: usize = 100;

/// Checks each stage of a new pipeline as a job or a sweep, and decides its defaults.
///
/// # Errors
/// Those of the first invalid stage.
pub fn pipeline(state: &State, spec: PipelineSpec) -> Result<Admitted<PipelineSpec>, AdmitError> {
    let found = spec.stages.len();
    if !(1..=STAGES_MAX).contains(&found) {
        return Err(AdmitError::TooLarge(format!("{found} stages, expected 1 to {STAGES_MAX}")));
    }
    let (mut stages, mut parts) = (Vec::new(), Vec::new());
    for stage in spec.stages {
        let subject = format!("stage `{}`", stage.name);
        let provided: Vec<_> = stage.needs.iter().filter_map(|it| slot_of(*it, &stages)).collect();
        let (work, mut jobs) = match stage.work {
            StageWork::Job { spec } => {
                let spec = job::admit(state, &subject, *spec, &provided)?;
                (StageWork::Job { spec: Box::new(spec.clone()) }, vec![spec])
            }
            StageWork::Sweep { spec } => {
                let (spec, jobs) = sweep::admit(state, &subject, *spec, &provided)?;
                (StageWork::Sweep { spec: Box::new(spec) }, jobs)
            }
        };
        jobs.iter_mut().for_each(|job| job.user.clone_from(&spec.user));
        parts.push(Part { subject, jobs, has_all_inputs: provided.is_empty() });
        stages.push(StageSpec { work, ..stage });
    }
    Ok(Admitted { spec: PipelineSpec { stages, ..spec }, parts })
}

/// Returns the slot that the result of an `earlier` stage fills, if any.
fn slot_of(need: StageNeed, earlier: &[StageSpec]) -> Option<InputSlot> {
    let stage = earlier.get(need.stage as usize)?;
    Some(match need.role? {
        InputRole::Model => InputSlot::Model,
        InputRole::Data => InputSlot::Training(0),
        InputRole::Adapter => InputSlot::Adapter,
        InputRole::Reward => InputSlot::RewardModel(stage.result_name()),
    })
}
