//! Course of every removal: the plan, the results that stay, the request and its report.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use clap::Args;
use fleetune_proto::client::Remarks;
use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::view::JobFilter;
use fleetune_shared::view_query::Importances;
use fleetune_shared::{JobId, JobSelection, Removal, job_ranges};

use super::plan::{Plan, Ranking};
use crate::Failure;
use crate::commands::question::{Question, agrees, being_served};
use crate::fleet::TypedName;
use crate::output::{JobGroups, Mode, Output, Removed, numbered_jobs, removed_part, sanitize_line};
use crate::terminal;

/// Options of all commands that remove jobs or their files.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct RemovalArgs {
    /// Keep the N best trials of each sweep
    ///
    /// These are the first complete trials of `sweep show` that still have a result. A sweep that
    /// ranks by the mean over seeds keeps all seeds of its N best groups.
    #[arg(long, value_name = "N")]
    keep_best: Option<NonZeroUsize>,
    /// Show what would be removed, with owners and tags, and how much space it would free; remove nothing
    #[arg(long)]
    dry_run: bool,
    /// Also remove results that are a sweep's best, tagged, shared or being served, and ask no question
    ///
    /// Without this flag they stay, unless you answer a question at a terminal with yes. A job that
    /// you name alone stays only while it is being served. A terminal also asks before the command
    /// follows a name with several meanings.
    #[arg(long, short)]
    yes: bool,
}

/// Removal as a command has asked for it.
pub(crate) struct RemovalRequest<'a> {
    /// An empty selection matches every job.
    pub(crate) selection: JobSelection,
    /// Names that have led to the selection.
    pub(crate) names: Vec<TypedName<'a>>,
    /// Whether the user has named one job and no more.
    pub(crate) is_single: bool,
    /// Whether only the files are removed.
    pub(crate) jobs_stay: bool,
    pub(crate) args: RemovalArgs,
}

