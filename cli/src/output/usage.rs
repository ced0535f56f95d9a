//! GPU-hours by user and by machine.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use clap::ValueEnum;
use fleetune_shared::{Day, Device, UsageReport, UsageRow};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::limits::user_label;
use super::{Section, Show, Style, Table, iso, sanitize_line, to_json};

/// Label of the time of servers among that of users.
const SERVERS: &str = "(servers)";

/// Key by which hours are summed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum UsageGroup {
    User,
    Machine,
}

impl UsageGroup {
    fn as_str(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Machine => "machine",
        }
    }

    /// Returns the key of a row; `None` for servers, which have no user.
    fn key(self, row: &UsageRow) -> Option<&str> {
        match self {
            Self::User => row.user.as_deref(),
            Self::Machine => Some(&row.machine),
        }
    }
}

/// Time on GPUs, and the part of it in which the CPU stood in for one.
#[derive(Clone, Copy, Default)]
struct Sum {
    ms: u64,
    on_cpu_ms: u64,
}

impl Sum {
    fn plus(self, row: &UsageRow) -> Self {
        let on_cpu_ms = if row.device == Device::Cpu { row.gpu_ms } else { 0 };
        Self { ms: self.ms + row.gpu_ms, on_cpu_ms: self.on_cpu_ms + on_cpu_ms }
    }

    fn hours(self) -> [f64; 2] {
        [self.ms, self.on_cpu_ms].map(|ms| ms as f64 / 3.6e6)
    }
}

/// Result of `fleetune usage`.
pub(crate) struct UsageTables<'a> {
    pub(crate) report: &'a UsageReport,
    /// `None` for both.
    pub(crate) by: Option<UsageGroup>,
}

pub(super) fn date(day: Day) -> String {
    let time = iso(day.start_ms());
    time.split_once('T').map_or_else(|| time.clone(), |(date, _)| date.into())
}

/// Formats hours with two decimals, and a short time so that it differs from none.
pub(super) fn hours_text(hours: f64) -> String {
    if hours > 0.0 && hours < 0.005 { "<0.01".into() } else { format!("{hours:.2}") }
}

impl UsageTables<'_> {
    fn groups(&self) -> impl Iterator<Item = UsageGroup> {
        let all = [UsageGroup::User, UsageGroup::Machine].into_iter();
        all.filter(|group| self.by.is_none_or(|by| by == *group))
    }

    fn total(&self) -> Sum {
        self.report.rows.iter().fold(Sum::default(), Sum::plus)
    }

    /// Returns the sums for a key, largest first.
    fn sums<'a, K: Ord>(&'a self, key: impl Fn(&'a UsageRow) -> K) -> Vec<(K, Sum)> {
        let mut sums = BTreeMap::<K, Sum>::new();
        for row in &self.report.rows {
            let sum = sums.entry(key(row)).or_default();
            *sum = sum.plus(row);
        }
        let mut sums: Vec<_> = sums.into_iter().collect();
        sums.sort_by_key(|(_, sum)| Reverse(sum.ms));
        sums
    }

    fn table_of(&self, group: UsageGroup, style: Style) -> String {
        let total = self.total();
        let columns = [group.as_str(), ">GPU-hours", ">share", ">on CPU"];
        let shown = columns.len() - usize::from(total.on_cpu_ms == 0);
        let mut table = Table::new(style, &columns[..shown]);
        for (name, sum) in self.sums(|row| group.key(row)) {
            let [hours, on_cpu] = sum.hours().map(hours_text);
            let share = format!("{:.0} %", 100.0 * sum.ms as f64 / total.ms as f64);
            let fields = [name.map_or_else(|| SERVERS.into(), user_label), hours, share, on_cpu];
            table.row_of(fields.into_iter().take(shown).map(Into::into).collect());
        }
        table.text("")
    }

    /// Returns the headings and rows of one table with the keys of all chosen groups.
    pub(crate) fn cells(&self) -> (Vec<String>, Vec<Vec<Value>>) {
        let headings = self.groups().map(UsageGroup::as_str).chain(["gpu_hours", "on_cpu_hours"]);
        let row = |(names, sum): (Vec<Option<&str>>, Sum)| {
            let names = names.into_iter().map(|name| name.map_or(SERVERS.into(), sanitize_line));
            names.map(Value::from).chain(sum.hours().map(Value::from)).collect()
        };
        let sums = self.sums(|row| self.groups().map(|group| group.key(row)).collect::<Vec<_>>());
        (headings.map(Into::into).collect(), sums.into_iter().map(row).collect())
    }

    /// Returns a note if the first days of the report are no longer stored.
    pub(crate) fn gap(&self) -> Option<String> {
        Some(format!("days before {} are no longer stored", date(self.report.stored_since?)))
    }
}

