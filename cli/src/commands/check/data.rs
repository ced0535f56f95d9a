//! `fleetune data check`, and the same check before a recipe is submitted.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use fleetune_data::{DataCheck, DataStats, ModelFormat, check_with_prompts, is_data_file};
use fleetune_shared::Device;
use fleetune_shared::recipe::reward::RewardKind;
use fleetune_shared::recipe::{OneOrMany, RecipeFile};
use fleetune_train::tasks::check_tasks;
use serde_json::{Value, json};

use super::preview::Shown;
use super::reward_check::RewardCheck;
use crate::Failure;
use crate::context::{Context, block_on_to_the_end};
use crate::hub::ModelFiles;
use crate::output::{Colour, Mode, Output, Show, Style, sanitize, sanitize_line, shortened};
use crate::recipe::{RecipeOnDisk, ResolvedRecipe, SetArgs};

/// Checks training data.
#[derive(Debug, Subcommand)]
pub(crate) enum Data {
    /// Read all rows as a training run would, and report unusable rows, lengths and the first rows
    /// as the model sees them. Tries the rewards of a recipe, and starts its programs for that
    Check(Check),
}

#[derive(Debug, Args)]
pub(crate) struct Check {
    /// A recipe, - for one on standard input, or a data file with --model
    file: PathBuf,
    #[command(flatten)]
    set: SetArgs,
    /// Model whose tokenizer and chat template are used for a data file
    #[arg(long, value_name = "MODEL")]
    model: Option<String>,
    /// Number of rows to show
    #[arg(long, value_name = "N", default_value_t = 3)]
    rows: usize,
}

impl Data {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let Self::Check(check) = self;
        check.run(context)
    }
}

impl Check {
    fn run(self, context: &Context) -> Result<(), Failure> {
        let path = self.file.to_string_lossy().into_owned();
        let mut disk = match self.model {
            Some(model) => RecipeOnDisk::in_memory(RecipeFile {
                model_name_or_path: Some(model),
                dataset_name: Some(OneOrMany::One(path)),
                ..RecipeFile::default()
            }),
            // A recipe can be JSON too.
            None if is_data_file(&path) && !path.ends_with(".json") => {
                return Err(Failure::usage("a data file needs --model, whose tokenizer is used")
                    .hint("or name a recipe, which contains both"));
            }
            None => RecipeOnDisk::read(&self.file)?,
        };
        disk.change(&self.set.changes()?, &context.output)?;
        block_on_to_the_end(disk.fetch(context, ModelFiles::Tokenizer))?;
        let planned = ResolvedRecipe::new(&disk, disk.recipe()?)?;
        planned.warn_of_names(&context.output);
        let (checked, mut rewards) = check(&planned, None, self.rows)?;
        if let Some(rewards) = &mut rewards {
            rewards.add_externals(&disk.folder, |reward| {
                context.output.note(&sanitize_line(&format!("trying reward `{}`", reward.name)));
            });
        }
        let DataCheck { stats, lengths, problems, preview } = checked;
        let (rows, max_length) = (Shown(preview), planned.recipe.data.max_length);
        let online = planned.recipe.objective.online();
        let max_prompt_length = online.map(|it| max_length - it.generation.max_completion_length);
        let report =
            Report { stats, lengths, problems, rows, max_length, max_prompt_length, rewards };
        context.output.show(&report)?;
        unusable(&report.problems)?;
        report.rewards.as_ref().map_or(Ok(()), RewardCheck::require_success)
    }
}

/// Reads the data, and tries the built-in rewards if there are prompts.
fn check(
    planned: &ResolvedRecipe,
    rows_max: Option<u64>,
    shown: usize,
) -> Result<(DataCheck, Option<RewardCheck>), Failure> {
    let order = planned.order(PathBuf::new(), Device::Cpu)?;
    let (checked, prompts) = check_with_prompts(&order, &planned.spec, rows_max, shown)?;
    let Some((online, prompts)) = order.recipe.objective.online().zip(prompts) else {
        return Ok((checked, None));
    };
    let adapter = order.init_adapter.as_deref();
    let format = ModelFormat::for_rows(&order.model, adapter, &order.recipe.data)?;
    let tokenizer = format.as_ref().map(ModelFormat::tokenizer);
    let rewards = RewardCheck::of_builtins(&online.rewards, &prompts, tokenizer, shown)?;
    Ok((checked, Some(rewards)))
}

