//! Planned stages, and what later stages may do with their results.

use std::path::{Path, PathBuf};

use fleetune_data::ModelFormat;
use fleetune_data::rows::options::FileOptions;
use fleetune_scheduler::sweep::Values;
use fleetune_shared::pipeline::{GateStages, RegisterSpec, StageGate, recipe_of_stage};
use fleetune_shared::recipe::keys::{Fact, Key};
use fleetune_shared::recipe::settings::tools::HasTools;
use fleetune_shared::recipe::{FinetuningTask, Prompting, RecipeKeys};
use fleetune_shared::{
    ArtifactKind, Device, InputRole, InputSlot, JobRef, Recipe, StageNeed, StageSpec, StageWork,
    TrainOrder,
};
use fleetune_train::preflight::prompts::write_whole_outline;

use super::base::Base;
use super::file::refused;
use super::references::stage_of_rows;
use super::register::{GateFile, RegisterFile};
use crate::Failure;
use crate::commands::inference::eval::Scoring;
use crate::recipe::{OwnTools, ResolvedRecipe, TextReading, WITH_TASK_REWARD};

pub(super) struct PlannedStage {
    /// Its name in the file. An evaluation of several trials or bases makes a stage for each.
    pub(super) written_name: String,
    pub(super) spec: StageSpec,
    pub(super) result: StageResult,
}

/// Known properties of a result before its stage has run.
#[derive(Clone)]
pub(super) struct StageResult {
    /// Model that it belongs to, or that it is.
    pub(super) base: Base,
    pub(super) kind: ArtifactKind,
    /// The way in which it is asked; for a sweep, that of the first trial.
    pub(super) prompting: Prompting,
    /// Folders with its files other than weights: several for a sweep, none if checks are skipped.
    pub(super) outlines: Vec<PathBuf>,
    /// Most tokens of a row that it generates, if that is known.
    pub(super) row_tokens: Option<usize>,
    /// Order that generates its rows, if their outline lacks prompts because no check has read them all.
    pub(super) partly_outlined: Option<Box<TrainOrder>>,
    /// Scorers of the training behind it; for a sweep, those of the first trial.
    pub(super) scoring: Scoring,
    /// Its tools; for a sweep, those that its trials have in common.
    pub(super) tools: Option<OwnTools>,
    /// Files of that training's rows; none if a stage generates them.
    pub(super) training_files: Vec<PathBuf>,
    pub(super) training_file_options: FileOptions,
    /// Recipe of that training, with the path of its chat template on this machine.
    pub(super) recipe: Recipe,
    /// Ways in which that training reads plain text; for a sweep, that of the first trial comes first.
    pub(super) text_readings: Vec<TextReading>,
    /// For a sweep, the same for each trial that differs in a check, by the values that do.
    pub(super) by_values: Vec<(Values, Self)>,
}

impl StageResult {
    /// Returns that of one run, without outlines. `model` is the stage whose result it trains,
    /// `inherited` the prompting of the stages that it continues, and `folder` that of its recipe.
    pub(super) fn of(
        run: &ResolvedRecipe,
        model: Option<u32>,
        inherited: Prompting,
        folder: &Path,
    ) -> Result<Self, Failure> {
        let sets = run.recipe.data.paths.iter().zip(&run.data.sets);
        let existing = sets.filter(|(name, _)| stage_of_rows(name).is_none());
        Ok(Self {
            base: Base::of(run, model),
            kind: ArtifactKind::made_by(&run.recipe),
            prompting: run.prompting(inherited)?,
            outlines: Vec::new(),
            row_tokens: None,
            partly_outlined: None,
            scoring: Scoring::of(&run.recipe, folder),
            tools: run.tools_of_result(),
            training_files: existing.flat_map(|(_, files)| files.clone()).collect(),
            training_file_options: FileOptions::of(run.recipe.keys()),
            text_readings: vec![TextReading::of(run.recipe.keys())],
            recipe: run.order(PathBuf::new(), Device::Cpu)?.recipe,
            by_values: Vec::new(),
        })
    }

