//! `fleetune compare`.

use std::path::{Path, PathBuf};

use clap::Args;
use fleetune_proto::Client;
use fleetune_proto::routes::messages::CompareRequest;
use fleetune_scheduler::compare::order::group_order_note;
use fleetune_scheduler::compare::scored::{compare_scored, test_contest};
use fleetune_scheduler::compare::short_table::ShortTable;
use fleetune_scheduler::compare::study::Study;
use fleetune_scheduler::compare::{Comparison, Order, name_jobs, to_csv};
use fleetune_shared::registry::ModelRef;
use fleetune_shared::{JobId, JobLookup, JobRef};

use crate::Failure;
use crate::commands::options::length::Length;
use crate::commands::options::overwrite::{NO_INPUTS, OverwriteArgs};
use crate::commands::options::wording::{WordingArgs, warn_of_unused};
use crate::context::Context;
use crate::fleet::{
    Compared, Selected, Selector, reference_unless_job, scored_jobs, scored_versions, sweep_name,
    test_differences,
};
use crate::output::{ComparisonReport, Mode, Output, Wording, sanitize, sanitize_line};

/// Compare jobs or the trials of a sweep: keys that differ, validation metrics, GPU-hours.
///
/// It lists training jobs, best first, and gives the mean and standard deviation of jobs that
/// differ only by `seed`. Equal values go by validation loss. The trials of one sweep have the order
/// of `sweep show`.
///
/// Test scores get a table of their own, with a row for each configuration, each base and the trivial
/// answer. The best configuration is tested against the next ones over their seeds.
///
/// A name stands for all your jobs of that name or all trials of a sweep, and `last` for your last
/// training. For a stopped job whose kept weights were not evaluated, it takes the evaluation
/// before them. For a cancelled or failed job, it takes the last evaluation up to the checkpoint.
///
/// The ranking metric is that of the job's result, or of the last checkpoint of a cancelled or
/// failed job; `*` marks a value from an evaluation before the step of those weights. BEST@STEP is
/// the best value of any evaluation; of equal values, it has the step of the best weights, or else
/// the first. STATUS is the phase, or `stopped`. GPU-H is the hours for which the job had a GPU,
/// and `CPU` says that a CPU stood in.
///
/// The recipe keys that differ follow, with `–` for one that is not set, and then every `eval_*`
/// score, the scores of `eval --fleet` and the last `train_loss`. Metrics that only describe a run,
/// such as lengths, are in `--csv` and JSON. A narrow terminal omits columns, and says which.
///
/// An absent key equals its default. Models, adapters and data are compared by content, so a copy
/// is no difference and an edited file appears as `rows.jsonl#3f2a1c`. `name`, `priority`, `notify`
/// and the keys that choose a GPU are not compared. With `--output quiet`, the first line is the
/// number of the best job.
///
/// If the values of the usual metric are not comparable, the largest test that the jobs share ranks
/// them. Without one they are in the order of their numbers, and `--output quiet` fails.
///
/// `model:NAME@2` or `model:NAME@ALIAS` is a registered version, and `model:NAME` all versions of that
/// name. The table then has the test and validation scores of each version and job, without recipe
/// keys and seeds. It needs neither the jobs of the versions nor the right to read them. The best is tested
/// against the next ones if you can read their evaluation jobs. The largest common test ranks them, `--sort` takes a metric or `name`, and
/// `--output quiet` prints references such as `model:NAME@2` and `job:7`.
#[derive(Debug, Args)]
pub(crate) struct Compare {
    /// Jobs such as 7, 3-5, last or a name, which means all your jobs of that name; a single name is
    /// a sweep, if there is one; or versions such as model:NAME@2
    #[arg(value_name = "JOB", required_unless_present = "sweep")]
    jobs: Vec<JobRef>,
    /// The trials of this sweep, or of the `last` one; may be given several times
    #[arg(long, value_name = "NAME")]
    sweep: Vec<String>,
    /// Rank by this metric [default: that of the sweep, `metric_for_best_model`, or `eval_loss`]
    ///
    /// `exact_match` ranks by the validation set, and `exact_match@test.csv` by the newest
    /// `eval --fleet` on that file. Evaluations with options such as `--limit` or `--sample` get
    /// other columns. To list the rows behind such a column, give `fleetune answers` the evaluation
    /// jobs.
    #[arg(long, value_name = "NAME")]
    metric: Option<String>,
    /// Order the rows by a metric, a recipe key, job, name, steps or gpu_hours; with versions, by a
    /// metric or name
    #[arg(long, value_name = "COLUMN")]
    sort: Option<String>,
    /// Write all columns as CSV: to FILE, or else to stdout
    ///
    /// The file has all digits, and ends with `tags` and `note`. A
    /// metric has NAME_step, NAME_best and NAME_best_step beside it, NAME_mark if a test score has a mark,
    /// and with several seeds NAME_n,
    /// NAME_mean and NAME_std. Text that a spreadsheet would run as a formula gets a leading `'`;
    /// JSON output has it unchanged.
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "-", group = "format")]
    csv: Option<PathBuf>,
    /// Write the short table of means and deviations as Markdown: to FILE, or else to stdout
    ///
    /// It has a row for each configuration and each baseline, and the test scores, or without any
    /// the ranking metric.
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "-", group = "format")]
    markdown: Option<PathBuf>,
    /// Write that table as LaTeX, as a `tabular` that needs no package
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "-", group = "format")]
    latex: Option<PathBuf>,
    #[command(flatten)]
    overwrite: OverwriteArgs,
    #[command(flatten)]
    wording: WordingArgs,
    #[command(flatten)]
    length: Length,
}

