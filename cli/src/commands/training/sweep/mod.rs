//! `fleetune sweep`.

mod added_files;
mod added_values;
mod best;
mod common_rows;
mod control;
mod plot;
mod progress;
mod stage_results;
mod submission;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use fleetune_estimate::estimate_training;
use fleetune_import::read_sweep;
use fleetune_proto::client::sweep_control::sweep_spec;
use fleetune_proto::{Client, ErrorCode};
use fleetune_scheduler::sweep::Trial;
use fleetune_scheduler::sweep::trials::expand;
use fleetune_shared::ending::Ending;
use fleetune_shared::sweep_control::SweepAdjustment;
use fleetune_shared::view::JobFilter;
use fleetune_shared::view_query::{GroupFilter, GroupKind, Importances};
use fleetune_shared::{Device, Estimate, JobId, ModelSpec, Submission, SweepChange, SweepSpec};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::group::{Group, with_verb_hint};
use super::group_logs::GroupLogs;
use super::group_stop;
use super::stored_sweep::paused;
use crate::Failure;
use crate::commands::options::length::Length;
use crate::commands::options::timeout::{Timeout, needs};
use crate::commands::options::user::UserFilter;
use crate::commands::remove::RemovalArgs;
use crate::commands::submission::{Submitter, TrainingArgs, fit_storage_to_fleet};
use crate::context::Context;
use crate::fleet::{
    GroupQuery, Started, list_sweeps, require_comparable, show_sweep, show_sweeps, sweep_name, wait,
};
use crate::hub::ModelFiles;
use crate::output::{
    Mode, Output, Prediction, Show, Style, SweepTable, Table, quantity, sanitize_line, to_json,
};
use crate::recipe::{RecipeOnDisk, RecipeText, SetArgs};
use best::Best;
pub(super) use control::pause_note;
use plot::Plot;
pub(crate) use submission::{fix_changed_keys, prepare_recipe, specify};
use submission::{listed, refused};

/// Search for the best values of a recipe's keys.
///
/// List the values under `sweep` in the recipe, or as in `--set 'learning_rate=[1e-4, 3e-4]'`.
/// The coordinator chooses the trials, sizes each on its own, and compares them on the validation
/// set.
///
/// If the name is taken, the new sweep becomes `NAME-2`, and NAME then means it, while
/// `NAME:first` means the first. Before it is queued, the sweep is checked
/// with each trial that is known at its start, with every listed value, and with both ends of each
/// range. A trial that fits no GPU only gets a warning, because an agent may join before it begins.
/// A recipe with `task: generate` is refused.
///
/// With --wait, the exit status is 1 if the sweep was cancelled, if no trial is complete, or if it
/// lacks results because trials failed or fitted no GPU. A trial that diverged, was pruned or
/// cancelled, or was replaced by another draw does not change the status.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct Sweep {
    #[command(subcommand)]
    action: Option<SweepAction>,
    /// The recipe, or - for standard input; its `sweep` lists the values for each key
    #[arg(required = true)]
    recipe: Option<PathBuf>,
    #[command(flatten)]
    set: SetArgs,
    /// Take the `sweep` from this file instead, which may be a sweep configuration of W&B
    ///
    /// W&B's methods `grid`, `random` and `bayes` are translated, with the names of the parameters.
    /// Keys without a counterpart are named and refused.
    #[arg(long, value_name = "FILE")]
    sweep_file: Option<PathBuf>,
    #[command(flatten)]
    args: TrainingArgs,
}

