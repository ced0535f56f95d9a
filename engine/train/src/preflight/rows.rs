//! Checks of a run's rows, rewards and tasks. Trials that share them read them once.

use std::path::Path;
use std::sync::Arc;

use fleetune_data::rows::trained_text::RunningText;
use fleetune_data::sets::row_count::has_more_rows;
use fleetune_data::{DataCheck, Extent, FormatFiles, Inspection, ModelFormat, PromptSets};
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::defaults::EvalDefaults;
use fleetune_shared::recipe::keys::Key;
use fleetune_shared::recipe::settings::scorer::HasScorers;
use fleetune_shared::{FailureKind, ModelSpec, Notice, Recipe, TrainOrder};

use super::memo::Memo;
use super::notes::Notes;
use crate::answering::tools::{has_environment, offering};
use crate::checkpoint::state::State;
use crate::ends::Ends;
use crate::reward_check::{RewardCheck, check_held_out};
use crate::setup::{self, TrainingData, format};
use crate::{EngineError, Result, unused_rows};

/// An order with its fitted recipe, and the state of the checkpoint that it resumes.
#[derive(Clone, Copy)]
pub(super) struct Run<'a> {
    pub(super) order: &'a TrainOrder,
    pub(super) recipe: &'a Recipe,
    pub(super) spec: &'a ModelSpec,
    pub(super) earlier: Option<&'a State>,
}

/// Outcome of reading the data of a run.
pub(super) struct Rows {
    /// All that the outcome depends on.
    pub(super) key: String,
    pub(super) report: DataCheck,
    prompts: Option<PromptSets>,
    pub(super) is_partial: bool,
    /// Whether an error may be due to the unread rows alone.
    is_inconclusive: bool,
    /// The data, or the message of an error of the input.
    pub(super) loaded: Result<Loaded, String>,
}

/// Data as a run has it.
pub(super) struct Loaded {
    pub(super) format: Option<ModelFormat>,
    pub(super) format_files: Arc<FormatFiles>,
    pub(super) data: TrainingData,
    pub(super) ends: Ends,
    notes: Notes,
}

/// Reader of rows.
pub(super) struct RowChecks {
    extent: Extent,
    /// Number of rows in a preview.
    shown: usize,
    /// Tools of the next checks. Without them, rows are checked without the schemas.
    pub(super) tools: Option<Toolbox>,
    formats: Memo<Option<ModelFormat>, 2>,
    rows: Memo<Arc<Rows>, 8>,
    rewards: Memo<RewardCheck, 8>,
    scorers: Memo<Option<RewardCheck>, 8>,
    tasks: Memo<Notes, 32>,
    /// Whether files have more rows than a number.
    counts: Memo<bool, 32>,
}

impl Default for RowChecks {
    fn default() -> Self {
        Self::new(Extent::FirstRows, 3)
    }
}

impl RowChecks {
    pub(super) fn new(extent: Extent, shown: usize) -> Self {
        let (formats, rows, rewards, scorers, tasks, counts) = Default::default();
        Self { extent, shown, tools: None, formats, rows, rewards, scorers, tasks, counts }
    }

    /// Returns the number of tasks that are read of the file at `path`; `None` for all.
    pub(super) fn tasks_max(&self, path: &Path) -> Result<Option<usize>> {
        Ok(self.extent.rows_max([&path.to_owned()])?.map(|rows| rows as usize))
    }

    /// Returns the format of a base, which needs a tokenizer.
    pub(super) fn format_of(&mut self, base: &Path) -> Result<ModelFormat> {
        let resolve = || Ok(ModelFormat::resolve_if_any(base, None, None)?);
        let known = self.formats.get((base, None::<&Path>), resolve)?;
        Ok(known.map_or_else(|| ModelFormat::resolve(base, None, None), Ok)?)
    }