    /// Returns that of a merge or an evaluation of it.
    pub(super) fn followed_by(&self, kind: ArtifactKind, outlines: Vec<PathBuf>) -> Self {
        Self { kind, outlines, row_tokens: None, by_values: Vec::new(), ..self.clone() }
    }

    /// Returns whether the bases of both answer alike.
    pub(super) fn has_base_of(&self, other: &Self) -> bool {
        let templates = [self, other]
            .map(|it| (&it.recipe.data.chat_template, &it.recipe.data.chat_template_path));
        self.base.model.path == other.base.model.path
            && self.prompting == other.prompting
            && self.recipe.quantization == other.recipe.quantization
            && templates[0] == templates[1]
            && self.recipe.tools() == other.recipe.tools()
            && self.recipe.image_options() == other.recipe.image_options()
    }

    /// Returns whether one evaluation job suits both, apart from their weights.
    pub(super) fn is_evaluated_like(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|it| {
            let Scoring { scorers, max_new_tokens, .. } = &it.scoring;
            (it.kind, scorers.entries(), max_new_tokens, &it.training_files, &it.text_readings)
        });
        self.has_base_of(other) && own == others
    }

    /// Returns the format in which it is asked; with several outlines, that of the one with this `index`.
    pub(super) fn format(&self, index: usize) -> Result<ModelFormat, Failure> {
        let base = &self.base.model.path;
        Ok(match self.outlines.get(index) {
            Some(adapter) if self.kind == ArtifactKind::Adapter => {
                ModelFormat::resolve(base, Some(adapter.as_path()), None)?
            }
            Some(model) => ModelFormat::resolve(model, None, None)?,
            None => ModelFormat::resolve(base, None, Some(&self.recipe.data))?
                .with(self.prompting.clone()),
        })
    }

    /// Returns a folder that stands in for it.
    pub(super) fn folder(&self) -> PathBuf {
        self.outlines.first().unwrap_or(&self.base.model.path).clone()
    }
}

impl PlannedStage {
    /// Gives the outline of its rows all their prompts.
    pub(super) fn complete_outline(&self) -> Result<(), Failure> {
        let Some(order) = &self.result.partly_outlined else { return Ok(()) };
        write_whole_outline(order, &self.result.folder()).map_err(|it| {
            Failure::from(it).within(&format!("the prompts of `{}`", self.spec.result_name()))
        })
    }

    /// Returns an error unless the base and the kind of its result are known now.
    pub(super) fn require_known_result(&self) -> Result<(), Failure> {
        let swept = recipe_of_stage(&self.spec).and_then(|recipe| {
            Key::with(Fact::Base).map(Key::name).find(|key| recipe.swept(key).is_some())
        });
        swept.map_or(Ok(()), |key| {
            Err(refused(format!(
                "stage `{}` sweeps `{key}`, so no stage can use its best result; run that sweep first, \
                 or evaluate it with `trials: all`",
                self.spec.name
            )))
        })
    }

    /// Returns an error unless the recipe `user` can take its result in this role.
    pub(super) fn require_role(&self, role: InputRole, user: &RecipeKeys) -> Result<(), Failure> {
        let (key, expected) = match role {
            InputRole::Reward => return self.require_reward_model(),
            InputRole::Adapter => (InputSlot::Adapter.key(), ArtifactKind::Adapter),
            InputRole::Data => return self.require_rows(user),
            InputRole::Model => (InputSlot::Model.key(), ArtifactKind::Model),
        };
        let why = if self.makes_rows() {
            "has rows and no weights; `dataset_name` takes them"
        } else if self.result.kind != expected {
            "has the wrong kind of result; an adapter is continued by `init_adapter`, or becomes a \
             model by `merge`"
        } else if user.swept(key).is_some() {
            "gives all trials the result of a stage, so that key cannot be swept"
        } else {
            return Ok(());
        };
        Err(refused(format!("`{key}: {}` {why}", self.spec.result_name())))
    }

