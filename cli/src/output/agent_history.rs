//! Hours and incidents of one agent, and of all.

use fleetune_shared::agent_history::{
    AgentIncident, AgentPeriod, AgentTime, IncidentKind, MachineHistory,
};
use fleetune_shared::{Day, JobId};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use super::usage::{date, hours_text};
use super::{Field, Section, Show, Style, Table, iso, local_time, sanitize_line, to_json};

/// Headings of [`hours`].
const COLUMNS: [&str; 8] =
    [">offered", ">jobs", "?>booked", ">idle", ">owner", "?>drained", ">faulty", ">offline"];
const LEGEND: &str =
    "offered = jobs + booked + idle; time without a coordinator or allocation is in no column";
const NOT_BEGUN: &str = "no history yet";

/// Result of `fleetune agent show`.
pub(crate) struct AgentCard<'a> {
    /// List with only this agent.
    pub(crate) now: &'a dyn Show,
    pub(crate) history: &'a MachineHistory,
}

/// Result of `fleetune agent history`.
pub(crate) struct AgentHours<'a>(pub(crate) &'a [MachineHistory]);

fn hours(time: &AgentTime) -> [f64; 8] {
    let AgentTime { jobs_ms, booked_ms, idle_ms, owner_ms, drained_ms, faulty_ms, offline_ms } =
        *time;
    [time.offered_ms(), jobs_ms, booked_ms, idle_ms, owner_ms, drained_ms, faulty_ms, offline_ms]
        .map(|ms| ms as f64 / 3.6e6)
}

fn hours_json(time: &AgentTime) -> Value {
    let names = COLUMNS.map(|column| column.trim_start_matches(['?', '>']).to_owned());
    Value::Object(names.into_iter().zip(hours(time).map(Value::from)).collect::<Map<_, _>>())
}

fn row(label: &str, time: &AgentTime) -> Vec<Field> {
    let cell = |hours: f64| if hours > 0.0 { hours_text(hours) } else { "–".to_owned() };
    std::iter::once(label.to_owned()).chain(hours(time).map(cell)).map(Field::from).collect()
}

fn day(ms: u64) -> String {
    date(Day::of(ms))
}

fn kind_word(kind: IncidentKind) -> &'static str {
    match kind {
        IncidentKind::MachineFault => "machine fault",
        IncidentKind::Restarted => "restarted",
        IncidentKind::GpuError => "GPU error",
        IncidentKind::Disappeared => "disappeared",
        IncidentKind::Other => "other",
    }
}

impl AgentCard<'_> {
    fn periods(&self, style: Style) -> String {
        let mut table = Table::new(style, &[&["UTC"][..], &COLUMNS[..]].concat());
        for period in &self.history.periods {
            let prefix = if period.days > 1 { "week of " } else { "" };
            table.row_of(row(&format!("{prefix}{}", day(period.start_ms)), &period.time));
        }
        table.row_of(row("total", &self.history.total));
        table.text("")
    }

    fn incidents(&self, style: Style) -> String {
        let mut table = Table::new(style, &["time", "incident", "jobs", "message"]);
        for incident in &self.history.incidents {
            let jobs: Vec<_> = incident.jobs.iter().map(ToString::to_string).collect();
            let jobs = if jobs.is_empty() { "–".to_owned() } else { jobs.join(" ") };
            table.row([
                local_time(incident.at_ms).into(),
                kind_word(incident.kind).into(),
                jobs.into(),
                sanitize_line(&incident.message).into(),
            ]);
        }
        table.text("no faults or disappearances in this time")
    }
}

impl Show for AgentCard<'_> {
    fn table(&self, style: Style) -> String {
        let now = self.now.table(style);
        let Some(known_ms) = self.history.known_since_ms else {
            return format!("{now}\n\n{NOT_BEGUN}");
        };
        let since = day(self.history.since_ms);
        let title = format!("Hours since {since}; the history begins at {}", local_time(known_ms));
        let mut parts = vec![now, title, self.periods(style), LEGEND.into(), self.incidents(style)];
        if self.history.lacks_incidents {
            parts.push("older incidents are not stored".into());
        }
        parts.join("\n\n")
    }

    fn json(&self) -> Value {
        let period = |it: &AgentPeriod| PeriodJson {
            start: day(it.start_ms),
            days: it.days,
            hours: hours_json(&it.time),
        };
        to_json(&HistoryJson {
            periods: Some(self.history.periods.iter().map(period).collect()),
            now: Some(self.now.json()[0].clone()),
            ..HistoryJson::of(self.history)
        })
    }

    fn quiet(&self) -> String {
        self.history.agent.to_string()
    }
}

