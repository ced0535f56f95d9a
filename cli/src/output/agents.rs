//! `fleetune agent list`: all GPUs with their reserved memory.

use fleetune_shared::agent_status::ShownStatus;
use fleetune_shared::view::AgentView;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::bar::bar;
use super::bookings::{BookingCard, booking_line};
use super::history::AccuracyJson;
use super::phase::gpu_name;
use super::table::Field;
use super::{Colour, Section, Show, Style, Table, sanitize_line, time, to_json};

/// List of agents.
pub(crate) struct AgentList<'a> {
    pub(crate) agents: &'a [AgentView],
    /// Current time, to which other times are relative.
    pub(crate) now_ms: u64,
}

impl<'a> AgentList<'a> {
    pub(crate) fn new(agents: &'a [AgentView]) -> Self {
        Self { agents, now_ms: time::now_ms() }
    }
}

/// Returns the state of an agent as a word.
fn state(agent: &AgentView) -> (&'static str, Colour) {
    let status = agent.status();
    let word = match status {
        ShownStatus::Faulty | ShownStatus::Unavailable => agent.offer.availability.as_str(),
        _ => status.as_str(),
    };
    let colour = match status {
        _ if agent.has_problem() => Colour::Bad,
        ShownStatus::Ended => Colour::Quiet,
        ShownStatus::Booked | ShownStatus::Busy => Colour::Active,
        ShownStatus::Idle => Colour::Good,
        _ => Colour::Waiting,
    };
    (word, colour)
}

/// Returns the part of the GPU's memory that is reserved or used by others, from 0 to 1. Returns 0
/// for a disconnected agent.
fn used(agent: &AgentView) -> f64 {
    if !agent.connected {
        return 0.0;
    }
    let total = agent.offer.gpu.vram_bytes_total.0.max(1) as f64;
    (agent.vram_bytes_reserved.0 + agent.offer.vram_bytes_foreign.0) as f64 / total
}

/// Returns the telemetry that the driver reports: `97 %, 61 °C, 220 W, slowed by heat`.
fn format_telemetry(agent: &AgentView) -> String {
    let Some(now) = agent.telemetry.as_ref().filter(|_| agent.connected) else {
        return "–".into();
    };
    let load = now.utilization_percent.map(|percent| format!("{percent} %"));
    let heat = now.celsius.map(|celsius| format!("{celsius} °C"));
    let power = now.milliwatts.map(|milliwatts| format!("{} W", milliwatts.div_ceil(1000)));
    let words: Vec<_> = now.throttled.iter().map(|why| why.as_str()).collect();
    let slowed = (!words.is_empty()).then(|| format!("slowed by {}", words.join(", ")));
    let all: Vec<String> = [load, heat, power, slowed].into_iter().flatten().collect();
    if all.is_empty() { "–".into() } else { all.join(", ") }
}

/// Returns the reason why the GPU of a connected agent is unavailable.
pub(crate) fn unavailable_reason(agent: &AgentView, now_ms: u64) -> Option<String> {
    let why = agent.offer.availability.reason(now_ms).filter(|_| agent.connected)?;
    Some(sanitize_line(&why))
}

/// Returns how many attempts needed more memory than was reserved, such as `1 of 40`.
fn out_of_memory(agent: &AgentView) -> String {
    match agent.accuracy.attempts {
        0 => "–".into(),
        attempts => format!("{} of {attempts}", agent.accuracy.out_of_memory),
    }
}

/// Returns an agent's name with its relative speed, if that is known: `desk 0.25`.
fn speed(agent: &AgentView) -> Option<String> {
    Some(format!("{} {:.2}", agent.name, agent.relative_speed?))
}

/// Returns what an agent has measured of its host memory, if anything: `desk (bus 12.0 GB/s)`.
fn host_link(agent: &AgentView) -> Option<String> {
    Some(format!("{} ({})", agent.name, agent.host_link.describe()?))
}

