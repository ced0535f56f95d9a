//! `fleetune data check`, and the same check before a recipe is submitted.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use fleetune_data::rows::trained_text::RunningText;
use fleetune_data::sources::formats::is_markdown;
use fleetune_data::{DataCheck, DataStats, is_data_file, list_problems};
use fleetune_rewards::Externals;
use fleetune_rewards::externals::comparison::compare_with_sandbox;
use fleetune_shared::phase::PhaseLog;
use fleetune_shared::recipe::settings::scorer::{HasScorers, ScorerRole};
use fleetune_shared::recipe::{OneOrMany, RecipeKeys};
use fleetune_shared::{Device, Notice, TrainOrder};
use fleetune_train::preflight::all_rows::AllRows;
use fleetune_train::preflight::images::check_run_images;
use fleetune_train::preflight::tools::set_preflight_toolbox;
use fleetune_train::preflight::{Checked, Preflight};
use fleetune_train::reward_check::RewardCheck;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::preview::{RowJson, Shown};
use super::reward_check::{self, RewardCheckJson};
use super::tools::ToolTrial;
use crate::Failure;
use crate::context::{Context, block_on_to_the_end};
use crate::hub::ModelFiles;
use crate::output::{
    Colour, ImageSummary, Mode, Output, Show, Style, Topic, sanitize, sanitize_line, shortened,
    to_json,
};
use crate::recipe::{RecipeOnDisk, ResolvedRecipe, SetArgs, served_models};

/// Check training data
#[derive(Debug, Subcommand)]
pub(crate) enum Data {
    Check(Check),
}

/// Report unusable rows, the lengths of rows, and the first rows.
///
/// It reads all rows as a training run would, and shows the first ones as the model sees them. It
/// counts the tokens of images, and warns of large ones. It also tries the rewards and scorers of a
/// recipe, and starts their programs for that. Python files also run in a job's sandbox, and it warns
/// if their scores differ there. It starts the recipe's tools for their schemas, and resets an
/// environment for each shown row. If the base's weights are missing or damaged, it only warns.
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