impl Show for AgentHours<'_> {
    fn table(&self, style: Style) -> String {
        let Some(since_ms) = self.0.iter().map(|history| history.since_ms).min() else {
            return "no agents; `fleetune agent --join ADDRESS` adds one".into();
        };
        let columns = [&["agent"][..], &COLUMNS[..], &[">incidents", "?known since"][..]];
        let mut table = Table::new(style, &columns.concat());
        let mut total = AgentTime::default();
        for history in self.0 {
            let Some(known_ms) = history.known_since_ms else { return NOT_BEGUN.into() };
            let more = if history.lacks_incidents { "+" } else { "" };
            let mut fields = row(history.agent.as_str(), &history.total);
            fields.push(format!("{}{more}", history.incidents.len()).into());
            fields.push(day(known_ms).into());
            table.row_of(fields);
            total += history.total;
        }
        let mut fields = row("(all)", &total);
        fields.extend(["", ""].map(Field::from));
        table.row_of(fields);
        format!("Hours since {} (UTC)\n\n{}\n\n{LEGEND}", day(since_ms), table.text(""))
    }

    fn json(&self) -> Value {
        to_json(&Vec::from_iter(self.0.iter().map(HistoryJson::of)))
    }

    fn quiet(&self) -> String {
        self.0.iter().map(|history| history.agent.as_str()).collect::<Vec<_>>().join("\n")
    }
}

pub(crate) const AGENT_HISTORY: Section = Section::of::<HistoryJson<'_>>("### History of agents");

/// `agent show` prints one object, and `agent history` a list of them without `now` and `periods`.
#[derive(Serialize, JsonSchema)]
struct HistoryJson<'a> {
    /// `agent`, `now`: The agent's name, and its item in `agent list`.
    agent: &'a str,
    /// The first date that counts, in UTC.
    since: String,
    /// The time at which the stored history begins; `null` until it has begun.
    known_since: Option<String>,
    /// `hours.offered`, `hours.jobs`, `hours.booked`, `hours.idle`: The hours for which the fleet
    /// had the GPU, and their three parts. Jobs that share the GPU count once.
    ///
    /// `hours.owner`, `hours.drained`, `hours.faulty`, `hours.offline`: The other hours, by their
    /// reason.
    hours: Value,
    incidents: Vec<IncidentJson<'a>>,
    /// Whether older incidents of these days may have been dropped.
    lacks_incidents: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    periods: Option<Vec<PeriodJson>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    now: Option<Value>,
}

#[derive(Serialize, JsonSchema)]
struct IncidentJson<'a> {
    /// `at`, `message`, `jobs`: The time of each fault or disappearance, its message, and the jobs
    /// whose attempts it ended.
    at: String,
    /// `machine_fault`, `restarted`, `gpu_error` or `disappeared`.
    #[schemars(with = "Value")]
    kind: IncidentKind,
    message: &'a str,
    jobs: &'a [JobId],
}

#[derive(Serialize, JsonSchema)]
struct PeriodJson {
    /// `start`, `days`, `hours`: The first date, the length and the hours of each day or week.
    start: String,
    days: u32,
    hours: Value,
}

impl<'a> HistoryJson<'a> {
    /// Returns the keys that both commands have.
    fn of(history: &'a MachineHistory) -> Self {
        let incident = |it: &'a AgentIncident| IncidentJson {
            at: iso(it.at_ms),
            kind: it.kind,
            message: &it.message,
            jobs: &it.jobs,
        };
        Self {
            agent: history.agent.as_str(),
            since: day(history.since_ms),
            known_since: history.known_since_ms.map(iso),
            hours: hours_json(&history.total),
            incidents: history.incidents.iter().map(incident).collect(),
            lacks_incidents: history.lacks_incidents,
            periods: None,
            now: None,
        }
    }
}