#[derive(Debug, Subcommand)]
enum SweepAction {
    /// List sweeps, newest first
    List {
        #[command(flatten)]
        length: Length,
        #[command(flatten)]
        user: UserFilter,
    },
    /// Show a sweep's trials, best first
    Show {
        /// The sweep's name, or last
        name: String,
    },
    /// Print the logs of a sweep's trials, each under its name
    Logs {
        /// The sweep's name, or last
        name: String,
        #[command(flatten)]
        logs: GroupLogs,
    },
    /// Wait until a sweep has ended, with the exit status of `sweep --wait`
    Wait {
        /// The sweep's name, or last
        name: String,
        /// Print the steps of its trials meanwhile
        #[arg(long, short)]
        follow: bool,
        #[command(flatten)]
        timeout: Timeout,
    },
    /// Begin no more trials; those that run are not stopped
    ///
    /// Trials that are already queued continue too.
    Pause {
        /// The sweep's name, or last
        name: String,
    },
    /// Continue after a pause
    Resume {
        /// The sweep's name, or last
        name: String,
    },
    /// End a sweep early; its trials keep their weights as results
    ///
    /// The coordinator begins no more trials, and stops the others as `job stop` does. The command
    /// waits for that, but the stop also completes without it. The sweep is then listed as
    /// cancelled, with its ranking.
    ///
    /// A trial that was never evaluated gets no rank; `eval` and `adapters pull` take its job.
    ///
    /// `job resume` completes a stopped trial, which is then ranked by its new result. A stopped sweep
    /// cannot be extended. As a stage it is `cancelled`, and its pipeline fails.
    Stop {
        /// The sweep's name, or last
        name: String,
        #[command(flatten)]
        timeout: Timeout,
    },
    /// Cancel a sweep and all its trials
    Cancel {
        /// The sweep's name, or last
        name: String,
    },
    /// Remove a sweep that has ended, with the logs and results of all its trials
    Remove {
        /// The sweep's name, or last
        name: String,
        #[command(flatten)]
        args: RemovalArgs,
    },
    /// Add values or trials to a sweep, also after it has ended
    ///
    /// `--set learning_rate=1e-3` or `--set 'r=[4, 32]'` adds values to a key of a grid, and only the new
    /// combinations are trained. The coordinator has the sweep's recipe and files, so the command
    /// reads only the files that a new value names. A `max_trials` that allowed the whole grid grows
    /// with the grid, unless you set that key too.
    ///
    /// You can also name the recipe, with the earlier and the new values and with the earlier --set
    /// flags. All other keys, the files of the earlier trials, and the
    /// seeds of a mean must be as they were. The sweep keeps its priority, concurrency and choice of GPUs.
    ///
    /// Any other search takes --trials, or a larger `sweep.max_trials`. In the sweep of a pipeline, `job:STAGE` is
    /// the result of that stage.
    ///
    /// A paused sweep stays paused until you resume it. With `sweep_grow`, the trials
    /// begin only while an outer value wins.
    ///
    /// The command is refused if too few combinations are left, the sweep would have too many
    /// trials, or its budget is spent. It is also refused if the sweep was stopped or cancelled,
    /// its first trials were invalid, or its model or data was removed. Nor can you extend a `pbt`
    /// population after its first generation, or a sweep whose result a running pipeline uses.
    #[command(mut_arg("timeout", needs("wait")))]
    #[command(
        override_usage = "fleetune sweep extend [OPTIONS] <NAME> <--set KEY=VALUE|--trials N|RECIPE>"
    )]
    Extend {
        /// The sweep's name, or last
        name: String,
        /// The sweep's recipe with more values
        #[arg(required_unless_present_any = ["trials", "set"], conflicts_with = "trials")]
        recipe: Option<PathBuf>,
        #[command(flatten)]
        set: SetArgs,
        /// Number of additional trials
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1000), conflicts_with = "set")]
        trials: Option<u64>,
        /// Wait until the sweep has ended, with the exit status of `sweep --wait`
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        timeout: Timeout,
    },
    /// Set the priority of the trials that have not ended, and of all later ones
    Priority {
        /// The sweep's name, or last
        name: String,
        /// The new priority; a higher one goes first and may preempt running jobs
        #[arg(allow_negative_numbers = true)]
        priority: i32,
    },
    /// Set how many trials may run at once; those that run are not stopped
    Concurrency {
        /// The sweep's name, or last
        name: String,
        /// The new `max_concurrent`
        trials: u64,
    },
    /// Begin failed and cancelled trials again, also after the sweep has ended
    ///
    /// It includes trials that fitted no GPU, if one fits now. It repeats only as many as the sweep
    /// lacks, because other draws may have replaced them. They begin in the sweep's own turns, and
    /// `asha` and `hyperband` may prune them. Under `pbt`, a trial that has missed a generation
    /// trains alone, with its last values.
    ///
    /// The command is refused if the sweep was stopped or cancelled, its budget is spent, its model
    /// or data was removed, or a running pipeline uses its result. A pipeline that has ended keeps
    /// its results.
    #[command(mut_arg("timeout", needs("wait")))]
    Retry {
        /// The sweep's name, or last
        name: String,
        /// Wait until the sweep has ended, with the exit status of `sweep --wait`
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        timeout: Timeout,
    },
    Best(Box<Best>),
    Plot(Plot),
}

