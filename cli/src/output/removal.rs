//! Removed jobs and the disk space that this frees.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::{JobId, Removal, job_ranges};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::{Field, Section, Show, Style, Table, numbered_jobs, sanitize_line, shortened, to_json};

/// Owner of a job, and the signs that somebody values its result.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct JobMarks {
    pub(crate) user: String,
    pub(crate) tags: Vec<String>,
    pub(crate) readers: Vec<String>,
    /// Sweep whose best trial, or a seed of whose best group, the job is.
    pub(crate) best_of: Option<String>,
    #[serde(rename = "served")]
    pub(crate) is_served: bool,
}

/// Jobs in groups with equal marks, in the order of their first jobs.
#[derive(Debug, Default)]
pub(crate) struct JobGroups(Vec<(JobMarks, BTreeSet<JobId>)>);

impl FromIterator<(JobId, JobMarks)> for JobGroups {
    fn from_iter<I: IntoIterator<Item = (JobId, JobMarks)>>(jobs: I) -> Self {
        let mut groups: BTreeMap<JobMarks, BTreeSet<JobId>> = BTreeMap::new();
        for (id, marks) in jobs {
            groups.entry(marks).or_default().insert(id);
        }
        let mut groups = Vec::from_iter(groups);
        groups.sort_by_key(|(_, jobs)| jobs.first().copied());
        Self(groups)
    }
}

impl JobGroups {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn jobs(&self) -> BTreeSet<JobId> {
        self.0.iter().flat_map(|(_, jobs)| jobs).copied().collect()
    }

    /// Returns a row for each group. Every column stays on a narrow terminal.
    pub(crate) fn table(&self, style: Style) -> String {
        let cell = |text: &str| if text.is_empty() { "–".into() } else { sanitize_line(text) };
        let mut table =
            Table::new(style, &["jobs", "user", "best of", "readers", "served", "tags"]);
        for (marks, jobs) in &self.0 {
            let row = [
                shortened(&job_ranges(jobs), 40),
                cell(&marks.user),
                cell(marks.best_of.as_deref().unwrap_or_default()),
                cell(&marks.readers.join(", ")),
                cell(if marks.is_served { "yes" } else { "" }),
                cell(&marks.tags.join(", ")),
            ];
            table.row(row.map(Field::from));
        }
        table.text("")
    }

    fn json(&self) -> Vec<GroupJson<'_>> {
        self.0.iter().map(|(marks, jobs)| GroupJson { jobs, marks }).collect()
    }
}

/// Names what a removal takes, such as "the files of jobs 3-5".
pub(crate) fn removed_part(jobs: &BTreeSet<JobId>, jobs_stay: bool) -> String {
    let files = if jobs_stay { "the files of " } else { "" };
    format!("{files}{}", numbered_jobs(jobs.len(), &shortened(&job_ranges(jobs), 60)))
}

/// Removed jobs, or jobs whose files were removed.
pub(crate) struct Removed {
    pub(crate) removal: Removal,
    pub(crate) dry_run: bool,
    /// `true` if only the files were removed.
    pub(crate) jobs_stay: bool,
    /// Owners and marks of the jobs of a dry run.
    pub(crate) groups: Option<JobGroups>,
    /// Selected jobs that stay because somebody values their results.
    pub(crate) kept: JobGroups,
}

impl Show for Removed {
    fn table(&self, style: Style) -> String {
        let Removal { jobs, bytes_freed } = &self.removal;
        if jobs.is_empty() {
            return "nothing to remove".into();
        }
        let what = removed_part(jobs, self.jobs_stay);
        if self.dry_run {
            let groups = self.groups.iter().filter(|it| !it.is_empty());
            let table: String = groups.map(|it| format!("\n\n{}", it.table(style))).collect();
            return format!(
                "would remove {what} and free {bytes_freed}; nothing was removed{table}"
            );
        }
        let stays = match (self.jobs_stay, jobs.len() == 1) {
            (false, _) => "",
            (true, true) => "; the job and its log stay",
            (true, false) => "; the jobs and their logs stay",
        };
        format!("removed {what}, which frees {bytes_freed}{stays}")
    }