/// Returns a line with the version to install, if an agent that may still come has another protocol number.
fn needed_upgrade(agent: &AgentView) -> Option<String> {
    let upgrade =
        agent.needed_upgrade.as_deref().filter(|_| agent.status() != ShownStatus::Ended)?;
    Some(format!("{}: gets no new job, because {}", agent.name, sanitize_line(upgrade)))
}

/// Returns a line for each program and host that an agent allows as a reward.
fn allowed_rewards(agent: &AgentView) -> Vec<String> {
    let (name, allowed) = (&agent.name, &agent.offer.allowed_rewards);
    let commands = allowed.commands.iter().map(|command| format!("reward command {command}"));
    let hosts = allowed.hosts.iter().map(|host| format!("reward host {host}"));
    let line = |what: String| format!("{name}: allows the {}", sanitize_line(&what));
    let python =
        allowed.python.then(|| "reward and tool files of jobs, in its Python sandbox".into());
    python.into_iter().chain(commands).chain(hosts).map(line).collect()
}

impl Show for AgentList<'_> {
    fn table(&self, style: Style) -> String {
        let mut columns = vec![
            "agent",
            "state",
            "?GPU",
            ">memory",
            "?>reserved",
            "?>others",
            ">available",
            "?",
            "?>out of memory",
            "?now",
            "jobs",
        ];
        let has_versions = self.agents.windows(2).any(|pair| pair[0].version != pair[1].version);
        // Last, so that the other columns keep their positions.
        columns.extend(has_versions.then_some("version"));
        let mut table = Table::new(style, &columns);
        for agent in self.agents {
            let (word, colour) = state(agent);
            let jobs: Vec<String> = agent.jobs.iter().map(ToString::to_string).collect();
            let mut fields = vec![
                agent.name.as_str().into(),
                Field::new(word, colour),
                gpu_name(&agent.offer.gpu, 28).into(),
                agent.offer.gpu.vram_bytes_total.to_string().into(),
                agent.vram_bytes_reserved.to_string().into(),
                agent.offer.vram_bytes_foreign.to_string().into(),
                agent.free_memory().map_or_else(|| "–".to_owned(), |it| it.to_string()).into(),
                Field::new(bar(used(agent), 12), Colour::Active),
                out_of_memory(agent).into(),
                format_telemetry(agent).into(),
                if jobs.is_empty() { "–".into() } else { jobs.join(" ").into() },
            ];
            let version = if agent.version.is_empty() { "–" } else { &agent.version };
            fields.extend(has_versions.then(|| sanitize_line(version).into()));
            table.row_of(fields);
        }
        let text = table.text("no agents; `fleetune agent --join ADDRESS` adds one");
        let unavailable = |agent: &AgentView| {
            let why = match &agent.booking {
                Some(booking) if agent.status() == ShownStatus::Faulty => {
                    format!(
                        "{}; {}",
                        unavailable_reason(agent, self.now_ms)?,
                        booking_line(booking)
                    )
                }
                Some(booking) if agent.draining => format!("{}; draining", booking_line(booking)),
                Some(booking) => booking_line(booking),
                None => unavailable_reason(agent, self.now_ms)?,
            };
            Some(format!("{}: {why}", agent.name))
        };
        let mut notes: Vec<String> = self.agents.iter().filter_map(unavailable).collect();
        notes.extend(self.agents.iter().filter_map(needed_upgrade));
        notes.extend(self.agents.iter().flat_map(allowed_rewards));
        let temporary = self.agents.iter().filter(|it| it.connected && it.temporary);
        let temporary = Vec::from_iter(temporary.map(|it| it.name.as_str()));
        if !temporary.is_empty() {
            notes.push(format!("temporary: {}", temporary.join(", ")));
        }
        let speeds = Vec::from_iter(self.agents.iter().filter_map(speed));
        if !speeds.is_empty() {
            notes.push(format!("speed relative to the fastest GPU: {}", speeds.join(", ")));
        }
        let links = Vec::from_iter(self.agents.iter().filter_map(host_link));
        if !links.is_empty() {
            notes.push(format!("host memory: {}", links.join(", ")));
        }
        if notes.is_empty() { text } else { format!("{text}\n\n{}", notes.join("\n")) }
    }

    fn json(&self) -> Value {
        let rows = self.agents.iter().map(|agent| AgentJson {
            agent,
            accuracy: AccuracyJson::of(&agent.accuracy),
            booking: agent.booking.as_ref().map(|it| BookingCard(it).json()),
        });
        to_json(&Vec::from_iter(rows))
    }

    fn quiet(&self) -> String {
        self.agents.iter().map(|agent| agent.name.to_string()).collect::<Vec<_>>().join("\n")
    }
}

