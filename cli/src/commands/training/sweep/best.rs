//! `fleetune sweep best`.

use clap::Args;
use fleetune_proto::{Client, ErrorCode};
use fleetune_scheduler::sweep::job_name;
use fleetune_shared::inputs::InputKind;
use fleetune_shared::recipe::keys::{Fact, Topic};
use fleetune_shared::recipe::{OneOrMany, RecipeKeys, SweepStrategy};
use fleetune_shared::view::JobView;
use fleetune_shared::{DataFiles, Input, InputSlot, Submission, SweepView};
use serde_json::json;

use crate::Failure;
use crate::commands::submission::{Submitter, TrainingArgs, note_inherited_tags};
use crate::context::Context;
use crate::fleet::best_job;
use crate::output::{JobRecipe, Output, sanitize_line};
use crate::recipe::{KeptLength, SetArgs, pin_references, recipe_of};

/// Show the recipe with the best values.
///
/// If validation or a stop has kept the weights of an early step, the recipe has that step as
/// `max_steps`, and a schedule with the same learning rates up to there. A group of seeds gives its
/// median step. A length or schedule from --set holds instead. If --set changes the data or its
/// batches, a recipe that counts epochs ends after the epochs of that step.
///
/// A reference that can move, such as `job:last` or a stage, is replaced by the number of the job
/// whose result was used. A warning says if no stored result has those files.
#[derive(Debug, Args)]
pub(super) struct Best {
    /// The sweep's name, or last
    #[arg(value_name = "NAME")]
    pub(super) sweep: String,
    /// Submit it as a job that trains on all rows, including the validation rows and `eval_dataset`
    ///
    /// It refuses a recipe that has `eval_dataset` together with `dataset_probabilities` or
    /// `max_samples`.
    #[arg(long)]
    submit: bool,
    #[command(flatten)]
    set: SetArgs,
    #[command(flatten)]
    args: TrainingArgs,
}

impl Best {
    /// Shows the recipe of the best trial, or submits it.
    pub(super) async fn run(&self, context: &Context, sweep: &SweepView) -> Result<(), Failure> {
        let (client, output, changes) = (context.client()?, &context.output, self.set.changes()?);
        let mut job = best_job(&client, sweep).await?;
        if !sweep.phase.is_final() {
            output.note(&format!("the sweep has not ended; job {} is the best so far", job.id));
        }
        if let Some(seeds) = sweep.mean_over_seeds {
            let id = job.id;
            output.note(&format!(
                "the best values have the best mean of {seeds} seeds; the recipe is from job \
                 {id}, which has the first seed"
            ));
        }
        if let Some(why) = &sweep.tie_break {
            output.note(&sanitize_line(&format!("the best is {why}")));
        }
        if sweep.strategy == SweepStrategy::Pbt {
            output.note(
                "the recipe has the trial's last values; `pbt` may have trained its earlier \
                 steps with other values",
            );
        }
        let mut file = RecipeKeys { name: Some(job_name(&sweep.name, "best")), ..recipe_of(&job)? };
        let is_chosen = self.args.send.priority.is_some() || changes.touches("priority");
        let priority = file.priority.unwrap_or(0);
        if priority != 0 && !is_chosen {
            output.note(&format!(
                "the recipe keeps the trial's priority {priority}; --priority sets another"
            ));
        }
        if let Some((length, origin)) = winning_length(&client, sweep, &job, output).await? {
            length.apply_to(&mut file, &changes, &origin, output)?;
        }
        let joins = self.submit && file.eval_dataset.is_some();
        if joins {
            output.note(match join_eval_dataset(&mut file, &mut job.inputs)? {
                true => {
                    "the job also trains on the rows of `eval_dataset`; test its result on other \
                     rows"
                }
                false => {
                    "`eval_dataset` is part of the training data, so the job repeats the trial"
                }
            });
        }
        if file.test_split_size.take().is_some() || joins {
            // Sample answers need no validation set.
            let check_result = file.check_result;
            file = file.without(|key| key.topic() == Topic::Evaluation || key.has(Fact::HoldsOut));
            file.check_result = check_result;
        }
        if !self.submit {
            self.args.send.refuse_without("--submit")?;
            pin_references(&client, &job, &mut file, output).await?;
            let recipe = json!(self.args.changed(&file, &changes, output)?);
            return output.show(&JobRecipe { job: job.id, recipe });
        }
        job.sweep_keys.clear();
        let mut submitter = Submitter::new(&self.args.send, output);
        submitter.inherited.push(job.annotation.for_clone());
        note_inherited_tags(&job, "`fleetune job tag JOB --remove TAG` takes one off", output);
        let (spec, _) = submitter.derived(context, &job, &file, &changes, &self.args).await?;
        submitter.finish(&client, Submission::Jobs(vec![spec])).await
    }
}