    fn json(&self) -> Value {
        to_json(&RemovedJson {
            jobs: &self.removal.jobs,
            bytes_freed: self.removal.bytes_freed.0,
            dry_run: self.dry_run,
            kept: self.kept.json(),
            groups: self.groups.as_ref().map(JobGroups::json),
        })
    }

    fn quiet(&self) -> String {
        self.removal.jobs.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    }
}

pub(crate) const REMOVALS: Section = Section::of::<RemovedJson<'_>>("### Removals");

/// The commands that remove jobs or their files print one object.
#[derive(Serialize, JsonSchema)]
struct RemovedJson<'a> {
    /// `jobs`, `bytes_freed`: The jobs, and the disk space that this frees.
    jobs: &'a BTreeSet<JobId>,
    bytes_freed: u64,
    /// True if nothing was really removed.
    dry_run: bool,
    /// The selected jobs that [stay without `--yes`](job-rules.md#removals), as in `groups`.
    #[schemars(with = "Value")]
    kept: Vec<GroupJson<'a>>,
    /// Only in a dry run, the jobs in groups. Each has its `jobs`, their owner as `user`, their
    /// `tags` and `readers`, whether they are being `served`, and as `best_of` the sweep whose best
    /// trial they are, or `null`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Value")]
    groups: Option<Vec<GroupJson<'a>>>,
}

#[derive(Serialize)]
struct GroupJson<'a> {
    jobs: &'a BTreeSet<JobId>,
    #[serde(flatten)]
    marks: &'a JobMarks,
}

#[cfg(test)]
mod tests {
    use fleetune_shared::ByteSize;
    use serde_json::json;

    use super::*;

    #[test]
    fn removal_lists_removed_kept_and_freed() {
        let removal =
            Removal { jobs: [3, 4, 5, 8].map(JobId).into(), bytes_freed: ByteSize(3 << 30) };
        let formatted = |dry_run, jobs_stay| {
            let kept = JobGroups::default();
            Removed { removal: removal.clone(), dry_run, jobs_stay, groups: None, kept }
                .table(Style::PLAIN)
        };
        assert_eq!(formatted(false, false), "removed jobs 3-5 8, which frees 3.00 GiB");
        assert_eq!(
            formatted(false, true),
            "removed the files of jobs 3-5 8, which frees 3.00 GiB; the jobs and their logs stay"
        );
        assert_eq!(
            formatted(true, false),
            "would remove jobs 3-5 8 and free 3.00 GiB; nothing was removed"
        );
    }

    #[test]
    fn a_dry_run_names_owners_and_tags_once_for_equal_jobs() {
        let plain = |user: &str| JobMarks { user: user.into(), ..JobMarks::default() };
        let (tags, readers) = (vec!["prod".into()], vec!["ann".into()]);
        let best =
            JobMarks { tags, readers, best_of: Some("lr".into()), is_served: true, ..plain("bob") };
        let jobs = [(3, plain("bob")), (4, best), (5, plain("bob")), (6, plain("a\u{1b}"))];
        let groups = JobGroups::from_iter(jobs.map(|(id, marks)| (JobId(id), marks)));
        let removal = Removal { jobs: groups.jobs(), bytes_freed: ByteSize(3 << 30) };
        let (groups, kept) = (Some(groups), JobGroups::default());
        let removed = Removed { removal, dry_run: true, jobs_stay: false, groups, kept };
        let table = removed.table(Style::PLAIN);
        let words = |line: &str| Vec::from_iter(line.split_whitespace()).join(" ");
        let rows = Vec::from_iter(table.lines().skip(3).map(words));
        assert_eq!(rows, ["3 5 bob – – – –", "4 bob lr ann yes prod", r"6 a\u{1b} – – – –"]);
        let group = json!({
            "jobs": [4], "user": "bob", "tags": ["prod"], "readers": ["ann"], "best_of": "lr",
            "served": true,
        });
        assert_eq!(removed.json()["groups"][1], group);
    }
}
