//! Course of every removal: the plan, the question at a terminal, the request and its report.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use clap::Args;
use fleetune_proto::client::Remarks;
use fleetune_proto::internal::ReadsJobs;
use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::internal::Importances;
use fleetune_shared::view::JobFilter;
use fleetune_shared::{JobId, JobSelection, Removal, job_ranges};

use super::plan::{Plan, Ranking, doubts};
use crate::Failure;
use crate::commands::question::Question;
use crate::fleet::TypedName;
use crate::output::{JobGroups, Mode, Output, Removed, removed_part, sanitize_line};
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
    /// Ask no question
    ///
    /// A command that you type at a terminal asks before it takes a result that is a sweep's best,
    /// tagged or shared, unless you name that job alone. It also asks before it follows a name with
    /// several meanings. A command in a script, in a pipe or with `--output json` never asks.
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
        let may_ask = !yes && !dry_run && terminal::is_typed(output);
        let shows_groups = dry_run && output.mode != Mode::Quiet;
        let needs_plan = may_ask || shows_groups || keep_best.is_some();
        let (mut removal, remarks) =
            self.send(client, &self.selection, dry_run || needs_plan).await?;
        remarks.iter().for_each(|remark| output.note(remark));
        note_skipped(&self.selection.jobs, &removal, output);
        let mut plan = Plan::default();
        if needs_plan {
            plan = Box::pin(plan_of(client, &removal.jobs)).await?;
        }
        let mut jobs = removal.jobs.clone();
        if let Some(count) = keep_best {
            if plan.jobs.len() < jobs.len() {
                let why = "--keep-best cannot read all selected jobs; nothing was removed";
                return Err(
                    Failure::new("refused", why).hint("try again, or upgrade an old coordinator")
                );
            }
            let (spared, notes) = plan.spare_best(count.get());
            notes.iter().for_each(|note| output.note(note));
            jobs.retain(|id| !spared.contains(id));
        }
        if jobs.is_empty() {
            // A selection without jobs would match every job.
            removal = Removal::default();
        } else if needs_plan && (!dry_run || jobs != removal.jobs) {
            if may_ask {
                Box::pin(self.confirm(client, &plan, &jobs, output)).await?;
            }
            // Jobs that have ended since the plan was made are not taken unseen.
            let planned = JobSelection { jobs, ..self.selection.clone() };
            let later;
            (removal, later) = self.send(client, &planned, dry_run).await?;
            later.iter().filter(|it| !remarks.contains(it)).for_each(|it| output.note(it));
            note_skipped(&planned.jobs, &removal, output);
        }
        let groups = dry_run.then(|| plan.groups());
        output.show(&Removed { removal, dry_run, jobs_stay: self.jobs_stay, groups })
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

    /// Asks if the plan gives a reason to. Returns an error unless the answer is yes.
    async fn confirm(
        &self,
        client: &Client,
        plan: &Plan,
        jobs: &BTreeSet<JobId>,
        output: &Output,
    ) -> Result<(), Failure> {
        let mut ambiguous = Vec::new();
        for name in &self.names {
            ambiguous.extend(name.if_ambiguous(client).await?);
        }
        let is_meant = self.is_single && ambiguous.is_empty();
        let valued = if is_meant { JobGroups::default() } else { plan.valued() };
        let doubts = doubts(&valued, &ambiguous);
        if doubts.is_empty() {
            return Ok(());
        }
        doubts.iter().for_each(|doubt| output.note(doubt));
        if !valued.is_empty() {
            output.note(&valued.table(output.style_notes()));
        }
        let question = Question {
            text: format!("Remove {}?", removed_part(jobs, self.jobs_stay)),
            action: "removal",
            done: "removed",
            alternative: valued
                .has_best()
                .then_some("--keep-best 1 keeps the best trial of each sweep"),
        };
        question.require_yes(output).await
    }
}

/// Reads the jobs of a removal, and the rankings of their sweeps.
async fn plan_of(client: &Client, ids: &BTreeSet<JobId>) -> Result<Plan, Failure> {
    let jobs = client.views().readable_jobs(&Vec::from_iter(ids.iter().copied())).await?;
    let names = BTreeSet::from_iter(jobs.iter().filter_map(|job| job.sweep.clone()));
    let mut plan = Plan { jobs, ..Plan::default() };
    for name in names {
        let places = match client.views().sweep(&name, Importances::Omitted).await {
            Err(error) if error.code == ErrorCode::NotFound => Vec::new(),
            sweep => sweep?.ranked_jobs(),
        };
        let filter = JobFilter { sweep: Some(name.clone()), results: true, ..JobFilter::default() };
        let stored = client.views().jobs(filter).await?.jobs.iter().map(|job| job.id).collect();
        plan.sweeps.insert(name, Ranking { places, stored });
    }
    Ok(plan)
}

fn note_skipped(named: &BTreeSet<JobId>, removal: &Removal, output: &Output) {
    let skipped = job_ranges(named.difference(&removal.jobs));
    if !skipped.is_empty() {
        output.note(&format!("skipped {skipped}: already removed, or not matched by the options"));
    }
}