    /// Checks the data of a run. A refusal that unread rows could avert leads to a longer reading,
    /// and after that to a warning.
    pub(super) fn check(&mut self, run: Run<'_>, notes: &mut Notes) -> Result<Arc<Rows>> {
        let mut rows = self.read(run, self.extent)?;
        let mut doubt = self.doubt(run, &rows)?;
        if doubt.is_some() && run.earlier.is_none() {
            rows = self.read(run, Extent::Bounded)?;
            doubt = self.doubt(run, &rows)?;
        }
        notes.0.extend(rows.report.preview.notes.iter().map(|line| Notice::from_line(line)));
        notes.0.extend(doubt.map(|why| Notice::warning(format!("in the first rows: {why}"))));
        if rows.is_partial {
            let text = "only the first rows were checked; `fleetune data check` reads all rows";
            notes.0.push(Notice::note(text));
        }
        let Ok(loaded) = &rows.loaded else { return Ok(rows) };
        notes.0.extend(loaded.notes.0.iter().cloned());
        if run.earlier.is_none() {
            notes.0.extend(self.unused_rows(run, &loaded.data, rows.is_partial)?);
        }
        let Run { order, recipe, spec, .. } = run;
        let limit = order.data.tasks.as_deref().map_or(Ok(None), |path| self.tasks_max(path))?;
        let key = (&rows.key, &recipe.evaluation.tasks, &recipe.evaluation.best.metric);
        let of_tasks = self.tasks.get(key, || {
            let (mut notes, _phase) = (Notes::default(), Phase::begin("checking tasks", 0));
            setup::tasks(
                order,
                (recipe, self.tools.as_ref()),
                (spec, loaded.format.as_ref()),
                &loaded.data,
                limit,
                &mut notes,
            )?;
            Ok(notes)
        })?;
        notes.0.extend(of_tasks.0);
        Ok(rows)
    }

    /// Returns the note for a run that needs few of its rows, as far as a bounded reading shows that.
    fn unused_rows(
        &mut self,
        Run { order, recipe, .. }: Run<'_>,
        data: &TrainingData,
        is_partial: bool,
    ) -> Result<Option<Notice>> {
        let early = unused_rows::before_loading(recipe, |count| {
            let has_more = || Ok(has_more_rows(&order.data, recipe, count, Extent::Bounded)?);
            self.counts.get((&order.data.sets, &recipe.data.encoding, count), has_more)
        })?;
        Ok(match data {
            TrainingData::Rows(sets) if !is_partial => {
                early.or_else(|| unused_rows::after_packing(recipe, &sets.train))
            }
            _ => early,
        })
    }

    /// Refuses unusable data. Returns the refusal instead if unread rows could avert it.
    fn doubt(&mut self, run: Run<'_>, rows: &Rows) -> Result<Option<String>> {
        let keys = run.recipe.keys();
        RunningText::require_unit(keys, &run.order.data)?;
        let data = match &rows.loaded {
            Ok(loaded) => &loaded.data,
            Err(why) if rows.is_inconclusive => return Ok(Some(why.clone())),
            Err(why) => return Err(EngineError::input(why)),
        };
        let checks = [self.rewards(run, rows)?, self.scorers(run, rows)?];
        if EvalDefaults::of(keys.edition()).refuses_decimal_commas {
            checks.iter().flatten().try_for_each(RewardCheck::refuse_decimal_commas)?;
        }
        let tried = checks.iter().flatten().try_for_each(RewardCheck::require_success);
        match tried.and_then(|()| check_prompts(data, run.recipe)) {
            Err(error) if rows.is_partial && error.kind() == FailureKind::Input => {
                Ok(Some(error.to_string()))
            }
            verdict => verdict.map(|()| None),
        }
    }