    pub(super) fn makes_rows(&self) -> bool {
        recipe_of_stage(&self.spec).is_some_and(|recipe| recipe.kind().makes_rows())
    }

    fn require_rows(&self, user: &RecipeKeys) -> Result<(), Failure> {
        let (name, sets) = (self.spec.result_name(), user.data_sets());
        let held_out =
            || sets.iter().filter(|(slot, _)| *slot == InputSlot::HeldOut).map(|it| &it.1);
        let why = if !self.makes_rows() {
            "has no rows, expected a stage with `task: generate`"
        } else if held_out().any(|it| *it == name)
            && held_out().any(|it| JobRef::stage(it).is_none())
        {
            "cannot share `eval_dataset` with data sets other than stages"
        } else if sets.iter().any(|(slot, it)| *it == name && user.swept(slot.key()).is_some()) {
            "gives all trials its rows, so that key cannot be swept"
        } else {
            return Ok(());
        };
        Err(refused(format!("data set `{name}` {why}")))
    }

    fn require_reward_model(&self) -> Result<(), Failure> {
        let task = recipe_of_stage(&self.spec)
            .and_then(|it| if it.swept("task").is_none() { it.task } else { None });
        // A merged model has no recipe; its configuration says whether it scores.
        let whole = fleetune_model::WholeRewardModel::read(&self.result.folder())?;
        if whole.is_some() || task == Some(FinetuningTask::Reward) {
            return Ok(());
        }
        Err(self
            .refused_as_reward_model("does not come from `task: reward`")
            .hint(WITH_TASK_REWARD))
    }

    pub(super) fn refused_as_reward_model(&self, why: &str) -> Failure {
        refused(format!("reward model `{}` {why}", self.spec.result_name()))
    }
}

impl RegisterFile {
    /// Returns the stage as it follows all `others`. Its gate tests against the version `from`.
    pub(super) fn after(
        &self,
        others: &[PlannedStage],
        from: Option<u64>,
    ) -> Result<StageSpec, Failure> {
        let Self { name, of, model, aliases, note, gate, .. } = self;
        let invalid = |why: String| refused(format!("stage `{name}`: {why}"));
        let found = (0..).zip(others).find(|(_, stage)| stage.written_name == *of);
        let (index, source) =
            found.ok_or_else(|| invalid(format!("no other stage is named `{of}`")))?;
        if source.makes_rows()
            || !matches!(source.result.kind, ArtifactKind::Adapter | ArtifactKind::Model)
        {
            return Err(invalid(format!(
                "`{of}` has no weights to register, expected a training, a sweep or a merge"
            )));
        }
        let pair = |file: &GateFile| {
            let mut own = (0..).zip(others).filter(|(_, stage)| stage.written_name == file.stage);
            let (candidate, incumbent) = (own.next()?.0, own.next()?.0);
            Some(GateStages { demand: file.demand, candidate, incumbent })
        };
        let tests = gate.iter().filter_map(pair).collect();
        let gate = (!gate.is_empty()).then_some(StageGate { from, tests });
        let tests_source = |stage: &&PlannedStage| {
            stage.result.kind == ArtifactKind::Report
                && stage.spec.needs.iter().any(|need| need.stage == index)
        };
        let goal = others
            .iter()
            .filter(tests_source)
            .find_map(|it| it.result.scoring.directions.unusual_goal());
        let spec = RegisterSpec {
            model: model.clone(),
            aliases: aliases.clone(),
            note: note.clone(),
            gate,
            goal,
            disclose_tools: self.disclose_tools,
        };
        let needs = vec![StageNeed { stage: index, role: None }];
        Ok(StageSpec { name: name.clone(), needs, work: StageWork::Register { spec } })
    }
}
