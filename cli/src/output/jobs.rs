//! `fleetune job list`: one line per job.

use std::collections::BTreeMap;

use fleetune_card::figures::{figure, is_pair_count};
use fleetune_shared::main_score::MainScore;
use fleetune_shared::trial_label::trial_label;
use fleetune_shared::view::{JobPhase, JobSummary};
use fleetune_shared::{JobId, job_ranges};
use serde_json::Value;

use super::job_ending::shortfall;
use super::labels::{Labels, clashes, cut_apart, numbered_apart, widest};
use super::measure::MeasureColumns;
use super::phase::phase_field;
use super::table::Field;
use super::{
    Colour, Show, Style, Table, Wording, job_line, placement, sanitize, sanitize_line, shortened,
    since, text, time,
};

/// List of jobs.
pub(crate) struct JobList<'a> {
    pub(crate) jobs: &'a [JobSummary],
    pub(crate) now_ms: u64,
}

/// Width of a terminal below which names are shortened more.
const NARROW: u16 = 100;
const VALUES_CHARS_MAX: usize = 48;
const NAME_CHARS_MAX: usize = 28;
const NARROW_NAME_CHARS_MAX: usize = 16;
/// Length below which the name beside a job's values is left out.
const NAME_CHARS_MIN: usize = 8;

impl<'a> JobList<'a> {
    pub(crate) fn new(jobs: &'a [JobSummary]) -> Self {
        Self { jobs, now_ms: time::now_ms() }
    }

    /// Returns the remarks as lines below the table. Jobs with equal remarks share one.
    fn remarks(&self, width: usize) -> Vec<String> {
        let mut groups: BTreeMap<String, Vec<JobId>> = BTreeMap::new();
        for job in self.jobs {
            // `sweep show` has the keys of trials.
            let about = Some(about(job)).filter(|about| !about.is_empty() && job.sweep.is_none());
            for remark in about.into_iter().chain(reason(job, self.now_ms)).chain(annotation(job)) {
                groups.entry(remark).or_default().push(job.id);
            }
        }
        let mut groups: Vec<_> = groups.into_iter().collect();
        groups.sort_by_cached_key(|(_, ids)| self.jobs.iter().position(|job| job.id == ids[0]));
        let lines = |(remark, mut ids): (String, Vec<JobId>)| {
            ids.sort();
            let line = format!("{}: {}", job_ranges(&ids), sanitize(remark.trim_end()));
            text::wrapped(&line, width.saturating_sub(2)).join("\n  ")
        };
        groups.into_iter().map(lines).collect()
    }
}

