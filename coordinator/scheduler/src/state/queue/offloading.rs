//! When the fleet switches `activation_offloading` on for a job that leaves it open.

use fleetune_estimate::streaming::Streaming;
use fleetune_shared::{Device, EvalSpec, JobSpec, Recipe, Work};

use crate::state::queue::fit::is_accepted;
use crate::state::{ResourceRequest, Room, State};

impl State {
    /// Returns a new job at the last level of `gradient_checkpointing: auto` if only that lets it run, or
    /// else unchanged. So a job waits for a larger GPU before it locks an owner's memory.
    pub(crate) fn offloaded_if_needed(&self, spec: JobSpec) -> JobSpec {
        let offloaded = self.refuses_as_unfit(&spec).then(|| offloaded_by_auto(&spec)).flatten();
        offloaded.filter(|offloaded| self.can_offload(offloaded)).unwrap_or(spec)
    }

    /// Returns a job that is unchanged, unless it is an evaluation that may stream and as many GPUs hold
    /// it whole.
    pub(crate) fn streamed_if_useful(&self, spec: JobSpec) -> JobSpec {
        let Some(&eval) = spec.evaluation().filter(|it| it.may_stream) else { return spec };
        let whole = with_work(&spec, Work::Eval(EvalSpec { may_stream: false, ..eval }));
        let reach = self.reach(&whole);
        let gains = reach == [0; 3] || reach < self.reach(&spec);
        if gains && Streaming::of_job(&spec).is_some() { spec } else { whole }
    }

    /// Counts the GPUs that can run a job: those that take jobs now, all, and those that may come to.
    fn reach(&self, spec: &JobSpec) -> [usize; 3] {
        let request = ResourceRequest::of(spec);
        let fit = |agent| self.fit(&request, &Room::empty(agent));
        let present = self.agents().filter(|it| it.is_schedulable() && fit(it).is_ok()).count();
        let answers = Vec::from_iter(self.supply().gpus().map(fit));
        let accepting = answers.iter().filter(|it| is_accepted(it)).count();
        [present, answers.iter().flatten().count(), accepting]
    }

    /// Returns whether an agent could run a job that offloads.
    pub(in crate::state) fn can_offload(&self, offloaded: &JobSpec) -> bool {
        // The oldest logs have no readings of the clocks, and their replay must not offload.
        (self.is_from_views || self.uptime.is_measuring()) && self.fits_any_gpu(offloaded)
    }
}

/// Returns the job with [`Recipe::offloaded_by_auto`].
pub(super) fn offloaded_by_auto(spec: &JobSpec) -> Option<JobSpec> {
    Some(with_recipe(spec, spec.recipe()?.offloaded_by_auto(Device::Cuda)?))
}

/// Returns the job with another recipe, and the estimates of that.
pub(in crate::state) fn with_recipe(spec: &JobSpec, recipe: Recipe) -> JobSpec {
    with_work(spec, Work::Train { recipe: Box::new(recipe) })
}

fn with_work(spec: &JobSpec, work: Work) -> JobSpec {
    JobSpec {
        estimates: fleetune_estimate::estimate_work(&work, &spec.model),
        work,
        ..spec.clone()
    }
}