/// Number of problems after which the next one ends a check.
const PROBLEMS_MAX: usize = 20;

/// Returns an error that lists the unusable rows, if there are any.
pub(crate) fn unusable(problems: &[String]) -> Result<(), Failure> {
    if problems.is_empty() {
        return Ok(());
    }
    let rows: Vec<String> = problems.iter().map(|problem| sanitize_line(problem)).collect();
    let count = match rows.len() {
        1 => "1 problem in the data".into(),
        count @ ..=PROBLEMS_MAX => format!("{count} problems in the data"),
        count => format!("the first {count} problems in the data"),
    };
    Err(Failure::new("input", format!("{count}:\n{}", rows.join("\n"))))
}

/// Data of up to this size is checked completely before a recipe is submitted.
const FULL_CHECK_BYTES_MAX: u64 = 16 << 20;
/// Number of rows of larger data that are checked.
const FIRST_ROWS: u64 = 1_000;
/// Number of rows that are shown, and characters of each.
const ROWS_SHOWN: usize = 3;
const CHARS_SHOWN: usize = 240;

/// Checks the data of a recipe before it is uploaded, and shows the first rows.
pub(crate) fn check_before_submit(
    planned: &ResolvedRecipe,
    output: &Output,
) -> Result<(), Failure> {
    planned.warn_of_names(output);
    if let Some(path) = &planned.data.tasks {
        check_tasks(path, &planned.recipe, &planned.prompting(Default::default())?)?;
    }
    let size = |path: &PathBuf| std::fs::metadata(path).map_or(0, |meta| meta.len());
    let bytes: u64 = planned.data.iter().map(size).sum();
    let rows_max = (bytes > FULL_CHECK_BYTES_MAX).then_some(FIRST_ROWS);
    let checked = require_usable(planned, rows_max, output)?;
    checked.preview.notes.iter().for_each(|note| output.note(&sanitize_line(note)));
    if output.mode == Mode::Table {
        let style = output.style_notes();
        for (i, _, row) in Shown(checked.preview).rows() {
            let text: String = row.segments.iter().map(|segment| segment.text.as_str()).collect();
            let title = format!("row {i}, {} tokens:", row.tokens);
            let text = shortened(&sanitize_line(&text), CHARS_SHOWN);
            output.note(&format!("{title} {}", style.paint(Colour::Quiet, &text)));
        }
    }
    Ok(())
}

/// Checks the first trial of a sweep like [`check_before_submit`]. Reads the first rows of the trials
/// that have other prompts, and tries the built-in rewards of those with other rewards or files.
pub(crate) fn check_trials<'a>(
    trials: impl Iterator<Item = &'a ResolvedRecipe>,
    output: &Output,
) -> Result<(), Failure> {
    let (mut tried, mut prompts) = (Vec::new(), Vec::new());
    for trial in trials {
        let rewards = trial.recipe.objective.online().into_iter().flat_map(|it| &it.rewards);
        let own = (rewards.map(|reward| &reward.kind).collect::<Vec<_>>(), &trial.data);
        let prompting = trial.recipe.data.prompting();
        let has_other_prompts = !prompts.contains(&prompting);
        if tried.contains(&own) && !has_other_prompts {
            continue;
        }
        if tried.is_empty() {
            check_before_submit(trial, output)
        } else if has_other_prompts {
            require_usable(trial, Some(FIRST_ROWS), output).map(drop)
        } else {
            try_rewards(trial, output)
        }?;
        tried.push(own);
        prompts.push(prompting);
    }
    Ok(())
}