impl RemovalRequest<'_> {
    /// Removes the selected jobs or their files, and reports that.
    pub(crate) async fn run(self, client: &Client, output: &Output) -> Result<(), Failure> {
        let RemovalArgs { keep_best, dry_run, yes } = self.args;
        let shows_groups = dry_run && output.mode != Mode::Quiet;
        let needs_plan = !yes || shows_groups || keep_best.is_some();
        let (mut removal, remarks) =
            self.send(client, &self.selection, dry_run || needs_plan).await?;
        remarks.iter().for_each(|remark| output.note(remark));
        note_skipped(&self.selection.jobs, &removal.jobs, output);
        let (mut plan, mut kept) = (Plan::default(), JobGroups::default());
        if needs_plan {
            plan = Box::pin(plan_of(client, &removal.jobs)).await?;
            note_skipped(&removal.jobs, &plan.ids(), output);
            if let Some(count) = keep_best {
                plan.spare_best(count.get()).iter().for_each(|note| output.note(note));
            }
            if !yes && !plan.jobs.is_empty() {
                kept = Box::pin(self.kept(client, &plan, output)).await?;
                plan.spare(&kept.jobs());
            }
            // Only the jobs that the plan has read are taken, and none that has ended since.
            let planned = JobSelection { jobs: plan.ids(), ..self.selection.clone() };
            if planned.jobs.is_empty() {
                // A selection without jobs would match every job.
                removal = Removal::default();
            } else if !dry_run || planned.jobs != removal.jobs {
                let later;
                (removal, later) = self.send(client, &planned, dry_run).await?;
                later.iter().filter(|it| !remarks.contains(it)).for_each(|it| output.note(it));
                note_skipped(&planned.jobs, &removal.jobs, output);
            }
        }
        let groups = dry_run.then(|| plan.groups());
        output.show(&Removed { removal, dry_run, jobs_stay: self.jobs_stay, groups, kept })
    }

    /// Returns the coordinator's reply, and its remarks as printable lines.
    async fn send(
        &self,
        client: &Client,
        selection: &JobSelection,
        dry_run: bool,
    ) -> Result<(Removal, Vec<String>), Failure> {
        let request = async {
            match self.jobs_stay {
                true => client.remove_files(selection, dry_run).await,
                false => client.remove_jobs(selection, dry_run).await,
            }
        };
        let (removal, remarks) = Remarks::collect(Box::pin(request)).await;
        Ok((removal?, remarks.warnings.iter().map(|it| sanitize_line(it)).collect()))
    }

    /// Returns the jobs of a plan that stay without `--yes`, and says so.
    async fn kept(
        &self,
        client: &Client,
        plan: &Plan,
        output: &Output,
    ) -> Result<JobGroups, Failure> {
        let is_ambiguous = Box::pin(self.check_names(client, plan, output)).await?;
        let is_named_alone = self.is_single && !is_ambiguous;
        let valued = plan.valued(is_named_alone);
        if valued.is_empty() {
            return Ok(valued);
        }
        // A quiet script must learn of them too.
        let notes = if output.mode == Mode::Quiet { Output::new(Mode::Table) } else { *output };
        notes.note("these results are a sweep's best, tagged, shared or being served:");
        notes.note(&valued.table(notes.style_notes()));
        let (jobs, others) = (valued.jobs(), &plan.ids() - &valued.jobs());
        let question = if others.is_empty() {
            "Remove them?".to_owned()
        } else {
            let others = removed_part(&others, self.jobs_stay);
            format!("Either answer removes {others}, and Ctrl-C nothing. Remove these results too?")
        };
        if !self.args.dry_run && agrees(&question, output).await {
            return Ok(JobGroups::default());
        }
        let jobs = numbered_jobs(jobs.len(), &job_ranges(&jobs));
        if is_named_alone && !self.args.dry_run {
            return Err(being_served(&jobs));
        }
        notes.note(&format!("keeping {jobs}; --yes removes such results too"));
        Ok(valued)
    }

    /// Returns whether a name has several meanings. Returns an error if a person rejects the chosen one.
    async fn check_names(
        &self,
        client: &Client,
        plan: &Plan,
        output: &Output,
    ) -> Result<bool, Failure> {
        let mut ambiguous = Vec::new();
        for name in &self.names {
            ambiguous.extend(name.if_ambiguous(client).await?);
        }
        if !ambiguous.is_empty() && !self.args.dry_run && terminal::is_typed(output) {
            for name in &ambiguous {
                output.note(&format!("`{}` has several meanings", sanitize_line(name)));
            }
            let text = format!("Remove {}?", removed_part(&plan.ids(), self.jobs_stay));
            Question { text, action: "removal", done: "removed" }.require_yes(output).await?;
        }
        Ok(!ambiguous.is_empty())
    }
}

/// Reads the jobs of a removal, and the rankings of their sweeps.
async fn plan_of(client: &Client, ids: &BTreeSet<JobId>) -> Result<Plan, Failure> {
    let mut jobs = client.readable_jobs(&Vec::from_iter(ids.iter().copied())).await?;
    // A job that the list lacks counts as removed only if the coordinator says so.
    for id in ids - &jobs.iter().map(|job| job.id).collect() {
        match client.job(id).await {
            Err(error) if error.code == ErrorCode::NotFound => {}
            job => jobs.push(job?),
        }
    }
    let names = BTreeSet::from_iter(jobs.iter().filter_map(|job| job.sweep.clone()));
    let mut plan = Plan { jobs, ..Plan::default() };
    for name in names {
        let places = match client.sweep_with(&name, Importances::Omitted).await {
            Err(error) if error.code == ErrorCode::NotFound => Vec::new(),
            sweep => sweep?.ranked_jobs(),
        };
        let filter = JobFilter { sweep: Some(name.clone()), results: true, ..JobFilter::default() };
        let stored = client.jobs(filter).await?.jobs.iter().map(|job| job.id).collect();
        plan.sweeps.insert(name, Ranking { places, stored });
    }
    Ok(plan)
}

fn note_skipped(named: &BTreeSet<JobId>, taken: &BTreeSet<JobId>, output: &Output) {
    let skipped = job_ranges(named.difference(taken));
    if !skipped.is_empty() {
        output.note(&format!("skipped {skipped}: already removed, or not matched by the options"));
    }
}