impl Check {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let path = self.file.to_string_lossy().into_owned();
        let has_recipe = self.model.is_none();
        let mut disk = match self.model {
            Some(model) => RecipeOnDisk::in_memory(RecipeKeys {
                model_name_or_path: Some(model),
                dataset_name: Some(OneOrMany::One(path)),
                ..RecipeKeys::default()
            }),
            // A recipe can be JSON too.
            None if is_data_file(&path) && !path.ends_with(".json") || is_markdown(&path) => {
                return Err(Failure::usage("a data file needs --model, whose tokenizer is used")
                    .hint("or name a recipe, which contains both"));
            }
            None => RecipeOnDisk::read(&self.file)?,
        };
        disk.change(&self.set.changes()?, &context.output)?;
        disk.file.require_standalone().map_err(Failure::usage)?;
        block_on_to_the_end(disk.fetch(context, ModelFiles::Tokenizer))?;
        block_on_to_the_end(disk.inherit_tools(context, false))?;
        let planned = ResolvedRecipe::new(&disk, disk.recipe()?)?;
        planned.whole_text.iter().for_each(|text| context.output.note(&text.note()));
        let order = planned.order(PathBuf::new(), Device::Cpu)?;
        let mut checker = Checker::new(&context.output);
        if let Err(error) = checker.preflight.weights(&order) {
            // Of a model of the hub, only the tokenizer was fetched.
            if has_recipe && order.model == disk.folder.join(&order.recipe.model) {
                context.output.warn(&sanitize_line(&format!("a run would fail: {error}")));
            }
            checker.preflight.without_weights(&order.model);
        }
        let names = order.recipe.objective.online().into_iter().flat_map(|it| it.reward_models());
        for (name, folder) in names.zip(&order.reward_models) {
            let is_downloaded = *folder != disk.folder.join(name);
            if is_downloaded && fleetune_model::WholeRewardModel::read(folder)?.is_some() {
                checker.preflight.without_weights(folder);
            }
        }
        planned.python_warnings().iter().for_each(|notice| context.output.notice(notice));
        let mut tools = ToolTrial::new(&context.output);
        set_preflight_toolbox(&mut checker.preflight, tools.start(&order.recipe, &disk.folder)?);
        let AllRows {
            check: checked, training, held_out, images, mut rewards, mut scorers, ..
        } = checker.preflight.all_rows(&order, self.rows)?;
        checker.said.extend(checked.preview.notes.iter().cloned());
        let models = served_models(context, planned.recipe.all_scorers())?;
        for (role, check) in
            [(ScorerRole::Reward, &mut rewards), (ScorerRole::Metric, &mut scorers)]
        {
            let Some(check) = check else { continue };
            checker.said.extend(check.warnings().map(|it| Notice::warning(it).to_string()));
            tools.add_environments((role, check), usize::MAX)?;
            let all = planned.recipe.scorers_as(role);
            let output = context.output;
            let note = move |line: String| output.note(&sanitize_line(&line));
            let externals = Externals::new(all, &disk.folder)?.with_models(models.as_ref());
            let (log, printed) = mpsc::channel::<String>();
            let externals = externals.logging(move |line| _ = log.send(line));
            printed.try_iter().for_each(note);
            for (positions, mut part) in externals.into_parts() {
                let names = Vec::from_iter(positions.iter().map(|at| all[*at].name.as_str()));
                note(format!("trying {} `{}`", role.noun(), names.join("`, `")));
                let mut scored = None;
                check.add_externals(&positions, |request| {
                    part.score(request, &|| false).inspect(|_| scored = Some(request.clone()))
                });
                drop(part);
                // The error ends with the program's last lines, such as a traceback.
                let error =
                    check.require_success().err().map(|it| it.to_string()).unwrap_or_default();
                printed.try_iter().filter(|line| !is_quoted(line, &error)).for_each(note);
                let Some(request) = scored else { continue };
                let tried = Vec::from_iter(positions.iter().map(|at| all[*at].clone()));
                let is_reference = |at: &usize| check.answers[*at].1.column.is_some();
                let references = Vec::from_iter((0..check.answers.len()).filter(is_reference));
                let notices = compare_with_sandbox(&tried, &disk.folder, &request, &references)
                    .unwrap_or_else(|error| {
                        vec![Notice::warning(format!(
                            "cannot compare with a job's sandbox: {error}"
                        ))]
                    });
                for notice in notices {
                    match notice.as_warning() {
                        Some(text) => check.add_warning(text.into()),
                        None => note(notice.to_string()),
                    }
                }
            }
        }
        // An environment without `get_reward` leaves no column.
        let [rewards, scorers] =
            [rewards, scorers].map(|it| it.filter(|it| !it.outcomes.is_empty()));
        let DataCheck { stats, lengths, problems, mut preview } = checked;
        let images = images.map(ImageSummary);
        let large = images.and_then(|it| it.warning());
        preview.notes.extend(large.map(|it| Notice::warning(it).to_string()));
        let (rows, max_length) =
            (Shown::new(preview, &planned.recipe), planned.recipe.data.max_length);
        let online = planned.recipe.objective.online();
        let max_prompt_length = online.map(|it| max_length - it.generation.max_completion_length);
        let report = Report {
            stats,
            training,
            held_out,
            lengths,
            images,
            problems,
            rows,
            max_length,
            max_prompt_length,
            rewards,
            scorers,
        };
        context.output.show(&report)?;
        unusable(&report.problems)?;
        report.checks().try_for_each(RewardCheck::require_success)?;
        checker.training(&order).map(drop)
    }
}

/// Returns whether `error` has a line of a program's log, which may begin with the program's name.
fn is_quoted(line: &str, error: &str) -> bool {
    error.lines().map(str::trim).any(|it| !it.is_empty() && line.trim_end().ends_with(it))
}

/// Returns an error that lists the unusable rows, if there are any.
pub(crate) fn unusable(problems: &[String]) -> Result<(), Failure> {
    if problems.is_empty() { Ok(()) } else { Err(Failure::new("input", list_problems(problems))) }
}

