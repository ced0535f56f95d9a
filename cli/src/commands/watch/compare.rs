//! `fleetune compare`.

use std::path::{Path, PathBuf};

use clap::Args;
use fleetune_proto::Client;
use fleetune_proto::v1::CompareRequest;
use fleetune_scheduler::compare::to_csv;
use fleetune_shared::{JobLookup, JobRef};

use crate::Failure;
use crate::commands::options::length::Length;
use crate::context::Context;
use crate::fleet::{Compared, Selected, Selector, find_sweep};
use crate::output::{ComparisonReport, Mode, Output, ShortTable, sanitize, sanitize_line};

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
/// metric, the scores of `eval --fleet` and the last `train_loss`. A narrow terminal omits columns,
/// and says which.
///
/// An absent key equals its default. Models, adapters and data are compared by content, so a copy
/// is no difference and an edited file appears as `rows.jsonl#3f2a1c`. `name`, `priority`, `notify`
/// and the keys that choose a GPU are not compared. With `--output quiet`, the first line is the
/// number of the best job.
#[derive(Debug, Args)]
pub(crate) struct Compare {
    /// Jobs such as 7, 3-5, last or a name, which means all your jobs of that name; a single name is
    /// a sweep, if there is one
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
    /// Order the rows by a metric, a recipe key, job, name, steps or gpu_hours
    #[arg(long, value_name = "COLUMN")]
    sort: Option<String>,
    /// Write all columns as CSV: to FILE, or else to stdout
    ///
    /// An existing file is replaced. The file has all digits, and ends with `tags` and `note`. A
    /// metric has NAME_step, NAME_best and NAME_best_step beside it, and with several seeds NAME_n,
    /// NAME_mean and NAME_std. Text that a spreadsheet would run as a formula gets a leading `'`;
    /// JSON output has it unchanged.
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "-", group = "format")]
    csv: Option<PathBuf>,
    /// Write the short table of means and deviations as Markdown: to FILE, or else to stdout
    ///
    /// It has a row for each configuration and each baseline, and the test scores, or without any
    /// the ranking metric. An existing file is replaced.
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "-", group = "format")]
    markdown: Option<PathBuf>,
    /// Write that table as LaTeX, as a `tabular` that needs no package
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "-", group = "format")]
    latex: Option<PathBuf>,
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
        // The short table has no order of jobs, and needs no warning about it.
        let is_short = matches!(export, Some((Export::Markdown | Export::Latex, file)) if file == Path::new("-"));
        let sort = self.sort.clone().or_else(|| is_short.then(|| "job".into()));
        let compared = self.fetch(&context.client()?, sort).await?;
        let study = compared.study();
        let omissions = study.omissions(&compared.comparison);
        let Compared { mut comparison, columns, warnings_brief, .. } = compared;
        let all = comparison.jobs.len();
        let rows = |mode| self.length.limit(mode).map_or(all, |limit| all.min(limit as usize));
        comparison.jobs.truncate(rows(Mode::Json));
        let content = |format| match format {
            Export::Csv => {
                to_csv(&comparison).map_err(|error| Failure::new("io", error.to_string()))
            }
            _ if study.configurations.is_empty() => Err(Failure::new(
                "not_found",
                format!("no complete job has a value of `{}` yet", study.columns[0]),
            )),
            Export::Markdown => Ok(ShortTable::of(&study).markdown().into_bytes()),
            Export::Latex => Ok(ShortTable::of(&study).latex().into_bytes()),
        };
        match export {
            Some((format, file)) if file == Path::new("-") => {
                let text = String::from_utf8_lossy(&content(format)?).into_owned();
                let is_terminal = output.style().width.is_some();
                output.raw(&if is_terminal {
                    sanitize(&text.replace("\r\n", "\n"))
                } else {
                    text
                })?;
            }
            export => {
                if let Some((format, file)) = export {
                    std::fs::write(file, content(format)?)
                        .map_err(|error| Failure::io(file, &error))?;
                    output.note(&sanitize_line(&format!("wrote {}", file.display())));
                }
                comparison.jobs.truncate(rows(output.mode));
                if output.mode == Mode::Table {
                    comparison
                        .metrics
                        .sort_by_key(|it| columns.iter().position(|name| *name == it.name));
                }
                output.show(&ComparisonReport { comparison: &comparison, study: &study })?;
                if rows(output.mode) < all {
                    let more = all - rows(output.mode);
                    output.note(&format!("{more} more; `--all` lists every job"));
                }
            }
        }
        // A script that takes the first id must also learn that jobs are missing from the ranking.
        let notes = Output::new(Mode::Table);
        let warnings = warnings_brief.as_ref().unwrap_or(&comparison.warnings);
        let is_short_table = matches!(export, Some((Export::Markdown | Export::Latex, _)));
        for warning in warnings.iter().chain(omissions.iter().filter(|_| is_short_table)) {
            notes.warn(&sanitize_line(warning));
        }
        if warnings.len() < comparison.warnings.len() && output.mode == Mode::Table {
            output.note("`--json` has the test of the best job against each of the next ones");
        }
        Ok(())
    }

    async fn fetch(&self, client: &Client, sort: Option<String>) -> Result<Compared, Failure> {
        let metric = self.metric.clone();
        let mut request = CompareRequest { metric, sort, ..CompareRequest::default() };
        // The comparison warns of a later sweep with the same name.
        for name in &self.sweep {
            request.sweeps.push(find_sweep(client, name).await?.name);
        }
        let is_single = self.jobs.len() == 1 && self.sweep.is_empty();
        for job in &self.jobs {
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
        Ok(client.compare(&request).await?)
    }
}

/// Refuses `--csv 3 4 5`, which would write jobs 4 and 5 to the file `3`.
fn refuse_job_as_file(format: Export, file: &Path) -> Result<(), Failure> {
    let (flag, name) = (format!("--{format:?}").to_lowercase(), file.to_string_lossy());
    if name.parse::<JobRef>().is_ok_and(|job| !matches!(job.target(), JobLookup::Named(_))) {
        let message = format!("{flag} {name}: expected a file, found a job");
        return Err(Failure::usage(&message).hint(format!("write `{flag}` after the jobs")));
    }
    Ok(())
}