    /// Tries the built-in rewards, if the rows are prompts.
    pub(super) fn rewards(&mut self, run: Run<'_>, rows: &Rows) -> Result<Option<RewardCheck>> {
        let rewards = run.recipe.reward_scorers();
        // The caller can try an environment on the rows of the check.
        let is_wanted = !rewards.is_empty() || has_environment(run.recipe);
        let Some(prompts) = rows.prompts.as_ref().filter(|_| is_wanted) else { return Ok(None) };
        let format = rows.loaded.as_ref().ok().and_then(|loaded| loaded.format.as_ref());
        let tokenizer = format.map(ModelFormat::tokenizer);
        let tried = || RewardCheck::of_builtins(rewards, prompts, tokenizer, self.shown);
        self.rewards.get((&rows.key, rewards), tried).map(Some)
    }

    /// Tries the built-in scorers, if the rows are usable.
    pub(super) fn scorers(&mut self, run: Run<'_>, rows: &Rows) -> Result<Option<RewardCheck>> {
        let Ok(Loaded { format: Some(format), data, .. }) = &rows.loaded else { return Ok(None) };
        let Run { order, recipe, .. } = run;
        let resets_for_tasks = has_environment(recipe) && recipe.evaluation.tasks.is_some();
        if recipe.eval_scorers().is_empty() && !resets_for_tasks {
            return Ok(None);
        }
        let limit = order.data.tasks.as_deref().map_or(Ok(None), |path| self.tasks_max(path))?;
        let shown = self.shown;
        self.scorers
            .get(&rows.key, || setup::scorer_check(order, recipe, (format, data), limit, shown))
    }

    /// Loads an `extent` of the data as the run does.
    pub(super) fn read(&mut self, run: Run<'_>, extent: Extent) -> Result<Arc<Rows>> {
        let Run { order, recipe, spec, earlier } = run;
        let files = (&order.model, &order.init_adapter, &order.data, earlier.map(|it| it.data));
        // Otherwise the seed only chooses the held-out rows.
        let seed = (recipe.data.mixing.is_some() || earlier.is_some()).then_some(recipe.seed);
        let values = recipe.keys().values_of(|key: &Key| key.shapes_rows() && key.name() != "seed");
        let (is_adapter, tools) = (recipe.method.makes_adapter(), self.tools.as_ref());
        let described = tools.map(Toolbox::description);
        let key = format!("{:?}", (files, values, seed, is_adapter, extent, described));
        self.rows.get(key.clone(), || {
            let (mut notes, _phase) = (Notes::default(), Phase::begin("checking rows", 0));
            let mut found = Inspection::new(extent, order.out.is_dir().then(|| order.out.clone()));
            let inherited = |order: &TrainOrder| {
                let key = (&order.model, &order.init_adapter);
                let format = self.formats.get(key, || format::inherited(order))?;
                Ok(format.map(|format| offering(format, tools)))
            };
            let (model, inspection) = ((recipe, spec), Some(&mut found));
            let loaded =
                match format::with_data(order, model, inherited, earlier, inspection, &mut notes) {
                    Ok((format, data)) => {
                        let ends =
                            setup::ends(order, recipe, (spec, format.as_ref()), &data, &mut notes)?;
                        let format_files = Arc::new(format::files(format.as_ref(), recipe)?);
                        Ok(Loaded { format, format_files, data, ends, notes })
                    }
                    Err(error) if error.kind() == FailureKind::Input => Err(error.to_string()),
                    Err(error) => return Err(error),
                };
            let is_partial = found.is_partial();
            // Only all rows show by the rules of which version a run began.
            let is_inconclusive = found.is_inconclusive() || is_partial && earlier.is_some();
            let (report, prompts) = (found.report(self.shown)?, found.prompts());
            Ok(Arc::new(Rows { key, report, prompts, is_partial, is_inconclusive, loaded }))
        })
    }
}

/// Checks that there are prompts for a generation and for an evaluation.
fn check_prompts(data: &TrainingData, recipe: &Recipe) -> Result<()> {
    data.check_count(recipe)?;
    match data {
        TrainingData::Prompts(prompts) => check_held_out(recipe, prompts.held_out.as_ref()),
        TrainingData::Rows(_) | TrainingData::Commands => Ok(()),
    }
}