impl Sweep {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        if let Some(action) = self.action {
            return Box::pin(action.run(context)).await;
        }
        let recipe = self.recipe.ok_or_else(|| Failure::usage("a recipe is missing"))?;
        let (output, send) = (&context.output, &self.args.send);
        let mut disk =
            RecipeOnDisk::read(&recipe).map_err(|it| with_verb_hint(it, "sweep", &recipe))?;
        if let Some(path) = self.sweep_file {
            let source = RecipeText::read(&path)?;
            let (sweep, notes) = source.parse(read_sweep)?;
            disk.file.sweep = Some(sweep);
            notes.iter().for_each(|note| output.note(note));
        }
        let (submitter, spec) =
            Box::pin(checked(context, &mut disk, (&self.set, None), &self.args)).await?;
        let submission = Submission::Sweep(Box::new(spec.clone()));
        if send.dry_run {
            let mut prediction = Prediction::default();
            match context.client() {
                // Listing the trials needs no login.
                Err(Failure::Error(why)) => output.warn(&sanitize_line(&why.message)),
                client => {
                    let plans = submitter.dry_run(&client?, submission).await?;
                    for job in &plans.0 {
                        output.note(&sanitize_line(&format!("{}: {}", job.name, job.plan.summary)));
                    }
                    prediction = plans.1;
                    if let Some(text) = prediction.text_of_sweep() {
                        output.note(&text);
                    }
                }
            }
            return output.show(&Trials::of(&spec, prediction)?);
        }
        let client = context.client()?;
        let name = submitter.send(&client, submission).await?.group;
        if let Some(taken) = disk.file.name.as_ref().filter(|wanted| **wanted != name) {
            output
                .note(&format!("the name `{taken}` now means this sweep, which is `sweep:{name}`"));
        }
        if send.waits() {
            let wait = Box::pin(wait_for(&client, &name, send.follow, output));
            return send.timeout.limit(&client, wait).await;
        }
        let shown = sanitize_line(&name);
        output.result(&format!("sweep {shown} has started"), &shown, || {
            to_json(&Started::Sweep { sweep: &name })
        })?;
        output.note(&format!("`fleetune sweep show {name}` compares its trials"));
        Ok(())
    }
}

/// Checks the sweep of a recipe after the changes of the command line, and returns it with its uploads.
/// `extended` names the sweep that the recipe is to extend.
async fn checked(
    context: &Context,
    disk: &mut RecipeOnDisk,
    (set, extended): (&SetArgs, Option<&str>),
    args: &TrainingArgs,
) -> Result<(Submitter, SweepSpec), Failure> {
    let output = &context.output;
    let changes = set.changes()?.with_searched_lists(output);
    disk.change(&changes, output)?;
    if let Some(sweep) = extended {
        Box::pin(stage_results::name_by_jobs(&context.client()?, sweep, &mut disk.file)).await?;
    }
    args.apply(&mut disk.file);
    fix_changed_keys(&mut disk.file, &changes, output);
    args.send.require_fleet(context, &[disk]).await?;
    Box::pin(disk.fit_rewards_to_fleet(context)).await;
    disk.fetch(context, ModelFiles::ListedWeights).await?;
    prepare_recipe(&mut disk.file, output).map_err(refused)?;
    Box::pin(fit_storage_to_fleet(context, disk, true)).await?;
    let mut submitter = Submitter::new(&args.send, output);
    let spec = specify(&mut submitter, disk, |_, _, verdict| verdict.map(drop))?;
    Ok((submitter, spec))
}

