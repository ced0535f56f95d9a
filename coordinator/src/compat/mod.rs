//! Databases and requests of earlier releases.

mod checkpoint;
mod migration;

use fleetune_proto::v1;
use fleetune_scheduler::state::Agent;
use fleetune_shared::inputs::JobInputs;
use fleetune_shared::open_view::JobDetails;
use fleetune_shared::view::{JobFilter, JobPhase, JobView};
use fleetune_shared::{ByteSize, JobSpec, Work};

pub(crate) use checkpoint::CheckpointState;
pub(crate) use migration::{MigrationError, finish_migration, migrate, replace_database};

use crate::requests::Views;

/// Answers `Fleet/Overview` of release 7ebb097: all agents, and all readable jobs, oldest first.
pub(crate) fn overview(views: &Views<'_>) -> v1::Overview {
    let (mut ids, mut filter) = (Vec::new(), JobFilter::default());
    loop {
        let page = views.page(&filter);
        // The release would take a server for the user's last job.
        ids.extend(page.jobs.iter().filter(|job| !job.kind().serves()).map(|job| job.id));
        filter.after = page.next;
        if page.next.is_none() {
            break;
        }
    }
    let (mut ids, mut jobs) = (ids.into_iter().rev().peekable(), Vec::new());
    while ids.peek().is_some() {
        jobs.extend(views.whole_jobs(&mut ids).into_iter().map(with_old_phase).map(Into::into));
    }
    let agents = views.agents().into_iter().map(|agent| agent.into_released().into()).collect();
    v1::Overview { agents, jobs }
}

/// The release refuses a whole list that has a phase which it does not know.
fn with_old_phase(job: JobDetails) -> JobView {
    let phase = match job.phase {
        JobPhase::Paused => JobPhase::Queued,
        JobPhase::Pruned => JobPhase::Cancelled,
        known => known,
    };
    JobView { phase, ..job.into_released() }
}

/// Returns the memory limit of an attempt for which `reserved` is set aside. Agents of the releases
/// merge and evaluate on the CPU with the whole model in f32, whatever their GPU.
pub(crate) fn memory_limit(agent: &Agent, spec: &JobSpec, reserved: ByteSize) -> ByteSize {
    match (&spec.work, agent.offer.host_memory_bytes) {
        (Work::Merge(_) | Work::Eval(_), None) => {
            reserved.max(fleetune_estimate::whole_model(&spec.model).total())
        }
        _ => reserved,
    }
}

/// Returns a job as an agent gets it. One without reward models would take the record of a
/// template's name for an adapter.
pub(crate) fn readable(agent: &Agent, mut spec: JobSpec) -> JobSpec {
    let inputs = JobInputs(&spec.inputs);
    spec.inputs = if agent.offer.trains_online {
        inputs.without_commits()
    } else {
        inputs.files().cloned().collect()
    };
    spec
}