/// Format of a file that the command writes.
#[derive(Clone, Copy, Debug)]
enum Export {
    Csv,
    Markdown,
    Latex,
}

impl Export {
    fn flag(self) -> String {
        format!("--{self:?}").to_lowercase()
    }

    /// Returns the bytes of the file.
    fn content(
        self,
        comparison: &Comparison,
        study: &Study,
        wording: &Wording,
    ) -> Result<Vec<u8>, Failure> {
        let table = || {
            ShortTable::for_export(comparison, study, wording)
                .map_err(|why| Failure::new("not_found", why))
        };
        match self {
            Self::Csv => to_csv(comparison).map_err(|error| Failure::new("io", error.to_string())),
            Self::Markdown => Ok(table()?.markdown().into_bytes()),
            Self::Latex => Ok(table()?.latex().into_bytes()),
        }
    }
}

impl Compare {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let output = &context.output;
        let exports = [
            (Export::Csv, &self.csv),
            (Export::Markdown, &self.markdown),
            (Export::Latex, &self.latex),
        ];
        let export =
            exports.into_iter().find_map(|(format, file)| Some((format, file.as_deref()?)));
        if let Some((format, file)) = export {
            refuse_job_as_file(format, file)?;
        }
        if self.wording.is_given() && self.markdown.is_none() && self.latex.is_none() {
            return Err(Failure::usage("--label and --digits change only the table for a paper")
                .hint("add `--latex` or `--markdown`"));
        }
        let client = context.client()?;
        let (mut versions, mut jobs) = (Vec::new(), Vec::new());
        for job in &self.jobs {
            match Box::pin(reference_unless_job(&client, &job.to_string())).await? {
                Some(reference) => versions.push(reference),
                None => jobs.push(job),
            }
        }
        let request = self.request(&client, &jobs).await?;
        let compared: Compared = if versions.is_empty() {
            // The short table has no order of jobs, and needs no warning about it.
            let is_short = matches!(export, Some((Export::Markdown | Export::Latex, file)) if file == Path::new("-"));
            let sort = self.sort.clone().or_else(|| is_short.then(|| "job".into()));
            let ordered = CompareRequest { metric: self.metric.clone(), sort, ..request.clone() };
            client.compare(&ordered).await?
        } else {
            if export.is_some_and(|(_, file)| ModelRef::prefixed(&file.to_string_lossy()).is_some())
            {
                return Err(Failure::usage("expected a file, found a model")
                    .hint("name the models first, and then the file, as in `--csv FILE`"));
            }
            Box::pin(self.with_versions(&client, &versions, &request, output)).await?.into()
        };
        // A script takes the first line for the best.
        let prints_order = output.mode == Mode::Quiet && export.is_none() && self.sort.is_none();
        if prints_order && !compared.comparison.is_ranked() {
            let why = sanitize_line(&compared.comparison.warnings.join("; "));
            return Err(
                Failure::new("refused", why).hint("`--sort job` lists them without a ranking")
            );
        }
        let study = compared.study();
        let omissions = study.omissions(&compared.comparison);
        let Compared { mut comparison, columns, warnings_brief, .. } = compared;
        let all = comparison.jobs.len();
        comparison.jobs.truncate(self.rows(all, Mode::Json));
        if let Some((format, file)) = export {
            let wording = self.wording.wording();
            let content = format.content(&comparison, &study, &wording)?;
            write_export((format, file), self.overwrite, &content, output)?;
            warn_of_unused(&wording, output);
        }
        if export.is_none_or(|(_, file)| file != Path::new("-")) {
            comparison.jobs.truncate(self.rows(all, output.mode));
            if output.mode == Mode::Table {
                comparison
                    .metrics
                    .sort_by_key(|it| columns.iter().position(|name| *name == it.name));
            }
            // An order is that of the jobs, which the brief form leaves out.
            let output = output.verbose_if(self.sort.is_some() || self.metric.is_some());
            output.show(&ComparisonReport { comparison: &comparison, study: &study })?;
            let more = all - comparison.jobs.len();
            if more > 0 {
                let rows = if comparison.has_versions { "them" } else { "every job" };
                output.note(&format!("{more} more; `--all` lists {rows}"));
            }
        }
        // A script that takes the first id must also learn that jobs are missing from the ranking.
        let notes = Output::new(Mode::Table);
        let is_short_table = matches!(export, Some((Export::Markdown | Export::Latex, _)));
        for warning in warnings_brief.iter().chain(omissions.iter().filter(|_| is_short_table)) {
            let is_about = |sweep: &String| *warning == group_order_note(sweep, &comparison.metric);
            if request.sweeps.iter().any(is_about) {
                output.aside(&sanitize_line(warning));
            } else {
                notes.warn(&sanitize_line(warning));
            }
        }
        if warnings_brief.len() < comparison.warnings.len() && output.mode == Mode::Table {
            output.aside("`--json` has the test of the best job against each of the next ones");
        }
        Ok(())
    }

    /// Compares `versions` with each other, and with the jobs and sweeps of `request`.
    async fn with_versions(
        &self,
        client: &Client,
        versions: &[ModelRef],
        request: &CompareRequest,
        output: &Output,
    ) -> Result<Comparison, Failure> {
        let mut all = scored_versions(client, versions).await?;
        let (mut known, mut left_out) = (Vec::new(), Vec::new());
        if !request.jobs.is_empty() || !request.sweeps.is_empty() {
            let compared: Compared = client.compare(request).await?;
            all.extend(scored_jobs(client, &compared).await?);
            left_out.extend(request.jobs.iter().copied().map(JobId));
            left_out.retain(|id| compared.comparison.jobs.iter().all(|row| row.job() != Some(*id)));
            known = compared.comparison.metrics;
        }
        let order = Order { metric: self.metric.clone(), sort: self.sort.clone() };
        let mut comparison = compare_scored(&all, &known, &order)
            .map_err(|why| Failure::usage(&sanitize_line(&why.to_string())))?;
        if !left_out.is_empty() {
            let why = "only training jobs that you may read are compared";
            comparison.warnings.insert(0, format!("left out {}: {why}", name_jobs(&left_out)));
        }
        if let Some(contest) = test_contest(&all, &comparison) {
            let findings = Box::pin(test_differences(client, &contest)).await?;
            for finding in &findings.significant {
                output.note(&sanitize_line(finding));
            }
            comparison.warnings.extend(findings.warnings);
        }
        Ok(comparison)
    }

    /// Returns how many of `all` rows an output has.
    fn rows(&self, all: usize, mode: Mode) -> usize {
        self.length.limit(mode).map_or(all, |limit| all.min(limit as usize))
    }

    /// Returns the request for `jobs` and the sweeps, in the default order.
    async fn request(&self, client: &Client, jobs: &[&JobRef]) -> Result<CompareRequest, Failure> {
        let mut request = CompareRequest::default();
        for name in &self.sweep {
            request.sweeps.push(sweep_name(client, name).await?);
        }
        let is_single = jobs.len() == 1 && self.sweep.is_empty();
        for &job in jobs {
            let is_name = job.plain_name().is_some() && job.weights().is_none();
            let read = if is_single && is_name { Selector::of_result } else { Selector::of_job };
            match read(job.clone()).compared(client).await? {
                Selected::Jobs(ids) | Selected::Named(ids) => {
                    request.jobs.extend(ids.iter().map(|id| id.0));
                }
                Selected::Last(job) => request.jobs.push(job.id.0),
                Selected::Sweep(sweep) => request.sweeps.push(sweep.name.clone()),
            }
        }
        Ok(request)
    }
}