/// Lets the sweep `name` train the combinations that `set` or its changed `recipe` adds. If another
/// command has added values meanwhile, the values of `set` are added to that wider grid.
async fn add_values(
    context: &Context,
    name: &str,
    recipe: Option<&Path>,
    set: &SetArgs,
) -> Result<(), Failure> {
    let (client, output) = (context.client()?, &context.output);
    let grid_of =
        |spec: &SweepSpec| spec.recipe.sweep.clone().map(|it| (it.parameters, it.max_trials));
    loop {
        let mut names_alias = false;
        let (before, (submitter, spec)) = match recipe {
            Some(recipe) => {
                let (mut disk, args) = (RecipeOnDisk::read(recipe)?, TrainingArgs::default());
                let found = Box::pin(checked(context, &mut disk, (set, Some(name)), &args)).await?;
                names_alias = disk.names_moving_version();
                (None, found)
            }
            None => {
                let (changes, stored) = (set.changes()?, sweep_spec(&client, name).await?);
                let wider = added_values::with_added_values(context, name, &stored, changes);
                (Some(grid_of(&stored)), Box::pin(wider).await?)
            }
        };
        let sent = grid_of(&spec);
        let (sender, adjustment) = submitter.as_added_values(&client, spec).await?;
        let Err(failure) = control::adjust(&sender, name, adjustment, output).await else { break };
        // The stored grid is the sent one if only the reply was lost.
        if let Some(before) = before
            && let Ok(stored) = sweep_spec(&client, name).await
            && ![before, sent].contains(&grid_of(&stored))
        {
            continue;
        }
        return Err(match names_alias {
            true => failure.hint(
                "if an alias has moved since the sweep began, leave out the file and add the values \
                 with --set, or give the version's number in the file",
            ),
            false => failure,
        });
    }
    if let Some(sweep) = paused(&client, name).await? {
        output.note(&pause_note(&sweep, "stays"));
    }
    Ok(())
}

impl SweepAction {
    async fn run(mut self, context: &Context) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        match &mut self {
            // A removal needs the name as it was typed.
            Self::List { .. } | Self::Remove { .. } => {}
            Self::Best(best) => best.sweep = sweep_name(&client, &best.sweep).await?,
            Self::Show { name }
            | Self::Logs { name, .. }
            | Self::Wait { name, .. }
            | Self::Stop { name, .. }
            | Self::Pause { name }
            | Self::Resume { name }
            | Self::Cancel { name }
            | Self::Extend { name, .. }
            | Self::Priority { name, .. }
            | Self::Concurrency { name, .. }
            | Self::Retry { name, .. }
            | Self::Plot(Plot { name, .. }) => {
                *name = sweep_name(&client, name).await?;
            }
        }
        let (name, change) = match self {
            Self::List { length, user } => {
                let user = user.name(&client).await?;
                let query = GroupQuery { user, limit: length.limit(output.mode) };
                return list_sweeps(&client, &query, output).await;
            }
            Self::Show { name } => {
                return show_sweep(&client, &table(&client, &name).await?, output).await;
            }
            Self::Best(best) => {
                let table = table_with(&client, &best.sweep, Importances::Omitted).await?;
                table.warnings().for_each(|warning| output.notice(&warning));
                return Box::pin(best.run(context, &table.sweep)).await;
            }
            Self::Logs { name, logs } => {
                let list = async || control::members(&client, &name).await;
                let printing = Box::pin(logs.print(&client, Group::sweep(&name), list, output));
                return logs.limit(&client, printing).await;
            }
            Self::Wait { name, follow, timeout } => {
                let wait = Box::pin(wait_for(&client, &name, follow, output));
                return timeout.limit(&client, wait).await;
            }
            Self::Stop { name, timeout } => {
                let stopping = Box::pin(async {
                    Box::pin(group_stop::stop(&client, GroupKind::Sweep, &name, output)).await?;
                    show_sweep(&client, &table(&client, &name).await?, output).await
                });
                return timeout.limit(&client, stopping).await;
            }
            Self::Remove { name, args } => {
                return Box::pin(control::remove_ended(&client, &name, args, output)).await;
            }
            Self::Plot(plot) => return Box::pin(plot.run(&client, output)).await,
            Self::Priority { name, priority } => {
                let adjustment = SweepAdjustment::Priority { priority };
                return control::adjust_and_show(&client, &name, adjustment, output).await;
            }
            Self::Concurrency { name, trials } => {
                let adjustment = SweepAdjustment::Concurrency { trials };
                return control::adjust_and_show(&client, &name, adjustment, output).await;
            }
            Self::Retry { name, wait: false, .. } => {
                return control::adjust_and_show(&client, &name, SweepAdjustment::Retry, output)
                    .await;
            }
            Self::Retry { name, wait: true, timeout } => {
                control::adjust(&client, &name, SweepAdjustment::Retry, output).await?;
                let wait = Box::pin(wait_for(&client, &name, false, output));
                return timeout.limit(&client, wait).await;
            }
            Self::Pause { name } => (name, SweepChange::Pause),
            Self::Resume { name } => (name, SweepChange::Resume),
            Self::Cancel { name } => (name, SweepChange::Cancel),
            Self::Extend { name, recipe, set, trials, wait, timeout } => {
                if let Some(trials) = trials {
                    control::change(&client, &name, SweepChange::Extend { trials }, output).await?;
                } else {
                    Box::pin(add_values(context, &name, recipe.as_deref(), &set)).await?;
                }
                if wait {
                    let wait = Box::pin(wait_for(&client, &name, false, output));
                    return timeout.limit(&client, wait).await;
                }
                return show_sweeps(vec![client.sweep(&name).await?], output);
            }
        };
        let changed = control::change(&client, &name, change, output).await?;
        show_sweeps(vec![changed], output)
    }
}

