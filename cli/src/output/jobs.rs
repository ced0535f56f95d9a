//! `fleetune jobs`: one line per job.

use fleetune_shared::view::{JobPhase, JobSummary};
use serde_json::Value;

use super::measure::MeasureColumns;
use super::table::Field;
use super::{Colour, Show, Style, Table, sanitize_line, seconds, shortened, since, time};

/// List of jobs.
pub(crate) struct JobList<'a> {
    pub(crate) jobs: &'a [JobSummary],
    pub(crate) now_ms: u64,
}

impl<'a> JobList<'a> {
    pub(crate) fn new(jobs: &'a [JobSummary]) -> Self {
        Self { jobs, now_ms: time::now_ms() }
    }
}

/// Returns the colour of a phase.
pub(super) fn colour(phase: JobPhase) -> Colour {
    match phase {
        JobPhase::Queued => Colour::Waiting,
        JobPhase::Assigned | JobPhase::Running => Colour::Active,
        JobPhase::Succeeded => Colour::Good,
        JobPhase::Failed => Colour::Bad,
        JobPhase::Paused => Colour::Waiting,
        JobPhase::Cancelled | JobPhase::Pruned => Colour::Quiet,
    }
}

/// Returns the progress in steps, such as `40/120`, or the known part of it.
pub(super) fn steps(job: &JobSummary) -> String {
    if job.kind != "train" {
        return "–".into();
    }
    match (job.steps, job.steps_total) {
        (Some(done), Some(total)) => format!("{done}/{total}"),
        (None, Some(total)) if !job.phase.is_final() => format!("0/{total}"),
        (Some(done), None) => done.to_string(),
        (None, _) => "–".into(),
    }
}

pub(super) fn number(value: Option<f64>, digits: usize) -> String {
    value.map_or_else(|| "–".into(), |v| format!("{v:.digits$}"))
}

fn remark(job: &JobSummary, now_ms: u64) -> String {
    match job.phase {
        JobPhase::Queued => {
            let waiting = job.waiting.clone().unwrap_or_default();
            match job.expected_start_ms {
                Some(ms) if ms > now_ms => format!("in {}: {waiting}", since(now_ms, ms)),
                _ => waiting,
            }
        }
        JobPhase::Failed => job.failure.as_ref().map(|f| f.message.clone()).unwrap_or_default(),
        JobPhase::Running if job.kind == "serve" => "answers requests".into(),
        JobPhase::Cancelled if job.kind == "serve" => "a request starts another".into(),
        _ => job.sweep_keys.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>().join(" "),
    }
}

/// Converts a job to JSON as in lists.
pub(crate) fn json(job: &JobSummary) -> Value {
    time::with_times(serde_json::to_value(job).unwrap_or_default())
}

impl Show for JobList<'_> {
    fn table(&self, style: Style) -> String {
        let measures = MeasureColumns::of(self.jobs);
        let mut columns = vec!["job", "?name", "phase", "agent", ">steps"];
        columns.extend(measures.headings().chain(["?>tok/s", "?>memory", "?>time", "?"]));
        // The owner is shown only if it differs between the jobs.
        let several_users = self.jobs.iter().any(|job| job.user != self.jobs[0].user);
        if several_users {
            columns.insert(1, "user");
        }
        let mut table = Table::new(style, &columns);
        for job in self.jobs {
            let measured = matches!(job.phase, JobPhase::Running | JobPhase::Succeeded);
            let speed = job.tokens_per_second.filter(|speed| measured && *speed > 0.0);
            let time = match (job.started_ms, job.ended_ms) {
                (Some(from), Some(to)) => seconds(to.saturating_sub(from) as f64 / 1000.0),
                (Some(from), None) => since(from, self.now_ms),
                _ => since(job.submitted_ms, job.ended_ms.unwrap_or(self.now_ms)),
            };
            let mut row: Vec<Field> = vec![
                job.id.to_string().into(),
                shortened(&sanitize_line(&job.name), 28).into(),
                Field::new(job.phase.as_str(), colour(job.phase)),
                job.agent.as_ref().map_or("–", |a| a.as_str()).into(),
                steps(job).into(),
            ];
            row.extend(measures.values(job).map(|value| Field::from(number(value, 4))));
            row.extend([
                number(speed, 0).into(),
                job.vram_bytes_needed.to_string().into(),
                time.into(),
                Field::new(
                    shortened(&sanitize_line(&remark(job, self.now_ms)), 100),
                    Colour::Quiet,
                ),
            ]);
            if several_users {
                row.insert(1, shortened(&sanitize_line(&job.user), 20).into());
            }
            table.row_of(row);
        }
        table.text("no jobs; `fleetune submit RECIPE` sends one")
    }

    fn json(&self) -> Value {
        self.jobs.iter().map(json).collect()
    }

    fn quiet(&self) -> String {
        self.jobs.iter().map(|job| job.id.to_string()).collect::<Vec<_>>().join("\n")
    }
}