/// Writes an export to a file, or for `-` to stdout.
fn write_export(
    (format, file): (Export, &Path),
    overwrite: OverwriteArgs,
    content: &[u8],
    output: &Output,
) -> Result<(), Failure> {
    if file == Path::new("-") {
        let text = String::from_utf8_lossy(content).into_owned();
        let is_terminal = output.style().width.is_some();
        return output.raw(&if is_terminal { sanitize(&text.replace("\r\n", "\n")) } else { text });
    }
    let write = || std::fs::write(file, content).map_err(|error| Failure::io(file, &error));
    overwrite.file(&format.flag(), file, NO_INPUTS)?.write_in_place(output, write)?;
    output.note(&sanitize_line(&format!("wrote {}", file.display())));
    Ok(())
}

/// Refuses `--csv 3 4 5`, which would write jobs 4 and 5 to the file `3`.
fn refuse_job_as_file(format: Export, file: &Path) -> Result<(), Failure> {
    let (flag, name) = (format.flag(), file.to_string_lossy());
    if name.parse::<JobRef>().is_ok_and(|job| !matches!(job.target(), JobLookup::Named(_))) {
        let message = format!("{flag} {name}: expected a file, found a job");
        return Err(Failure::usage(&message).hint(format!("write `{flag}` after the jobs")));
    }
    Ok(())
}