/// Maximum number of sweeps that the error for an unknown name suggests.
const SUGGESTED_MAX: u32 = 10;

/// Returns a sweep with its jobs.
pub(crate) async fn table(client: &Client, name: &str) -> Result<SweepTable, Failure> {
    Box::pin(table_with(client, name, Importances::Computed)).await
}

async fn table_with(
    client: &Client,
    name: &str,
    importances: Importances,
) -> Result<SweepTable, Failure> {
    let sweep = match client.sweep_with(name, importances).await {
        Err(error) if error.code == ErrorCode::NotFound => {
            let latest = GroupFilter { limit: Some(SUGGESTED_MAX), ..GroupFilter::default() };
            let names = client.sweep_page(&latest).await?.map(|it| it.name).groups;
            let failure = Failure::new("not_found", format!("no sweep is named `{name}`"));
            return Err(match names.as_slice() {
                [] => failure.hint("`fleetune sweep RECIPE` starts one"),
                names => failure.hint(format!("the latest are: {}", names.join(", "))),
            });
        }
        sweep => sweep?,
    };
    let filter = JobFilter { sweep: Some(name.to_owned()), ..JobFilter::default() };
    let mut table = SweepTable::new(sweep, client.jobs(filter.clone()).await?.jobs);
    if let Some(JobId(best)) = table.sweep.best().and_then(|best| best.job) {
        let stored =
            JobFilter { results: true, after: Some(JobId(best + 1)), limit: Some(1), ..filter };
        table.can_pull_best = client.jobs(stored).await?.jobs.iter().any(|job| job.id.0 == best);
    }
    Ok(table)
}

/// Waits until a sweep has ended, and shows its trials. See [`require_success`].
async fn wait_for(
    client: &Client,
    name: &str,
    follows: bool,
    output: &Output,
) -> Result<(), Failure> {
    let polling = Box::pin(progress::poll_until_ended(client, name, follows, output));
    let mut found = wait(client, Group::sweep(name).awaited(), polling).await?;
    let verdict = require_success(&found);
    if output.mode == Mode::Table {
        // The error below the table says it.
        found.sweep.losses.message = None;
    }
    show_sweep(client, &found, output).await?;
    verdict
}

/// Returns an error unless the ending of a sweep [is a success](Ending::is_success).
fn require_success(SweepTable { sweep, .. }: &SweepTable) -> Result<(), Failure> {
    require_comparable(sweep)?;
    let none = format!("no {} of the sweep is complete", sweep.ranked_noun());
    // Other users may not see the best trial.
    let may_have_best = sweep.best().is_some() || sweep.is_private();
    let lost = sweep.losses.message.as_deref().map(sanitize_line);
    let message = match (sweep.ending, lost) {
        (Some(ending), _) if ending.is_success() => return Ok(()),
        (Some(Ending::Cancelled), _) => "the sweep was cancelled".into(),
        (_, Some(lost)) if may_have_best => lost,
        (_, Some(lost)) => format!("{none}: {lost}"),
        (ending, None) => match ending.and_then(Ending::unwanted_stop) {
            Some(stop) => format!("a trial of the sweep {stop}"),
            None => none,
        },
    };
    Err(Failure::new("job_failed", message))
}

/// Maximum number of trials in the table of a dry run.
const TRIALS_SHOWN: usize = 20;

