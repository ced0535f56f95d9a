//! `fleetune pipeline`.

mod base;
mod file;
mod jobs;
mod plan;
mod progress;
mod references;
mod register;
pub(crate) mod report;
mod stage;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use fleetune_proto::Client;
use fleetune_shared::view_query::GroupKind;
use fleetune_shared::{PipelinePhase, Submission};

use super::group::{Group, with_verb_hint};
use super::group_logs::GroupLogs;
use super::group_stop;
use crate::Failure;
use crate::commands::options::length::Length;
use crate::commands::options::timeout::Timeout;
use crate::commands::options::user::UserFilter;
use crate::commands::remove::RemovalArgs;
use crate::commands::submission::{Submitter, TrainingArgs};
use crate::context::Context;
use crate::fleet::{GroupQuery, note_omitted, pipeline_name, scratch_folder, wait};
use crate::output::Output;
use file::PipelineFile;
use report::{PipelineCard, PipelineList, RERUN};

/// Run stages that use the results of each other, from one file.
///
/// The stages are training runs, sweeps, merges and evaluations. A stage whose recipe and inputs
/// are unchanged is not computed again. A last stage can register a result as a version of a model.
///
/// With --wait, the exit status is 1 unless the pipeline succeeds and its sweeps lose no trial.
/// It is 3 if the result is registered but not promoted.
/// A stage that a time limit stops fails; if you run the pipeline again, its job continues.
///
/// If the name is taken, the new pipeline becomes `NAME-2`, and NAME then means it, while
/// `NAME:first` means the first. A later stage is checked against the
/// configuration and format that its earlier stages will write. It gets a warning if it fits no
/// GPU, because an agent may still join.
///
/// A stage that follows a sweep is checked against up to 16 different trials; if it fits none it is
/// refused, and if it fits only some it gets a warning and fails should another trial win.
///
/// A stage is refused if it trains or evaluates a whole reward model, needs a sweep with
/// `eval_strategy: no`, sweeps the key that names another stage's model or adapter, or adds tokens
/// to that model. If only the coordinator downloads the base's weights, a reward adapter is
/// compared with the base by shapes at submission, and by weights when its job starts. For the
/// reuse of results, the default data type counts as part of the recipe.
///
/// A recipe that reads the rows of a `generate` stage is checked with placeholders for the
/// completions. Its memory is estimated from its own `max_length`, with a warning if a row can be
/// longer. A stage passes on all its rows, and only to recipes: use `max_samples` or
/// `test_split_size` instead of a slice, and `eval_dataset` with `predict_with_generate` instead of
/// an `eval` stage.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct Pipeline {
    #[command(subcommand)]
    action: Option<PipelineAction>,
    /// The pipeline's file, or - for standard input; paths in it are relative to its folder
    #[arg(required = true)]
    file: Option<PathBuf>,
    /// Set a key in the recipes of all stages, or in that of one, such as sft:max_steps=20; may be
    /// given several times
    ///
    /// Keys and values are those of `fleetune submit --set`.
    #[arg(long, value_name = "[STAGE:]KEY=VALUE")]
    set: Vec<String>,
    #[command(flatten)]
    args: TrainingArgs,
}

#[derive(Debug, Subcommand)]
enum PipelineAction {
    /// List pipelines, newest first
    List {
        #[command(flatten)]
        length: Length,
        #[command(flatten)]
        user: UserFilter,
    },
    /// Show the stages of a pipeline
    Show {
        /// The pipeline's name, or last
        name: String,
    },
    /// Print the logs of a pipeline's jobs, each under its name
    Logs {
        /// The pipeline's name, or last
        name: String,
        #[command(flatten)]
        logs: GroupLogs,
    },
    /// Wait until a pipeline has ended, with the exit status of `pipeline --wait`
    Wait {
        /// The pipeline's name, or last
        name: String,
        /// Print the steps of its jobs meanwhile
        #[arg(long, short)]
        follow: bool,
        #[command(flatten)]
        timeout: Timeout,
    },
    /// End a pipeline early; the stages that run keep their weights or rows as results
    ///
    /// The coordinator begins no more stages, stops those that run as `job stop` and `sweep stop` do,
    /// and cancels merges and evaluations. The command waits for that, but the stop also completes
    /// without it.
    ///
    /// If no stage is left to cancel, the pipeline ends as usual.
    ///
    /// If you submit the file again, finished stages are reused, and each stopped job or trial continues
    /// from its checkpoint.
    Stop {
        /// The pipeline's name, or last
        name: String,
        #[command(flatten)]
        timeout: Timeout,
    },
    /// Cancel a pipeline with its jobs and sweeps; stages that have ended keep their results
    Cancel {
        /// The pipeline's name, or last
        name: String,
    },
    /// Remove the jobs and sweeps of a pipeline that has ended, with their logs and results
    ///
    /// Results that it reused stay, as do those that another pipeline has reused. The pipeline stays
    /// in `pipeline list`.
    Remove {
        /// The pipeline's name, or last
        name: String,
        #[command(flatten)]
        args: RemovalArgs,
    },
}

