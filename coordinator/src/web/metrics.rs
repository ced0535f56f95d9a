//! Metrics in the text format of Prometheus.

use std::fmt;

use axum::http::header;
use axum::response::IntoResponse;
use fleetune_proto::health::{FleetHealth, MemberHealth, ProblemKind};
use fleetune_proto::members::{MemberRole, MemberView};
use fleetune_shared::booking::BookingPhase;
use fleetune_shared::demand::GpuKind;
use fleetune_shared::view::{AgentView, JobFilter, JobPhase, JobSummary};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use super::{Visit, WebError};
use crate::cluster;
use crate::requests::Views;

pub(super) async fn metrics(visit: Visit) -> Result<impl IntoResponse, WebError> {
    let text = visit.read(collect).await?.into_text();
    Ok(([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text))
}

/// Sample of a metric: its labels and value.
type Sample = (Vec<(&'static str, String)>, f64);

/// Name, help and samples of each gauge.
#[derive(Debug, Default)]
struct Gauges(Vec<(&'static str, &'static str, Vec<Sample>)>);

impl Gauges {
    fn add(
        &mut self,
        name: &'static str,
        help: &'static str,
        samples: impl IntoIterator<Item = Sample>,
    ) {
        self.0.push((name, help, samples.into_iter().collect()));
    }

    fn into_text(self) -> String {
        let (mut registry, mut text) = (Registry::with_prefix("fleetune"), String::new());
        registry.register_collector(Box::new(self));
        encode_registry(&mut text, &registry).expect("a string takes any text");
        text
    }
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, help, samples) in &self.0 {
            let mut gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (labels, value) in samples {
                let mut series = gauge.encode_family(labels)?;
                // Scripts compare counts as text, so whole numbers get no `.0`.
                match *value as i64 {
                    whole if whole as f64 == *value => series.encode_gauge(&whole)?,
                    _ => series.encode_gauge(value)?,
                }
            }
        }
        Ok(())
    }
}

fn collect(views: &Views<'_>) -> Gauges {
    let mut agents = views.agents();
    // A temporary agent that is gone is not down.
    agents.retain(|agent| agent.connected || !views.state().is_temporary(&agent.name));
    let running = views.page(&JobFilter {
        phases: vec![JobPhase::Running, JobPhase::Assigned],
        ..JobFilter::default()
    });
    let count = |phase: JobPhase| {
        let none = JobFilter { phases: vec![phase], limit: Some(0), ..JobFilter::default() };
        (vec![("phase", phase.as_str().to_owned())], views.page(&none).total as f64)
    };
    let oldest = views.queue(1_000).jobs.iter().map(|job| job.submitted_ms).min();
    let now_ms = views.coordinator.clock.now_ms();
    let waiting = oldest.map_or(0.0, |ms| now_ms.saturating_sub(ms) as f64 / 1e3);
    let mut gauges = Gauges::default();
    gauges.add("jobs", "Jobs by phase.", JobPhase::ALL.map(count));
    let help = "Time since the submission of the oldest waiting job.";
    gauges.add("queue_age_seconds", help, [(Vec::new(), waiting)]);
    let demand = f64::from(views.demand(&GpuKind::default()).gpus);
    let help = "Further GPUs that would get work now, if they were large enough for any job.";
    gauges.add("demand_gpus", help, [(Vec::new(), demand)]);
    let bookings = |phase: BookingPhase| {
        let found = views.state().all_bookings().filter(|booking| booking.phase() == phase);
        (vec![("phase", phase.as_str().to_owned())], found.count() as f64)
    };
    let help = "Bookings by phase; of the ended ones, those that are kept.";
    gauges.add("bookings", help, BookingPhase::ALL.map(bookings));
    agent_metrics(&mut gauges, &agents);
    job_metrics(&mut gauges, &running.jobs);
    member_metrics(&mut gauges, &cluster::health(views.coordinator));
    gauges
}

fn agent_metrics(gauges: &mut Gauges, agents: &[AgentView]) {
    let labels = |agent: &AgentView| {
        vec![("agent", agent.name.to_string()), ("gpu", agent.offer.gpu.name.clone())]
    };
    let each = |value: fn(&AgentView) -> Option<f64>| {
        agents.iter().filter_map(move |agent| Some((labels(agent), value(agent)?)))
    };
    let up = |agent: &AgentView| Some(f64::from(u8::from(agent.connected)));
    gauges.add("agent_up", "Whether the agent is connected.", each(up));
    let whether = |is: fn(&AgentView) -> bool| {
        agents.iter().map(move |agent| (labels(agent), f64::from(is(agent))))
    };
    let help = "Whether the agent takes jobs, as far as it has room.";
    gauges.add("agent_takes_jobs", help, whether(AgentView::takes_jobs));
    let help = "Whether the agent is faulty, or away without being drained.";
    gauges.add("agent_problem", help, whether(AgentView::has_problem));
    let total = |agent: &AgentView| Some(agent.offer.gpu.vram_bytes_total.0 as f64);
    gauges.add("gpu_memory_bytes", "Memory of the GPU.", each(total));
    let reserved = |agent: &AgentView| Some(agent.vram_bytes_reserved.0 as f64);
    gauges.add("gpu_memory_reserved_bytes", "Memory reserved for jobs.", each(reserved));
    let others = |agent: &AgentView| Some(agent.offer.vram_bytes_foreign.0 as f64);
    gauges.add("gpu_memory_others_bytes", "Memory used by other programs.", each(others));
    let load =
        |agent: &AgentView| Some(f64::from(agent.telemetry.as_ref()?.utilization_percent?) / 100.0);
    gauges.add(
        "gpu_utilization_ratio",
        "Fraction of the time in which the GPU computes.",
        each(load),
    );
    let heat = |agent: &AgentView| Some(f64::from(agent.telemetry.as_ref()?.celsius?));
    gauges.add("gpu_temperature_celsius", "Temperature of the GPU.", each(heat));
    let power = |agent: &AgentView| Some(f64::from(agent.telemetry.as_ref()?.milliwatts?) / 1e3);
    gauges.add("gpu_power_watts", "Power draw of the GPU.", each(power));
}

fn job_metrics(gauges: &mut Gauges, jobs: &[JobSummary]) {
    let labels = |job: &JobSummary| {
        let agent = job.agent.as_ref().map(ToString::to_string).unwrap_or_default();
        vec![
            // Prometheus has a label `job` of its own, and renames this one to `exported_job`.
            ("job", job.id.to_string()),
            ("job_id", job.id.to_string()),
            ("name", job.name.clone()),
            ("user", job.user.clone()),
            ("agent", agent),
        ]
    };
    let each = |value: fn(&JobSummary) -> Option<f64>| {
        jobs.iter().filter_map(move |job| Some((labels(job), value(job)?)))
    };
    gauges.add("job_steps", "Completed steps.", each(|job| job.steps.map(|it| it as f64)));
    let total = |job: &JobSummary| job.steps_total.map(|it| it as f64);
    gauges.add("job_steps_total", "Steps of the whole run.", each(total));
    gauges.add("job_loss", "Training loss of the last step.", each(|job| job.loss));
    gauges.add("job_eval_loss", "Last loss on validation rows.", each(|job| job.eval_loss));
    let reward = |job: &JobSummary| Some(job.rewards?.reward);
    gauges.add("job_reward", "Mean reward of the last step.", each(reward));
    let held_out = |job: &JobSummary| job.rewards?.eval_reward;
    gauges.add("job_eval_reward", "Last mean reward on validation prompts.", each(held_out));
    let speed = |job: &JobSummary| job.tokens_per_second;
    gauges.add("job_tokens_per_second", "Throughput of the last step.", each(speed));
}

fn member_metrics(gauges: &mut Gauges, fleet: &FleetHealth) {
    let view = &fleet.view;
    let labels = |member: &MemberView| {
        vec![("member", member.id.to_string()), ("address", member.address.clone())]
    };
    let each = |value: fn(&MemberView) -> Option<u64>| {
        view.members.iter().filter_map(move |it| Some((labels(it), value(it)? as f64)))
    };
    let help = "Whether the leader reaches the coordinator.";
    gauges.add("coordinator_up", help, each(|it| Some(it.reachable.into())));
    let leads = |it: &MemberView| Some((it.role == MemberRole::Leader).into());
    gauges.add("coordinator_leader", "Whether the coordinator leads.", each(leads));
    let votes = |it: &MemberView| Some((it.role != MemberRole::Learner).into());
    gauges.add("coordinator_voter", "Whether the coordinator votes.", each(votes));
    let help = "Log entries that the coordinator has not applied.";
    gauges.add("coordinator_lag_entries", help, each(|it| it.lag));
    let help = "Needed blobs that the coordinator lacks.";
    gauges.add("coordinator_blobs_missing", help, each(|it| it.blobs_missing));
    let measured = |value: fn(&MemberHealth) -> Option<f64>| {
        fleet.members().filter_map(move |(member, it)| Some((labels(member), value(it)?)))
    };
    let free = measured(|it| Some(it.disk_bytes_free? as f64));
    gauges.add("coordinator_disk_free_bytes", "Free space for the data folder.", free);
    let ahead = measured(|it| Some(it.clock_ahead_ms? as f64 / 1e3));
    gauges.add("coordinator_clock_ahead_seconds", "Its clock minus the median of all.", ahead);
    let problems = fleet.members().flat_map(|(member, health)| {
        ProblemKind::ALL.iter().map(move |kind| {
            let labels = [labels(member), vec![("kind", kind.as_str().into())]].concat();
            (labels, f64::from(health.problems.iter().any(|it| it.kind == *kind)))
        })
    });
    gauges.add("coordinator_problem", "Whether the coordinator has this problem.", problems);
    let tolerated = view.failures_tolerated().map(|count| (Vec::new(), count as f64));
    let help = "Voters that can fail before the fleet stops.";
    gauges.add("coordinator_failures_tolerated", help, tolerated);
    let blobs = [(Vec::new(), view.blobs_under_replicated as f64)];
    let help = "Needed blobs that fewer than a majority of the voters have.";
    gauges.add("blobs_under_replicated", help, blobs);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_escaped_and_counts_are_whole() {
        let mut gauges = Gauges::default();
        let labels = vec![("name", "a\"b\\c\nd".to_owned())];
        gauges.add("job_loss", "Loss.", [(labels, 1.5), (Vec::new(), f64::NAN)]);
        gauges.add("jobs", "Jobs.", [(Vec::new(), 2.0)]);
        let text = gauges.into_text();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[2], r#"fleetune_job_loss{name="a\"b\\c\nd"} 1.5"#);
        assert_eq!(lines[3], "fleetune_job_loss NaN");
        let jobs = ["# HELP fleetune_jobs Jobs.", "# TYPE fleetune_jobs gauge", "fleetune_jobs 2"];
        assert_eq!(lines[4..], jobs);
    }
}
