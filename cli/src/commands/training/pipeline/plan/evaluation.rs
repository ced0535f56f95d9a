//! Stages that evaluate: the result of a stage, each trial of its sweep, or each of its bases.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use fleetune_data::ModelFormat;
use fleetune_data::internal::{FileOptions, vision_in, vision_of};
use fleetune_estimate::internal::EvalTower;
use fleetune_shared::internal::vision::Vision;
use fleetune_shared::internal::{EVAL_NEW_TOKENS, Scorer, ScorerList, trial_label, weights_among};
use fleetune_shared::recipe::{OneOrMany, PromptStyle};
use fleetune_shared::{
    ArtifactKind, Device, EvalOrder, EvalSpec, InputRole, JobSpec, Notice, StageNeed, StageWork,
    Work,
};
use fleetune_train::internal::{
    draw_examples, file_options_of, set_image_folder, set_likeliest_class, set_probability,
    set_scorers, set_stop, task_tokens, tasks_have_images, write_no_base_file,
};
use fleetune_train::tasks::{EvalOptions, TaskSet};

use super::super::file::{Trials, refused};
use super::super::references::stage_of_rows;
use super::super::stage::{PlannedStage, StageResult};
use super::{Planned, Planner, new_folder};
use crate::Failure;
use crate::commands::inference::eval::{
    Scoring, data_files, drop_unfit_scorers, layer_offloading_file, names_of,
};
use crate::recipe::{DataSets, InputFile, encoder_inputs, fetch_encoders};

/// Weights that one job measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Measured {
    /// A result, and the base of an adapter.
    ResultAndBase,
    /// Only the result, because another job measures that base.
    Result,
    /// Only the base, asked as the result is.
    Base,
}

/// One job of an evaluation stage.
struct Part<'a> {
    of: &'a StageResult,
    measured: Measured,
    /// End of its stage's name, if there are several.
    suffix: Option<String>,
    /// Values of its trial; none for the result of the stage.
    trial: BTreeMap<String, String>,
}