/// Returns the length of training of the `best` trial, or the median of its group of seeds, with the
/// words that precede it in a note.
async fn winning_length(
    client: &Client,
    sweep: &SweepView,
    best: &JobView,
    output: &Output,
) -> Result<Option<(KeptLength, String)>, Failure> {
    let mut lengths = Vec::from_iter(KeptLength::of(best));
    let mut groups = sweep.seed_groups().into_iter().map(|group| &sweep.trials[group.trials]);
    let group = groups.find(|trials| trials[0].job == Some(best.id)).unwrap_or_default();
    for id in group.iter().skip(1).filter_map(|trial| trial.job) {
        match client.job(id).await {
            Ok(job) => lengths.extend(KeptLength::of(&job)),
            Err(error) if error.code == ErrorCode::NotFound => {
                output.note(&format!(
                    "job {id} was removed, so the recipe's length comes from the other seeds"
                ));
            }
            Err(error) => return Err(error.into()),
        }
    }
    let origin = if lengths.len() > 1 {
        let steps = Vec::from_iter(lengths.iter().map(|it| it.step.to_string())).join(", ");
        format!("the seeds have the weights of the steps {steps}, whose median is")
    } else {
        format!("job {} has the weights of", best.id)
    };
    Ok(KeptLength::median(&lengths).map(|length| (length, origin)))
}

/// Makes `eval_dataset` the last training set. Returns whether that adds any file.
fn join_eval_dataset(file: &mut RecipeKeys, inputs: &mut Vec<Input>) -> Result<bool, Failure> {
    let mut held_out: Vec<_> =
        inputs.extract_if(.., |it| it.slot() == InputSlot::HeldOut).collect();
    let is_trained = |held: &Input| {
        inputs.iter().any(|it| it.file.blob == held.file.blob && it.slot() != InputSlot::Tasks)
    };
    held_out.retain(|held| !is_trained(held));
    if held_out.is_empty() {
        return Ok(false);
    }
    let selecting =
        file.values_of(|key| ["dataset_probabilities", "max_samples"].contains(&key.name()));
    if let Some(key) = selecting.keys().next() {
        let message = format!("`eval_dataset` cannot be added to data that `{key}` selects from");
        return Err(Failure::new("refused", message)
            .hint("without --submit, the command prints the recipe for `fleetune submit`"));
    }
    let [sets, added] = [&file.dataset_name, &file.eval_dataset]
        .map(|names| names.as_ref().map_or_else(Vec::new, OneOrMany::to_vec));
    let mut files = 0_usize;
    for mut input in held_out {
        let own = input.file.name.as_str().rsplit('/').next().unwrap_or_default();
        // A pack stays in the folder of the rows before it.
        files += usize::from(InputKind::of(&input) != InputKind::ImagePack);
        let name = DataFiles::name_of(Some(sets.len()), files.saturating_sub(1), own);
        input.file.name = name.try_into().map_err(|why| Failure::new("input", format!("{why}")))?;
        inputs.push(input);
    }
    file.dataset_name = Some(OneOrMany::Many([sets, added].concat()));
    Ok(true)
}