impl PipelineAction {
    async fn run(self, context: &Context) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let name = match self {
            Self::List { length, user } => {
                let user = user.name(&client).await?;
                let query = GroupQuery { user, limit: length.limit(output.mode) };
                let mut page = client.pipeline_page(&query.request()).await?;
                query.apply(&mut page, |pipeline| pipeline.user.as_str());
                let has_no_match = query.user.is_some() && page.total == 0;
                output.show_list(&PipelineList(&page.groups), has_no_match)?;
                note_omitted(&page, output);
                return Ok(());
            }
            Self::Show { name } => pipeline_name(&client, &name).await?,
            Self::Logs { name, logs } => {
                let name = pipeline_name(&client, &name).await?;
                let list = async || jobs::members(&client, &name).await;
                let printing = Box::pin(async {
                    logs.print(&client, Group::pipeline(&name), list, output).await?;
                    jobs::note_reused(&client, &name, output).await
                });
                return logs.limit(&client, printing).await;
            }
            Self::Wait { name, follow, timeout } => {
                let name = pipeline_name(&client, &name).await?;
                let wait = Box::pin(wait_for(&client, &name, follow, output));
                return timeout.limit(&client, wait).await;
            }
            Self::Stop { name, timeout } => {
                let name = pipeline_name(&client, &name).await?;
                let stopping = Box::pin(async {
                    Box::pin(group_stop::stop(&client, GroupKind::Pipeline, &name, output)).await?;
                    // Only a pipeline with unfinished stages gains from another submission.
                    if client.pipeline(&name).await?.phase != PipelinePhase::Succeeded {
                        output.note(RERUN);
                    }
                    show(&client, &name, output).await
                });
                return timeout.limit(&client, stopping).await;
            }
            Self::Cancel { name } => {
                let name = pipeline_name(&client, &name).await?;
                let cancelled = client.cancel_pipeline(&name).await?;
                let card = Box::pin(PipelineCard::fetch(&client, cancelled)).await?;
                return Box::pin(card.show(&client, output)).await;
            }
            Self::Remove { name, args } => {
                return Box::pin(jobs::remove_ended(&client, &name, args, output)).await;
            }
        };
        show(&client, &name, output).await
    }
}

async fn show(client: &Client, name: &str, output: &Output) -> Result<(), Failure> {
    let pipeline = client.pipeline(name).await?;
    PipelineCard::fetch(client, pipeline).await?.show(client, output).await
}

impl Pipeline {
    pub(crate) async fn run(mut self, context: &Context) -> Result<(), Failure> {
        if let Some(action) = self.action {
            return Box::pin(action.run(context)).await;
        }
        let output = &context.output;
        let path = self.file.ok_or_else(|| Failure::usage("a pipeline's file is missing"))?;
        let mut file =
            PipelineFile::read(&path).map_err(|it| with_verb_hint(it, "pipeline", &path))?;
        file.change(&self.set)?;
        file.name = self.args.send.name.take().unwrap_or(file.name);
        let send = &self.args.send;
        let mut submitter = Submitter::new(send, output);
        let scratch = scratch_folder()?;
        let planned = plan::plan(context, &file, &self.args, &mut submitter, scratch.path());
        let submission = Submission::Pipeline(Box::new(Box::pin(planned).await?));
        let client = context.client()?;
        if send.dry_run {
            return output.show(&submitter.dry_run(&client, submission).await?);
        }
        let name = submitter.send(&client, submission).await?.group;
        drop(scratch);
        if send.waits() {
            let wait = Box::pin(wait_for(&client, &name, send.follow, output));
            return send.timeout.limit(&client, wait).await;
        }
        output.show(&PipelineCard::fetch(&client, client.pipeline(&name).await?).await?)?;
        output.note(&format!("`fleetune pipeline show {name}` shows its stages"));
        Ok(())
    }
}

/// Waits until a pipeline has ended. Returns an error unless it succeeded.
async fn wait_for(
    client: &Client,
    name: &str,
    follows: bool,
    output: &Output,
) -> Result<(), Failure> {
    let polling = Box::pin(progress::poll_until_ended(client, name, follows, output));
    let found = wait(client, Group::pipeline(name).awaited(), polling).await?;
    let card = PipelineCard::fetch(client, found).await?;
    card.show(client, output).await?;
    card.require_success()
}