impl Show for UsageTables<'_> {
    fn table(&self, style: Style) -> String {
        let UsageReport { since, until, user, rows, .. } = self.report;
        let whose = user.as_deref().map_or_else(|| "all users".into(), user_label);
        let hours = hours_text(self.total().hours()[0]);
        let (since, until) = (date(*since), date(*until));
        let mut parts = vec![format!("{hours} GPU-hours of {whose} from {since} to {until} (UTC)")];
        parts.extend(self.groups().filter(|_| !rows.is_empty()).map(|it| self.table_of(it, style)));
        if self.total().on_cpu_ms > 0 {
            parts.push("on CPU: the part of these hours in which a CPU stood in for a GPU".into());
        }
        parts.extend(self.gap());
        parts.join("\n\n")
    }

    fn json(&self) -> Value {
        let sums = |group: UsageGroup| {
            let is_shown = self.groups().any(|it| it == group);
            is_shown.then(|| self.sums(|row| group.key(row)).into_iter())
        };
        let user = |(user, sum)| UserJson { user, hours: HoursJson::of(sum) };
        let machine = |(machine, sum)| MachineJson { machine, hours: HoursJson::of(sum) };
        to_json(&UsageJson {
            since: date(self.report.since),
            until: date(self.report.until),
            stored_since: self.report.stored_since.map(date),
            user: self.report.user.as_deref(),
            hours: HoursJson::of(self.total()),
            users: sums(UsageGroup::User).map(|sums| sums.map(user).collect()),
            machines: sums(UsageGroup::Machine).map(|sums| sums.map(machine).collect()),
        })
    }

    fn quiet(&self) -> String {
        let group = self.by.unwrap_or(UsageGroup::User);
        let names = self.sums(|row| group.key(row)).into_iter().filter_map(|(name, _)| name);
        names.filter(|name| !name.is_empty()).map(sanitize_line).collect::<Vec<_>>().join("\n")
    }
}

pub(crate) const USAGE: Section = Section::of::<UsageJson<'_>>("### Usage");

/// `usage` prints one object.
#[derive(Serialize, JsonSchema)]
struct UsageJson<'a> {
    /// `since`, `until`: The dates of the period.
    since: String,
    until: String,
    /// The first stored date, if earlier days were dropped.
    stored_since: Option<String>,
    /// The user, if only one counts.
    user: Option<&'a str>,
    #[serde(flatten)]
    hours: HoursJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    users: Option<Vec<UserJson<'a>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    machines: Option<Vec<MachineJson<'a>>>,
}

#[derive(Serialize, JsonSchema)]
struct UserJson<'a> {
    /// `user`, `gpu_hours`, `on_cpu_hours`: The same for each user. The `user` of servers is
    /// `null`.
    user: Option<&'a str>,
    #[serde(flatten)]
    hours: HoursJson,
}

#[derive(Serialize, JsonSchema)]
struct MachineJson<'a> {
    /// `machine`, `gpu_hours`, `on_cpu_hours`: The same for each machine.
    machine: Option<&'a str>,
    #[serde(flatten)]
    hours: HoursJson,
}

#[derive(Serialize, JsonSchema)]
struct HoursJson {
    /// `gpu_hours`, `on_cpu_hours`: All hours, and the part of them in which a CPU stood in for the
    /// GPU.
    gpu_hours: f64,
    on_cpu_hours: f64,
}

impl HoursJson {
    fn of(sum: Sum) -> Self {
        let [gpu_hours, on_cpu_hours] = sum.hours();
        Self { gpu_hours, on_cpu_hours }
    }
}