/// Tries the built-in rewards of a recipe, if it has any, on its first rows.
pub(crate) fn try_rewards(planned: &ResolvedRecipe, output: &Output) -> Result<(), Failure> {
    let mut rewards = planned.recipe.objective.online().into_iter().flat_map(|it| &it.rewards);
    if rewards.any(|reward| matches!(reward.kind, RewardKind::Builtin(_))) {
        require_usable(planned, Some(FIRST_ROWS), output)?;
    }
    Ok(())
}

/// Reads up to `rows_max` rows, and refuses unusable ones and built-in rewards that fail.
fn require_usable(
    planned: &ResolvedRecipe,
    rows_max: Option<u64>,
    output: &Output,
) -> Result<DataCheck, Failure> {
    let (checked, rewards) = check(planned, rows_max, ROWS_SHOWN)?;
    unusable(&checked.problems)?;
    let Some(rewards) = rewards else { return Ok(checked) };
    let warn = |text: &str| output.note(&sanitize_line(&format!("warning: {text}")));
    rewards.warnings().for_each(|warning| warn(&warning));
    let read = checked.stats.rows + checked.stats.dropped;
    if planned.data.sets.len() > 1 && rows_max.is_some_and(|most| read >= most) {
        // A data set that was not reached can have the column that a reward misses.
        let advice = "`fleetune data check` reads all data sets";
        rewards.failures().for_each(|cause| warn(&format!("{cause}; {advice}")));
    } else {
        rewards.require_success()?;
    }
    Ok(checked)
}

/// Result of `fleetune data check`.
struct Report {
    stats: DataStats,
    lengths: Vec<usize>,
    problems: Vec<String>,
    rows: Shown,
    max_length: usize,
    /// Present if the rows are prompts.
    max_prompt_length: Option<usize>,
    rewards: Option<RewardCheck>,
}

impl Report {
    /// Returns the length that a share of the rows does not exceed.
    fn quantile(&self, share: f64) -> usize {
        let at = (share * self.lengths.len().saturating_sub(1) as f64).round() as usize;
        self.lengths.get(at).copied().unwrap_or_default()
    }
}

impl Show for Report {
    fn table(&self, style: Style) -> String {
        let stats = &self.stats;
        if stats.rows == 0 {
            return "no usable row".into();
        }
        let (noun, trained, key, limit) = match self.max_prompt_length {
            Some(limit) => ("prompt", String::new(), "max_prompt_length", limit),
            None => {
                let trained = format!(", {} of them trained on", stats.supervised);
                ("row", trained, "max_length", self.max_length)
            }
        };
        let mut text = format!(
            "{} {noun}s, {} tokens{trained}\n\
             tokens of a {noun}: median {}, 95 % up to {}, longest {}; `{key}` is {limit}",
            stats.rows,
            stats.tokens,
            self.quantile(0.5),
            self.quantile(0.95),
            self.quantile(1.0),
        );
        for (count, what) in [(stats.dropped, "dropped"), (stats.truncated, "truncated")] {
            if count > 0 {
                text += &format!("\n{count} rows are {what}");
            }
        }
        let rewards = self.rewards.iter().map(|rewards| format!("\n\n{}", rewards.table(style)));
        format!("{text}\n\n{}{}", self.rows.table(style), rewards.collect::<String>())
    }

    fn json(&self) -> Value {
        let mut report = json!({
            "stats": self.stats,
            "tokens_median": self.quantile(0.5),
            "tokens_95_percent": self.quantile(0.95),
            "tokens_longest": self.quantile(1.0),
            "max_length": self.max_length,
            "notes": self.rows.0.notes.iter().map(|note| sanitize(note)).collect::<Vec<_>>(),
            "problems": self.problems,
            "rows": self.rows.json(),
        });
        if let Some(limit) = self.max_prompt_length {
            report["max_prompt_length"] = limit.into();
            report["reward_check"] = self.rewards.as_ref().map(RewardCheck::json).into();
        }
        report
    }

    fn quiet(&self) -> String {
        self.stats.rows.to_string()
    }
}