/// Trials that do not depend on results, each with its model, and the whole sweep's durations.
struct Trials<'a>(Vec<(Trial, &'a ModelSpec)>, Prediction);

impl<'a> Trials<'a> {
    fn of(sweep: &'a SweepSpec, prediction: Prediction) -> Result<Self, Failure> {
        let fitted = |trial: Trial| {
            let lacks = || Failure::new("internal", "a trial has no inputs");
            let model = &sweep.inputs_of(&trial.values).ok_or_else(lacks)?.model;
            Ok((Trial { recipe: trial.recipe.fit_model(model)?, ..trial }, model))
        };
        expand(&sweep.recipe)
            .map_err(refused)?
            .into_iter()
            .map(fitted)
            .collect::<Result<_, _>>()
            .map(|trials| Self(trials, prediction))
    }
}

/// `sweep --dry-run` prints a list of trials.
#[derive(Serialize, JsonSchema)]
pub(crate) struct TrialJson<'a> {
    /// `name`, `sweep_keys`: The trial and its values.
    name: &'a str,
    sweep_keys: &'a BTreeMap<String, String>,
    /// `estimate`, `vram_bytes_needed`: [The parts of its estimate](#parts-of-an-estimate), and
    /// their sum.
    estimate: &'a Estimate,
    vram_bytes_needed: u64,
    /// [How long the whole sweep would take](#durations), the same in each trial. An object whose
    /// `gpu` is `null` stands for all measured GPUs together.
    sweep_durations: Value,
    /// [What idle GPUs would gain](#gain-of-idle-gpus) for the first trial, the same in each trial.
    idle_gpus: Value,
}

impl Show for Trials<'_> {
    fn table(&self, style: Style) -> String {
        let mut table = Table::new(style, &["name", ">est. GPU memory", ">est. on a CPU", "sets"]);
        for (trial, model) in self.0.iter().take(TRIALS_SHOWN) {
            let total =
                |device| estimate_training(model, &trial.recipe, device).total().to_string();
            table.row([
                sanitize_line(&trial.recipe.name).into(),
                total(Device::Cuda).into(),
                total(Device::Cpu).into(),
                listed(&trial.keys).into(),
            ]);
        }
        let mut text = table.text("no trials");
        if let more @ 1.. = self.0.len().saturating_sub(TRIALS_SHOWN) {
            let on_gpu = |(trial, model): &(Trial, &ModelSpec)| {
                estimate_training(model, &trial.recipe, Device::Cuda).total()
            };
            let most = self.0[TRIALS_SHOWN..].iter().map(on_gpu).max().unwrap_or_default();
            text +=
                &format!("\n{more} more, with at most {most} of GPU memory; `--json` lists all");
        }
        format!("{text}\n\n{}; nothing was sent", quantity(self.0.len() as u64, "trial"))
    }

    fn json(&self) -> Value {
        let one = |(trial, model): &(Trial, &ModelSpec)| {
            let estimate = estimate_training(model, &trial.recipe, Device::Cuda);
            to_json(&TrialJson {
                name: &trial.recipe.name,
                sweep_keys: &trial.keys,
                estimate: &estimate,
                vram_bytes_needed: estimate.total().0,
                sweep_durations: self.1.durations.json(),
                idle_gpus: self.1.gain_json(),
            })
        };
        self.0.iter().map(one).collect()
    }

    fn quiet(&self) -> String {
        let names = self.0.iter().map(|(trial, _)| trial.recipe.name.clone());
        names.collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::{SweepPhase, SweepView};

    use super::*;
    use crate::output::tests::views;

    #[test]
    fn a_wait_does_not_take_hidden_results_for_missing_ones() {
        let mut table = views::sweep();
        table.sweep.phase = SweepPhase::Ended;
        table.sweep.note = Some(SweepView::PRIVATE_NOTE.into());
        table.sweep.trials.iter_mut().for_each(|trial| trial.results.clear());
        table.sweep.ending = Some(Ending::Complete);
        assert!(require_success(&table).is_ok());

        let lost = "1 of its trials did not finish";
        table.sweep.ending = Some(Ending::Failed);
        table.sweep.losses.message = Some(lost.into());
        let Err(Failure::Error(report)) = require_success(&table) else { panic!("no error") };
        assert_eq!(report.message, lost);
    }
}