/// Number of characters that are shown of a row in a dry run.
const CHARS_SHOWN: usize = 240;

/// Preflight that prints its progress, and each note once.
pub(crate) struct Checker {
    pub(crate) preflight: Preflight,
    output: Output,
    said: HashSet<String>,
    /// Temporary and cached folders, with the names that the user has for them.
    folder_names: BTreeMap<PathBuf, String>,
    /// Whether the first rows of the next order are printed.
    pub(crate) shows_rows: bool,
    /// Ends the thread that prints progress when it is dropped.
    _progress: Sender<()>,
}

impl Checker {
    pub(crate) fn new(output: &Output) -> Self {
        let ((progress, ended), output) = (mpsc::channel(), *output);
        thread::spawn(move || {
            let (begun, mut phases) = (Instant::now(), PhaseLog::default());
            while ended.recv_timeout(Duration::from_millis(500)) == Err(RecvTimeoutError::Timeout) {
                for line in phases.lines(begun.elapsed()) {
                    output.progress(Topic::LongPhase, &line);
                }
            }
        });
        let (preflight, said, folder_names) = Default::default();
        Self { preflight, output, said, folder_names, shows_rows: false, _progress: progress }
    }

    /// Registers a folder without weights that stands in for the model or result `name`.
    pub(crate) fn add_outline(&mut self, folder: &Path, name: String) {
        self.preflight.without_weights(folder);
        self.folder_names.insert(folder.into(), name);
    }

    /// Returns a message with names in place of the folders of outlines.
    pub(crate) fn with_names(&self, message: &str) -> String {
        self.folder_names.iter().fold(message.into(), |text: String, (folder, name)| {
            text.replace(&*folder.to_string_lossy(), name)
        })
    }

    /// Replaces the folders of outlines in an error.
    pub(crate) fn error_with_names(&self, failure: Failure) -> Failure {
        failure.reworded(|message| self.with_names(message))
    }

    /// Prints a warning of a check elsewhere, unless this one has printed it. Files may have other
    /// folders there.
    pub(crate) fn warn(&self, text: &str) {
        fn words(text: &str) -> impl Iterator<Item = &str> {
            text.split([' ', '`', '(']).filter_map(|word| word.rsplit('/').next())
        }
        let notice = Notice::warning(text);
        let text = notice.to_string();
        if !self.said.iter().any(|said| words(said).eq(words(&text))) {
            self.output.notice(&notice);
        }
    }

    pub(crate) fn training(&mut self, order: &TrainOrder) -> Result<Checked, Failure> {
        let checked =
            self.preflight.training(order).map_err(|it| self.error_with_names(it.into()))?;
        let output = self.output;
        for notice in checked.notices() {
            let notice = notice.reworded(|text| self.with_names(text));
            if self.said.insert(notice.to_string()) {
                output.notice(&notice);
            }
        }
        let shows_rows = std::mem::take(&mut self.shows_rows);
        if let Some(preview) =
            checked.preview().filter(|_| shows_rows && output.mode == Mode::Table)
        {
            for (name, _, row) in Shown::new(preview.clone(), &order.recipe).rows() {
                let text: String = row.segments.iter().map(|it| it.text.as_str()).collect();
                let text = shortened(&sanitize_line(&text), CHARS_SHOWN);
                let text = output.style_notes().paint(Colour::Quiet, &text);
                output.aside(&format!("{name}, {} tokens: {text}", row.tokens));
            }
        }
        Ok(checked)
    }
}

/// Checks the running text, images, rewards and scorers of a local run, and prints the warnings about them.
/// Its log has the other notes.
pub(crate) fn check_local_run(planned: &ResolvedRecipe, output: &Output) -> Result<(), Failure> {
    RunningText::require_unit(planned.recipe.keys(), &planned.data)?;
    let has_images = planned.recipe.vision().is_some();
    let _progress = has_images.then(|| Checker::new(output));
    if planned.recipe.all_scorers().next().is_some() {
        let checked =
            Preflight::default().training(&planned.order(PathBuf::new(), Device::Cpu)?)?;
        checked.unlogged_warnings().iter().for_each(|it| output.notice(&Notice::from_line(it)));
    } else if has_images {
        let order = planned.order(PathBuf::new(), Device::Cpu)?;
        for warning in check_run_images(&order, &planned.spec)? {
            output.notice(&Notice::warning(warning));
        }
    }
    Ok(())
}