impl<'a> Planner<'a, '_> {
    /// Returns the stages that evaluate the stage `name` on `rows`.
    pub(super) fn evaluations(
        &mut self,
        name: &str,
        rows: &Path,
        data: &DataSets,
    ) -> Result<Vec<Planned>, Failure> {
        if stage_of_rows(&rows.to_string_lossy()).is_some() {
            return Err(refused(
                "`eval` takes no rows of a stage; make them the `eval_dataset` of the stage that \
                 trains, with `predict_with_generate: true`"
                    .into(),
            ));
        }
        let (index, parent) = self.find(name)?;
        let parts = match self.stage.trials {
            _ if self.stage.is_of_bases() => bases(&parent.result),
            Some(Trials::All) => trials(parent)?,
            None | Some(Trials::Best) => {
                parent.require_known_result()?;
                let (measured, trial) = (Measured::ResultAndBase, BTreeMap::new());
                vec![Part { of: &parent.result, measured, suffix: None, trial }]
            }
        };
        let (waits_for, mut planned) = (self.needs.clone(), Vec::new());
        for Part { of, measured, suffix, trial } in parts {
            self.needs.clone_from(&waits_for);
            let result = |role| StageNeed { stage: index, role: Some(role) };
            let mut files = of.base.files()?;
            match (measured, of.kind) {
                (Measured::Base, _) => self.needs.extend(of.base.need()),
                (_, ArtifactKind::Adapter) => {
                    self.needs
                        .extend([result(InputRole::Adapter)].into_iter().chain(of.base.need()));
                }
                (_, ArtifactKind::Model) => {
                    self.needs.push(result(InputRole::Model));
                    files.clear();
                }
                _ => return Err(refused(format!("`{name}` makes no weights to evaluate"))),
            }
            let options = FileOptions {
                encoding: self.stage.encoding.clone(),
                quoting: self.stage.quoting,
                image_folder: self.stage.image_folder.clone(),
                ..FileOptions::default()
            };
            let rows = data.held_out(rows, &options.for_layout(&of.prompting.layout))?;
            let (eval, towers) = self.evaluation((of, measured), &rows, &mut files)?;
            let estimates = EvalTower::estimates(&towers, &eval, &of.base.spec);
            let inputs = self.submitter.uploads.add(files);
            let spec = JobSpec::new(String::new(), Work::Eval(eval), inputs, of.base.spec.clone());
            let spec = Box::new(JobSpec { estimates, sweep_keys: trial, ..spec });
            let result = of.followed_by(ArtifactKind::Report, Vec::new());
            planned.push(self.work(suffix, StageWork::Job { spec }, result));
        }
        Ok(planned)
    }

    /// Returns the nearest stage that sets a scoring, among those that the weights come from.
    fn scored_ancestor(&self) -> Option<&'a PlannedStage> {
        let earlier = self.earlier;
        let parent = |needs: &[StageNeed]| -> Option<&'a PlannedStage> {
            let need = weights_among(needs, |need, role| need.role == Some(role))?;
            earlier.get(need.stage as usize)
        };
        std::iter::successors(parent(&self.needs), |stage| parent(&stage.spec.needs))
            .find(|stage| stage.result.scoring.is_set())
    }

    /// Returns the stage's scorers, or else those of the training that sets its scoring, as far as an
    /// evaluation job can take them.
    fn scoring(&self, trained: &Scoring) -> Result<Scoring, Failure> {
        let mut scoring = trained.clone();
        if let Some(entries) = &self.stage.scorers {
            scoring.scorers = ScorerList::read(entries.clone())?;
            scoring.folder = self.folder.into();
        } else if !trained.is_set()
            && let Some(scored) = self.scored_ancestor()
        {
            scoring = scored.result.scoring.clone().for_later_stage()?;
            if let Some(warning) = scoring.left_out_warning("`scorers` in this stage") {
                self.warn(&warning);
            }
        }
        let others = scoring.scorers.retain(Scorer::travels);
        if !others.is_empty() {
            let why = format!(
                "an evaluation job takes only built-in, encoder, `python` and `judge` scorers, \
                 and not {}",
                names_of(&others)
            );
            if self.stage.scorers.is_some() {
                return Err(refused(why));
            }
            self.warn(&why);
        }
        if scoring.scorers.scorers().is_empty() {
            scoring.max_new_tokens = None;
        }
        Ok(scoring)
    }

    /// Returns the options that the stage's own keys give.
    fn options(&self) -> EvalOptions {
        let (stage, mut options) = (self.stage, EvalOptions::default());
        options.encoding.clone_from(&stage.encoding);
        options.quoting = stage.quoting;
        set_stop(&mut options, stage.stop.as_ref().map(OneOrMany::to_vec).unwrap_or_default());
        set_likeliest_class(&mut options, stage.likeliest_class == Some(true));
        set_probability(&mut options, stage.probability == Some(true));
        set_image_folder(&mut options, stage.image_folder.as_deref());
        options
    }

    /// Checks one evaluation on `rows`, and adds its data to `files`. Rows with images also give the
    /// towers that the result may have.
    fn evaluation(
        &mut self,
        (of, measured): (&StageResult, Measured),
        rows: &Path,
        files: &mut Vec<InputFile>,
    ) -> Result<(EvalSpec, Vec<EvalTower>), Failure> {
        let (mut options, is_base) = (self.options(), measured == Measured::Base);
        if is_base {
            options.prompting = of.prompting.clone();
            // A base has no chat template that its recipe brings, and then gets plain text.
            options.prompting.style.take_if(|style| *style == PromptStyle::Chat);
        }
        let Scoring { scorers, folder, mut max_new_tokens, training, .. } =
            self.scoring(&of.scoring)?;
        set_scorers(&mut options, scorers);
        options.reward_folder = folder;
        if training.is_earlier
            && let Some(warning) = drop_unfit_scorers(&mut options, rows, &of.prompting)
        {
            self.warn(&warning);
            max_new_tokens = None;
        }
        if let Some(count @ 1..) = self.stage.num_fewshot {
            let training = (&of.training_files[..], &of.training_file_options);
            draw_examples(training, rows, count.into(), &of.prompting, &mut options)?;
        }
        let tasks = TaskSet::preview(rows, &of.prompting, &options)?;
        let has_images = tasks_have_images(&tasks);
        let mut visions = if has_images && !is_base { visions_of(of)? } else { Vec::new() };
        let task_tokens = Some(longest_task(&tasks, &options, &visions)?);
        if has_images && visions.is_empty() {
            // Without an outline, the job itself reports a model that takes no images.
            visions.extend(vision_in(&of.base.model.path, None).ok());
        }
        let default = max_new_tokens.unwrap_or(EVAL_NEW_TOKENS) as u32;
        let max_new_tokens = self.stage.max_new_tokens.unwrap_or(default);
        let out = new_folder(self.scratch)?;
        if of.may_stream {
            files.push(layer_offloading_file(&out)?);
        }
        files.extend(data_files(rows, file_options_of(&tasks), &options, &out)?);
        files.extend(self.submitter.python_inputs(&options)?);
        fetch_encoders(&mut options, &self.output)?;
        files.extend(encoder_inputs(&options)?);
        let is_adapter = of.kind == ArtifactKind::Adapter;
        if is_adapter && measured == Measured::Result {
            files.push(InputFile::new(InputRole::Adapter, write_no_base_file(&out)?, None)?);
        }
        let weights = |outline: &PathBuf| match (is_base, is_adapter) {
            (true, _) => (of.base.model.path.clone(), None),
            (false, true) => (of.base.model.path.clone(), Some(outline.clone())),
            (false, false) => (outline.clone(), None),
        };
        let checks = Vec::from_iter(of.outlines.iter().map(weights).map(|(model, adapter)| {
            let order = EvalOrder {
                model,
                adapter,
                data: rows.to_owned(),
                max_new_tokens: max_new_tokens as usize,
                out: out.clone(),
                device: Device::Cpu,
                quantization: None,
                memory_bytes_limit: None,
            };
            let preflight = self.submitter.preflight();
            Ok(preflight.map(|it| it.check_evaluation(&order, &options)).transpose()?)
        }));
        let notes: BTreeSet<_> = self.fitting(checks)?.into_iter().flatten().flatten().collect();
        for warning in notes.iter().filter_map(Notice::as_warning) {
            if self.warned.insert(warning.to_owned()) {
                self.warn(warning);
            }
        }
        // The coordinator knows the storage of a result's training.
        let quantization = Some(of.quantization).filter(|it| is_base && it.quantizes());
        let eval = EvalSpec { max_new_tokens, task_tokens, quantization, result_of: None };
        Ok((eval, visions.iter().map(|it| EvalTower::new(it, &eval, &of.base.spec)).collect()))
    }
}

