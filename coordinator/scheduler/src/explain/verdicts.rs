//! Verdict of each GPU on an existing job, with what depends on sessions and the time.

use fleetune_shared::format_duration;
use fleetune_shared::view::GpuVerdict;

use super::ExplainContext;
use crate::placement::Hosts;
use crate::state::bookings::BookingLookups;
use crate::state::queue::admission::{self, AgentStatus};
use crate::state::workers::Workers;
use crate::state::{Agent, Job, ResourceRequest};

impl ExplainContext<'_> {
    /// Returns the verdict of each GPU for an existing job.
    pub(super) fn verdicts_of(&self, job: &Job) -> Vec<GpuVerdict> {
        let request = ResourceRequest::for_job(job);
        let elsewhere = request.awaits_other_machine || self.fits_elsewhere(&request);
        let hosts = Hosts::for_requests(self.state, [&request]);
        let verdict = |agent: &Agent| {
            let mut workers = self.state.workers_of(job.id).filter_map(Job::lease);
            let lease = job.lease().or_else(|| workers.find(|it| it.agent == agent.name));
            let runs_here = lease.is_some_and(|lease| lease.agent == agent.name);
            let other_jobs = agent.allocations.jobs() - u32::from(runs_here);
            let status = if self.liveness.is_online(agent) {
                self.unavailable_reason(agent)
                    .or_else(|| self.deferral_reason(agent, &request, other_jobs, elsewhere))
                    .or_else(|| crowded_host(&hosts, agent, &request, job))
                    .map_or(AgentStatus::Accepting, AgentStatus::Unavailable)
            } else {
                AgentStatus::Disconnected
            };
            admission::verdict(self.state, agent, &request, lease, status)
        };
        self.state.agents().map(verdict).collect()
    }

    /// Returns why an agent accepts no jobs now; `None` if it accepts them.
    pub(super) fn unavailable_reason(&self, agent: &Agent) -> Option<String> {
        let by_owner = || agent.availability(self.now_ms()).reason(self.now_ms());
        self.booked_reason(&agent.name).or_else(by_owner)
    }

    /// Returns why an available agent does not accept this job for now. `elsewhere` is `true` if
    /// another agent could run it.
    fn deferral_reason(
        &self,
        agent: &Agent,
        request: &ResourceRequest,
        jobs: u32,
        elsewhere: bool,
    ) -> Option<String> {
        let now_ms = self.now_ms();
        if jobs >= agent.jobs_max() && jobs < agent.offer.jobs_max() {
            return Some(
                "after machine faults it gets one job at a time until one makes progress".into(),
            );
        }
        let until_ms = request.avoids_until(&agent.name, now_ms).filter(|_| elsewhere)?;
        let more = format_duration(until_ms - now_ms);
        Some(format!("an attempt at this job failed there: other agents are preferred for {more}"))
    }

    /// Returns whether an agent without a failed attempt of this job could run it, now or after
    /// other jobs have ended.
    fn fits_elsewhere(&self, request: &ResourceRequest) -> bool {
        let now_ms = self.now_ms();
        !request.avoids.is_empty()
            && self.state.agents().any(|agent| {
                let need = self.state.need(request, agent.family);
                need.is_some_and(|need| need <= agent.offer.usable())
                    && request.suits(agent)
                    && request.avoids_until(&agent.name, now_ms).is_none()
                    && agent.accepts_jobs(now_ms)
                    && self.state.booking_on(&agent.name).is_none()
                    && self.liveness.is_connected(&agent.name)
            })
    }
}

/// Returns the reason of a job for which other jobs leave too little memory on an agent's machine.
fn crowded_host(
    hosts: &Hosts<'_>,
    agent: &Agent,
    request: &ResourceRequest,
    job: &Job,
) -> Option<String> {
    let taken = hosts.in_the_way(agent, request, |other| other == job.id)?;
    let (needed, total) = (request.host_bytes(agent), agent.offer.host_memory_bytes?);
    if request.exceeds_host(agent) {
        return Some(format!(
            "beside the other programs on its GPU the job needs {needed} of host memory, and the \
             machine has {total}"
        ));
    }
    Some(format!(
        "the job needs {needed} of host memory, and other jobs hold {taken} of the machine's {total}"
    ))
}
