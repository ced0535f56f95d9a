//! Memory need of a job on a GPU: its estimate, corrected by measurements.

use fleetune_shared::owner_room::owner_room;
use fleetune_shared::{ByteSize, GpuFamily, JobSpec, Ratio};

use crate::calibration::JobKey;
use crate::oom_retry::LargestGpu;
use crate::state::queue::fit::is_accepted;
use crate::state::{Agent, Job, ResourceRequest, Room, State};

/// Returns the bytes that a job gets beyond its minimum, if it can use `wanted` and `spare` are
/// unreserved. The owner's program must still get enough memory to be noticed.
pub(crate) fn growth(agent: &Agent, wanted: u64, spare: u64) -> u64 {
    wanted.min(spare.saturating_sub(owner_room(&agent.offer.gpu).0))
}

impl State {
    /// Returns the correction factor for jobs with this key on this GPU family. Without a key
    /// it is 1: the need then comes from an earlier attempt.
    pub(crate) fn correction(&self, estimate_key: Option<JobKey>, family: GpuFamily) -> Ratio {
        match estimate_key {
            Some(estimate_key) if !self.corrections.is_empty() => {
                self.corrections.of_job(family, estimate_key)
            }
            _ => Ratio::ONE,
        }
    }

    /// Returns the least memory of a request on this GPU family; `None` without an estimate.
    pub(crate) fn need(&self, request: &ResourceRequest, family: GpuFamily) -> Option<ByteSize> {
        let estimated = request.estimated(family.device)?;
        Some(self.correction(request.estimate_key, family).times(estimated))
    }

    /// Returns the memory need of a job on an agent's GPU.
    #[must_use]
    pub fn vram_bytes_needed(&self, job: &Job, agent: &Agent) -> Option<ByteSize> {
        Some(self.plan_on(&ResourceRequest::for_job(job), agent)?.vram_bytes)
    }

    /// Returns the GPU with the most usable memory among those that meet the job's requirements.
    pub(in crate::state) fn largest_gpu(&self, spec: &JobSpec) -> Option<LargestGpu<'_>> {
        let request = ResourceRequest::of(spec);
        let agents = self.supply().gpus().filter(|agent| self.suits(&request, agent));
        let largest = agents.max_by_key(|agent| agent.offer.gpu.usable())?;
        Some(LargestGpu { agent: &largest.name, gpu: &largest.offer.gpu })
    }

    /// Returns whether some GPU of the fleet could run the job if it were otherwise empty, and its owner
    /// allowed the job's rewards.
    pub(crate) fn fits_any_gpu(&self, spec: &JobSpec) -> bool {
        let request = ResourceRequest::of(spec);
        self.supply().gpus().any(|agent| is_accepted(&self.fit(&request, &Room::empty(agent))))
    }
}