/// Result of `fleetune data check`.
struct Report {
    /// Totals of the usable rows of all files.
    stats: DataStats,
    /// Totals of the rows that a run trains on; unknown if a row is unusable.
    training: Option<DataStats>,
    held_out: Option<DataStats>,
    lengths: Vec<usize>,
    /// Totals of the training and held-out rows; unknown if a row is unusable.
    images: Option<ImageSummary>,
    problems: Vec<String>,
    rows: Shown,
    max_length: usize,
    /// Present if the rows are prompts.
    max_prompt_length: Option<usize>,
    rewards: Option<RewardCheck>,
    scorers: Option<RewardCheck>,
}

impl Report {
    fn checks(&self) -> impl Iterator<Item = &RewardCheck> {
        self.rewards.iter().chain(&self.scorers)
    }

    /// Returns the length that a share of the rows does not exceed.
    fn quantile(&self, share: f64) -> usize {
        let at = (share * self.lengths.len().saturating_sub(1) as f64).round() as usize;
        self.lengths.get(at).copied().unwrap_or_default()
    }

    /// Returns the totals of all rows, and of the training and held-out rows unless all are trained on.
    fn totals(&self, noun: &str) -> String {
        let size = |it: &DataStats| {
            let plural = if it.rows == 1 { "" } else { "s" };
            format!("{} {noun}{plural}, {} tokens", it.rows, it.tokens)
        };
        let Some(training) = &self.training else { return size(&self.stats) };
        let trained = match self.max_prompt_length {
            Some(_) => size(training),
            None => format!("{}, {} of them trained on", size(training), training.supervised),
        };
        if *training == self.stats && self.held_out.is_none() {
            return trained;
        }
        let held_out = self.held_out.map(|it| format!("\nvalidation: {}", size(&it)));
        format!("{}\ntraining: {trained}{}", size(&self.stats), held_out.unwrap_or_default())
    }
}

/// `data check` prints one object.
#[derive(Serialize, JsonSchema)]
pub(crate) struct DataJson<'a> {
    /// The `rows` that are kept, `dropped` and `truncated`, their `tokens`, the `supervised` ones,
    /// and the `longest` row.
    #[schemars(with = "Value")]
    stats: DataStats,
    /// `training_stats`, `held_out_stats`: The counts of the training set and the validation set
    /// alone. Both are null if a row is unusable, and the second also if no row is held out.
    ///
    /// `training_stats.rows`, `training_stats.tokens`, `training_stats.supervised`,
    /// `training_stats.longest`: As in `stats`. `held_out_stats` has the same keys.
    training_stats: Option<Part>,
    held_out_stats: Option<Part>,
    /// `tokens_median`, `tokens_95_percent`, `tokens_longest`, `max_length`: The lengths of the
    /// rows, and the recipe's limit.
    tokens_median: usize,
    tokens_95_percent: usize,
    tokens_longest: usize,
    max_length: usize,
    /// `notes`, `problems`: What the check has found.
    notes: Vec<String>,
    problems: &'a [String],
    rows: Vec<RowJson>,
    #[serde(flatten)]
    prompts: Option<PromptsJson<'a>>,
    /// Only with images, [their numbers and sizes](#images-of-a-dataset).
    #[serde(skip_serializing_if = "Option::is_none")]
    images: Option<Value>,
    /// Only with `scorers`, [the same check](#reward-check) of those on validation rows. It has no
    /// sum.
    #[serde(skip_serializing_if = "Option::is_none")]
    scorer_check: Option<RewardCheckJson<'a>>,
}