/// Returns a job for each trial of a sweep. The first of each base measures that too.
fn trials(stage: &PlannedStage) -> Result<Vec<Part<'_>>, Failure> {
    let Some(trials) = &stage.result.trials else {
        return Err(refused(format!(
            "`trials: all` needs a grid or a random search without `budget` and `sweep_grow`, \
             which `{}` is not; `fleetune eval --sweep NAME` evaluates any sweep afterwards",
            stage.written_name
        )));
    };
    let mut parts: Vec<Part<'_>> = Vec::new();
    for (number, trial) in (1..).zip(trials) {
        let of = stage.result.of_trial(&trial.values);
        let is_measured = parts.iter().any(|earlier| earlier.of.has_base_of(of));
        let measured = if is_measured { Measured::Result } else { Measured::ResultAndBase };
        parts.push(Part {
            of,
            measured,
            suffix: Some(format!("{number}")),
            trial: trial.keys.clone(),
        });
    }
    Ok(parts)
}

/// Returns a job for each base of a stage, and for each way in which it is asked.
fn bases(result: &StageResult) -> Vec<Part<'_>> {
    let mut all: Vec<&StageResult> = Vec::new();
    let of_trials = result.by_values.iter().map(|(_, it)| it);
    for of in of_trials.chain([result]) {
        if !all.iter().any(|earlier| earlier.has_base_of(of)) {
            all.push(of);
        }
    }
    let names =
        Vec::from_iter(all.iter().map(|of| trial_label([("model_name_or_path", &of.base.name)])));
    let has_names = BTreeSet::from_iter(&names).len() == all.len();
    let mut parts = Vec::new();
    for (index, of) in all.iter().enumerate() {
        let suffix = if has_names { names[index].clone() } else { (index + 1).to_string() };
        let suffix = (all.len() > 1).then_some(suffix);
        parts.push(Part { of, measured: Measured::Base, suffix, trial: BTreeMap::new() });
    }
    parts
}

/// Returns the tower of each outline of a result, with the sizes at which it sees images.
fn visions_of(result: &StageResult) -> Result<Vec<Vision>, Failure> {
    let mut visions = Vec::new();
    for outline in &result.outlines {
        let format = if result.kind == ArtifactKind::Adapter {
            ModelFormat::resolve(&result.base.model.path, Some(outline.as_path()), None)?
        } else {
            ModelFormat::resolve(outline, None, None)?
        };
        visions.push(vision_of(&format)?);
    }
    Ok(visions)
}

/// Returns the expected tokens of the longest task under any of `visions`, if those are known.
fn longest_task(
    tasks: &TaskSet,
    options: &EvalOptions,
    visions: &[Vision],
) -> Result<u32, Failure> {
    let mut most = task_tokens(tasks, options, visions.first())?;
    for vision in visions.iter().skip(1) {
        most = most.max(task_tokens(tasks, options, Some(vision))?);
    }
    Ok(most)
}