/// Returns the progress in steps, such as `40/120`, or the known part of it.
pub(super) fn steps(job: &JobSummary) -> String {
    if job.kind().step().is_none() {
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

pub(super) fn gpu_hours(gpu_ms: u64) -> String {
    format!("{:.3}", gpu_ms as f64 / 3.6e6)
}

/// Returns the name of a job with the values that a sweep or `--set` gave it. A trial's come first,
/// because its name is only a number.
pub(crate) fn labelled_name(job: &JobSummary) -> String {
    labelled(job, &sanitize_line(&job.name), &sanitize_line(&trial_label(&job.sweep_keys)))
}

fn labelled(job: &JobSummary, name: &str, values: &str) -> String {
    let parts = if job.sweep.is_some() { [values, name] } else { [name, values] };
    parts.join(" ").trim().to_owned()
}

/// Returns [`labelled_name`] in at most `width` columns for jobs that stand side by side. Jobs that would
/// have one label, such as the trials of two like sweeps, get their names.
pub(crate) fn job_labels(jobs: &[&JobSummary], width: usize, wording: &Wording) -> Vec<String> {
    let mut labels = cut_apart(&names(jobs.iter().copied()), width);
    for indices in relatives(jobs) {
        let members = Vec::from_iter(indices.iter().map(|index| jobs[*index]));
        for (index, label) in indices.into_iter().zip(labels_of_relatives(&members, width, wording))
        {
            labels[index] = label;
        }
    }
    let whole = Vec::from_iter(jobs.iter().copied().map(labelled_name));
    for indices in clashes(&whole, &labels) {
        let names = cut_apart(&names(indices.iter().map(|index| jobs[*index])), width);
        for (index, name) in indices.into_iter().zip(names) {
            labels[index] = name;
        }
    }
    numbered_apart(&whole, labels, width)
}

/// Returns the indices of the jobs with values: those of each sweep, and those of each other name.
fn relatives(jobs: &[&JobSummary]) -> Vec<Vec<usize>> {
    let mut relatives: BTreeMap<(bool, &str), Vec<usize>> = BTreeMap::new();
    for (index, job) in jobs.iter().enumerate().filter(|(_, job)| !job.sweep_keys.is_empty()) {
        let family = job.sweep.as_deref().unwrap_or(&job.name);
        relatives.entry((job.sweep.is_some(), family)).or_default().push(index);
    }
    relatives.into_values().collect()
}

/// Returns the values for a list of jobs. In a pipe, they keep their keys and do not depend on the other rows.
pub(super) fn listed_values(jobs: &[JobSummary], style: Style) -> Vec<String> {
    let cut = |job: &JobSummary| {
        shortened(&sanitize_line(&trial_label(&job.sweep_keys)), VALUES_CHARS_MAX)
    };
    let mut values = Vec::from_iter(jobs.iter().map(cut));
    if style.width.is_none() {
        return values;
    }
    for indices in relatives(&Vec::from_iter(jobs)) {
        let labels =
            Labels::new(indices.iter().map(|index| &jobs[*index].sweep_keys), &Wording::default());
        for (index, label) in indices.into_iter().zip(labels.fitted(VALUES_CHARS_MAX)) {
            values[index] = label;
        }
    }
    values
}

fn names<'a>(jobs: impl IntoIterator<Item = &'a JobSummary>) -> Vec<String> {
    jobs.into_iter().map(|job| sanitize_line(&job.name)).collect()
}

/// Returns the names for a list of jobs. In a pipe, a name does not depend on the other rows.
pub(super) fn listed_names(jobs: &[JobSummary], style: Style) -> Vec<String> {
    let names = names(jobs);
    match style.width {
        None => names.iter().map(|name| shortened(name, NAME_CHARS_MAX)).collect(),
        Some(..NARROW) => cut_apart(&names, NARROW_NAME_CHARS_MAX),
        Some(_) => cut_apart(&names, NAME_CHARS_MAX),
    }
}

/// Labels the trials of one sweep, or the jobs of one name. A trial gives up its name before its keys, and any
/// other job keeps up to half of the width for its name.
fn labels_of_relatives(jobs: &[&JobSummary], width: usize, wording: &Wording) -> Vec<String> {
    let names = names(jobs.iter().copied());
    let values = Labels::new(jobs.iter().map(|job| &job.sweep_keys), wording);
    let beside = |taken: usize| width.saturating_sub(taken + 1);
    let most = match jobs[0].sweep {
        Some(_) => width,
        None => beside(widest(&names).min(NAME_CHARS_MIN.max(width / 2))),
    };
    let room = values.width_with_keys().min(most).max(beside(widest(&names)));
    let values = values.fitted(room);
    let cut_names = match beside(widest(&values)) {
        room if room >= widest(&names).min(NAME_CHARS_MIN) => cut_apart(&names, room),
        _ => vec![String::new(); jobs.len()],
    };
    let label = |at: usize| {
        let is_whole = text::width_of(&names[at]) <= beside(text::width_of(&values[at]));
        labelled(jobs[at], if is_whole { &names[at] } else { &cut_names[at] }, &values[at])
    };
    (0..jobs.len()).map(label).collect()
}

/// Returns the keys that a sweep or `--set` gave a job, such as `r=8 seed=1`.
pub(crate) fn keys(job: &JobSummary) -> String {
    job.sweep_keys.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>().join(" ")
}

pub(super) fn tags(job: &JobSummary) -> String {
    Vec::from_iter(job.annotation.tags.iter().map(String::as_str)).join(", ")
}

/// Returns the tags and the start of the note, such as `[baseline, v2] fewer rows`.
fn annotation(job: &JobSummary) -> Option<String> {
    let note = shortened(&sanitize_line(&job.annotation.note), 60);
    let text =
        if job.annotation.tags.is_empty() { note } else { format!("[{}] {note}", tags(job)) };
    (!text.is_empty()).then(|| text.trim_end().into())
}

/// Returns the values that a job has measured on held-out rows or tasks, with their names.
/// Counts come first, and then the main score.
pub(crate) fn scores(job: &JobSummary) -> String {
    let held_out = match job.rewards {
        Some(rewards) => rewards.eval_reward.map(|it| ("reward", ("val reward", it))),
        None => job.eval_loss.map(|it| ("loss", ("val loss", it))),
    };
    let results = job.results.iter().map(|(name, it)| (name.as_str(), (name.as_str(), *it)));
    let mut scores =
        MainScore::sorted(job.main_score.as_ref(), held_out.into_iter().chain(results));
    scores.sort_by_key(|(name, _)| !is_pair_count(name));
    let scores = scores.into_iter().map(|(_, shown)| shown);
    let texts = scores.filter_map(|(name, value)| Some(format!("{name} {}", figure(name, value)?)));
    Vec::from_iter(texts).join(", ") + &score_mark(job)
}

/// Returns what follows the scores of a job if these have a mark.
pub(crate) fn score_mark(job: &JobSummary) -> String {
    job.score_mark.as_ref().map(|it| format!(" ({})", sanitize_line(it))).unwrap_or_default()
}

/// Returns the last part of a path or of a name on the hub.
pub(super) fn short_name(name: &str) -> String {
    let last = name.trim_end_matches('/').rsplit('/').next().unwrap_or(name);
    shortened(&sanitize_line(last), 28)
}

/// Returns why a job waits, failed or was cut short, or why a server has ended.
fn reason(job: &JobSummary, now_ms: u64) -> Option<String> {
    if let Some(why) = shortfall(job.ending()) {
        return Some(why.into());
    }
    match job.phase {
        JobPhase::Queued => job.waiting.as_ref().map(|waiting| match job.expected_start_ms {
            Some(ms) if ms > now_ms => format!("in {}: {waiting}", since(now_ms, ms)),
            _ => waiting.clone(),
        }),
        JobPhase::Failed => job.failure.as_ref().map(|failure| failure.message.clone()),
        JobPhase::Cancelled if job.kind().serves() => {
            let why = job.end_reason.as_ref().map_or_else(String::new, |why| format!("{why}; "));
            Some(why + "a request starts another")
        }
        _ => None,
    }
}

/// Returns what tells a job from others of its name.
fn about(job: &JobSummary) -> String {
    if job.kind().serves() && job.phase == JobPhase::Running {
        return "answers requests".into();
    }
    if job.kind().makes_scores() { scores(job) } else { keys(job) }
}

fn remark(job: &JobSummary, now_ms: u64) -> String {
    let remark = match (about(job), reason(job, now_ms)) {
        (about, None) => about,
        (about, Some(reason)) if about.is_empty() || job.sweep.is_some() => reason,
        (about, Some(reason)) => format!("{about}; {reason}"),
    };
    let parts = [remark].into_iter().filter(|it| !it.is_empty()).chain(annotation(job));
    Vec::from_iter(parts).join("; ")
}

impl Show for JobList<'_> {
    fn table(&self, style: Style) -> String {
        let measures = MeasureColumns::of(self.jobs);
        // The owner is shown only if it differs between the jobs.
        let several_users = self.jobs.iter().any(|job| job.user != self.jobs[0].user);
        let has_end = self.jobs.iter().any(|job| job.expected_end_ms.is_some());
        let mut columns = vec!["job"];
        columns.extend(several_users.then_some("user"));
        columns.extend(["?name", "phase", "?agent", ">steps"]);
        columns.extend(measures.headings().chain(has_end.then_some("?>left")));
        columns.extend(["?>time", "??model", "??>tok/s", "??>est. memory", "??>GPU-hours", "?"]);
        let mut table = Table::new(style, &columns);
        let or_dash = |text: Option<String>| Field::from(text.unwrap_or_else(|| "–".into()));
        for (job, name) in self.jobs.iter().zip(listed_names(self.jobs, style)) {
            let measured = matches!(job.phase, JobPhase::Running | JobPhase::Succeeded);
            let speed = job.tokens_per_second.filter(|speed| measured && *speed > 0.0);
            let from = job.started_ms.unwrap_or(job.submitted_ms);
            let left = job.expected_end_ms.map(|end| since(self.now_ms, end));
            let remark = shortened(&sanitize_line(&remark(job, self.now_ms)), 100);
            let mut row: Vec<Field> = vec![job.id.to_string().into()];
            row.extend(several_users.then(|| shortened(&sanitize_line(&job.user), 20).into()));
            row.extend([name.into(), phase_field(job), or_dash(placement(job)), steps(job).into()]);
            row.extend(measures.cells(job).into_iter().map(Field::from));
            row.extend(has_end.then(|| or_dash(left)));
            row.extend([
                since(from, job.ended_ms.unwrap_or(self.now_ms)).into(),
                or_dash(job.model_name.as_deref().map(short_name)),
                number(speed, 0).into(),
                job.vram_bytes_needed.to_string().into(),
                or_dash((job.gpu_ms > 0).then(|| gpu_hours(job.gpu_ms))),
                Field::new(remark, Colour::Quiet),
            ]);
            table.row_of(row);
        }
        let text = table.text("no jobs; `fleetune submit RECIPE` sends one");
        let width = style.width.filter(|_| !table.shows_last_column());
        let remarks = width.map(|width| self.remarks(width.into())).unwrap_or_default();
        if remarks.is_empty() { text } else { format!("{text}\n\n{}", remarks.join("\n")) }
    }

    fn json(&self) -> Value {
        self.jobs.iter().map(job_line).collect()
    }

    fn quiet(&self) -> String {
        self.jobs.iter().map(|job| job.id.to_string()).collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::tests::views;

    fn job(name: &str, sweep: Option<&str>, rate: &str) -> JobSummary {
        let mut job = views::summaries().remove(0);
        job.name = name.into();
        job.sweep = sweep.map(String::from);
        job.sweep_keys = [("learning_rate".into(), rate.into()), ("r".into(), "8".into())].into();
        job
    }

    #[test]
    fn a_trial_gives_up_its_name_before_its_values() {
        let jobs =
            [job("rates-1", Some("rates"), "0.0001"), job("rates-2", Some("rates"), "0.0003")];
        for (width, expected) in [
            (32, "learning_rate=0.0003 r=8 rates-2"),
            (19, "lr=3e-4 r=8 rates-2"),
            (18, "lr=3e-4 r=8"),
            (6, "3e-4"),
        ] {
            assert_eq!(job_labels(&jobs.each_ref(), width, &Wording::default())[1], expected);
        }
    }

    #[test]
    fn trials_of_two_sweeps_with_the_same_values_get_their_names() {
        let jobs = ["rates", "again"].map(|it| job(&format!("{it}-1"), Some(it), "0.0001"));
        assert_eq!(job_labels(&jobs.each_ref(), 16, &Wording::default()), ["rates-1", "again-1"]);
    }

    #[test]
    fn in_a_pipe_a_long_name_keeps_its_beginning() {
        let jobs = [1, 2].map(|n| job(&format!("a-very-long-name-of-a-long-sweep-{n}"), None, "1"));
        assert_eq!(listed_names(&jobs, Style::PLAIN), ["a-very-long-name-of-a-long-…"; 2]);
    }

    #[test]
    fn long_values_are_told_apart_only_at_a_terminal() {
        let mut jobs = ["0.1", "0.2"].map(|rate| job("rates-1", Some("rates"), rate));
        for job in &mut jobs {
            job.sweep_keys.insert("gradient_accumulation_steps".into(), "128".into());
        }
        let terminal = Style { width: Some(120), ..Style::PLAIN };
        assert_eq!(
            listed_values(&jobs, terminal),
            ["accum=128 lr=0.1 r=8", "accum=128 lr=0.2 r=8"]
        );
        assert_eq!(
            listed_values(&jobs, Style::PLAIN),
            ["gradient_accumulation_steps=128 learning_rate=0…"; 2]
        );
    }

    #[test]
    fn other_jobs_keep_a_part_of_their_name() {
        let jobs = ["0.0001", "0.0003"].map(|rate| job("captain-of-the-ship", None, rate));
        let labels = job_labels(&jobs.each_ref(), 16, &Wording::default());
        assert_eq!(labels, ["captain… lr=1e-4", "captain… lr=3e-4"]);
    }

    #[test]
    fn a_narrow_list_keeps_the_ends_of_names_that_differ_there() {
        let jobs = ["a-long-name-of-a-sweep-1", "a-long-name-of-a-sweep-2"]
            .map(|it| job(it, Some("a"), "1"));
        let table = JobList::new(&jobs).table(Style { width: Some(80), ..Style::PLAIN });
        assert!(table.contains("a-long-…-sweep-2"), "{table}");
    }
}