/// Counts of one set. Rows are dropped and truncated before they are split, so only the whole has
/// those counts.
#[derive(Serialize, JsonSchema)]
struct Part {
    rows: u64,
    tokens: u64,
    supervised: u64,
    longest: usize,
}

#[derive(Serialize, JsonSchema)]
struct PromptsJson<'a> {
    /// `max_prompt_length`, `reward_check`: Only for a task that generates completions, the limit
    /// of a prompt and [the check of its rewards](#reward-check).
    max_prompt_length: usize,
    reward_check: Option<RewardCheckJson<'a>>,
}

impl Show for Report {
    fn table(&self, style: Style) -> String {
        let stats = &self.stats;
        if stats.rows == 0 {
            return "no usable row".into();
        }
        let (noun, key, limit) = match self.max_prompt_length {
            Some(limit) => ("prompt", "max_prompt_length", limit),
            None => ("row", "max_length", self.max_length),
        };
        let mut text = format!(
            "{}\ntokens of a {noun}: median {}, 95 % up to {}, longest {}; `{key}` is {limit}",
            self.totals(noun),
            self.quantile(0.5),
            self.quantile(0.95),
            self.quantile(1.0),
        );
        if let Some(images) = &self.images {
            text += &format!("\n{}", images.text());
        }
        for (count, what) in [(stats.dropped, "dropped"), (stats.truncated, "truncated")] {
            if count > 0 {
                let subject = if count == 1 { "row is" } else { "rows are" };
                text += &format!("\n{count} {subject} {what}");
            }
        }
        let mut parts = vec![text, self.rows.table(style)];
        parts.extend(self.checks().map(|check| reward_check::table(check, style)));
        parts.retain(|part| !part.is_empty());
        parts.join("\n\n")
    }

    fn json(&self) -> Value {
        let part = |DataStats { rows, tokens, supervised, longest, .. }| Part {
            rows,
            tokens,
            supervised,
            longest,
        };
        to_json(&DataJson {
            stats: self.stats,
            training_stats: self.training.map(part),
            held_out_stats: self.held_out.map(part),
            tokens_median: self.quantile(0.5),
            tokens_95_percent: self.quantile(0.95),
            tokens_longest: self.quantile(1.0),
            max_length: self.max_length,
            notes: self.rows.preview.notes.iter().map(|note| sanitize(note)).collect(),
            problems: &self.problems,
            rows: self.rows.json_rows(),
            prompts: self.max_prompt_length.map(|max_prompt_length| PromptsJson {
                max_prompt_length,
                reward_check: self.rewards.as_ref().map(RewardCheckJson::of),
            }),
            images: self.images.as_ref().map(ImageSummary::json),
            scorer_check: self.scorers.as_ref().map(RewardCheckJson::of),
        })
    }

    fn quiet(&self) -> String {
        self.stats.rows.to_string()
    }
}

#[cfg(test)]
mod tests {
    use fleetune_data::Preview;

    use super::*;

    #[test]
    fn only_training_rows_count_as_trained_on() {
        let of =
            |rows| DataStats { rows, tokens: 9 * rows, supervised: 2 * rows, ..Default::default() };
        let totals = |training: Option<u64>, held_out: Option<u64>| {
            let report = Report {
                stats: of(10),
                training: training.map(of),
                held_out: held_out.map(of),
                lengths: Vec::new(),
                images: None,
                problems: Vec::new(),
                rows: Shown {
                    preview: Preview { sequences: Vec::new(), notes: Vec::new() },
                    may_pack: false,
                },
                max_length: 9,
                max_prompt_length: None,
                rewards: None,
                scorers: None,
            };
            report.totals("row")
        };
        assert_eq!(totals(Some(10), None), "10 rows, 90 tokens, 20 of them trained on");
        assert_eq!(totals(None, None), "10 rows, 90 tokens");
        assert_eq!(
            totals(Some(8), Some(2)),
            "10 rows, 90 tokens\ntraining: 8 rows, 72 tokens, 16 of them trained on\n\
             validation: 2 rows, 18 tokens"
        );
    }
}