pub(crate) const AGENTS: Section = Section::of::<AgentJson<'_>>("## Agents");

/// `agent list`, `agent drain`, `agent pause` and `agent resume` print a list of objects with these
/// keys.
#[derive(Serialize, JsonSchema)]
struct AgentJson<'a> {
    #[serde(flatten)]
    agent: &'a AgentView,
    /// [How far estimates were off](#accuracy-of-estimates) there.
    accuracy: AccuracyJson,
    /// The [booking](#bookings) that has its GPU, or `null`.
    booking: Option<Value>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::tests::views;

    #[test]
    fn only_an_agent_that_takes_jobs_shows_available_memory() {
        let mut agent = views::agents().remove(1);
        for (connected, draining) in [(true, false), (true, true), (false, false)] {
            agent.connected = connected;
            agent.draining = draining;
            let table = AgentList::new(std::slice::from_ref(&agent)).table(Style::PLAIN);
            assert_eq!(table.contains("23.00 GiB"), connected && !draining, "{table}");
        }
    }

    #[test]
    fn faults_are_problems_and_an_owners_choices_are_not() {
        let agents = views::closed_agents();
        let problems = agents.iter().filter(|it| it.has_problem()).map(|it| state(it).0);
        assert_eq!(Vec::from_iter(problems), ["too hot", "error", "GPU lost", "backoff"]);
        assert!(!agents.iter().any(AgentView::takes_jobs));
    }

    #[test]
    fn an_outdated_agent_is_named_with_its_upgrade() {
        let mut agent = views::agents().remove(1);
        agent.connected = true;
        agent.draining = false;
        agent.needed_upgrade = Some("it is old".into());
        let table = AgentList::new(std::slice::from_ref(&agent)).table(Style::PLAIN);
        assert_eq!(state(&agent).0, "outdated");
        let line = format!("{}: gets no new job, because it is old", agent.name);
        assert!(table.contains(&line) && !table.contains("23.00 GiB"), "{table}");
    }

    #[test]
    fn only_a_measured_speed_is_shown() {
        let mut agents = views::agents();
        agents[1].relative_speed = Some(0.25);
        let list = AgentList::new(&agents);
        let (table, json) = (list.table(Style::PLAIN), list.json());
        assert!(table.ends_with(&format!("fastest GPU: {} 0.25", agents[1].name)), "{table}");
        assert_eq!(json[0]["relative_speed"], Value::Null);
        assert_eq!(json[1]["relative_speed"], 0.25);
    }

    #[test]
    fn only_a_measured_host_link_is_shown() {
        let mut agents = views::agents();
        let link = serde_json::json!({"bus_bytes_per_second": 3_200_000_000_u64, "lockable_bytes": 1 << 30});
        agents[1].host_link = serde_json::from_value(link.clone()).unwrap();
        let list = AgentList::new(&agents);
        let (table, name) = (list.table(Style::PLAIN), &agents[1].name);
        let line = format!("\nhost memory: {name} (bus 3.2 GB/s, locks at most 1.00 GiB)");
        assert!(table.ends_with(&line), "{table}");
        assert_eq!(list.json()[1]["host_link"], link);
    }
}
