//! Stages that evaluate: the result of a stage, each trial of its sweep, or each of its bases.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use fleetune_data::ModelFormat;
use fleetune_data::chat::tokenizer::image_format::vision_in;
use fleetune_estimate::eval_job::MeasuredWeights;
use fleetune_scheduler::sweep::Values;
use fleetune_shared::earlier_stage::weights_among;
use fleetune_shared::recipe::PromptStyle;
use fleetune_shared::recipe::settings::scorer::Scorer;
use fleetune_shared::recipe::validate::scorers::ScorerList;
use fleetune_shared::registry::VersionId;
use fleetune_shared::trial_label::trial_label;
use fleetune_shared::vision::Vision;
use fleetune_shared::{
    ArtifactKind, Device, EvalOrder, InputRole, JobSpec, Notice, StageNeed, StageWork,
};
use fleetune_train::tasks::asking::ask_base_like;
use fleetune_train::tasks::images::tasks_have_images;
use fleetune_train::tasks::of_base::leave_out_planned;
use fleetune_train::tasks::{EvalOptions, TaskSet};

use super::super::file::{Trials, refused};
use super::super::references::stage_of_rows;
use super::super::stage::{PlannedStage, StageResult};
use super::{Planned, Planner, new_folder};
use crate::Failure;
use crate::commands::inference::eval::{EvalRequest, EvalWeights, Scoring, names_of};
use crate::context::Context;
use crate::recipe::{InputFile, TextReading, fetch_encoders};

/// One job of an evaluation stage.
struct Part<'a> {
    of: &'a StageResult,
    /// End of its stage's name, if there are several.
    suffix: Option<String>,
    /// For a template of `trials: all`, the values of the trials that it is made for.
    trials: Option<Vec<Values>>,
}

impl<'a> Planner<'a, '_> {
    /// Returns the stages that evaluate the stage `name` on `rows`.
    pub(super) async fn evaluations(
        &mut self,
        context: &Context,
        name: &str,
        rows: &Path,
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
            Some(Trials::All) => templates(parent)?,
            None | Some(Trials::Best) => {
                parent.require_known_result()?;
                vec![Part { of: &parent.result, suffix: None, trials: None }]
            }
        };
        let (keys, rows) = (&self.stage.options, (self.folder, rows));
        let request = EvalRequest::new(context, keys, rows, EvalOptions::default()).await?;
        let (waits_for, mut planned) = (self.needs.clone(), Vec::new());
        for Part { of, suffix, trials } in parts {
            self.needs.clone_from(&waits_for);
            let result = |role| StageNeed { stage: index, role: Some(role) };
            let mut files = of.base.files()?;
            match of.kind {
                _ if self.stage.is_of_bases() => self.needs.extend(of.base.need()),
                ArtifactKind::Adapter => {
                    self.needs
                        .extend([result(InputRole::Adapter)].into_iter().chain(of.base.need()));
                }
                ArtifactKind::Model => {
                    self.needs.push(result(InputRole::Model));
                    files.clear();
                }
                _ => return Err(refused(format!("`{name}` makes no weights to evaluate"))),
            }
            let mut request = request.clone();
            // The coordinator lets the first test of each base measure it, unless the stage skips the base.
            request.keys.no_base |= trials.is_some();
            let text_readings = &if trials.is_some() { of } else { &parent.result }.text_readings;
            self.inherit(&mut request, of)?;
            let of_incumbent = self.incumbent.map(|id| (id, request.clone()));
            let mut result = of.followed_by(ArtifactKind::Report, Vec::new());
            // The scorers may be those of an earlier training, and a registration needs their directions.
            result.scoring.directions.clone_from(&request.directions);
            let spec = Box::new(self.evaluation(request, of, text_readings, files)?);
            planned.push(Planned { trials, ..self.work(suffix, StageWork::Job { spec }, result) });
            if let Some((id, request)) = of_incumbent {
                planned.push(Box::pin(self.evaluation_of_version(context, id, request, of)).await?);
            }
        }
        Ok(planned)
    }

    /// Gives a request the scorers, the tools and the few-shot rows of the training behind a result.
    fn inherit(&self, request: &mut EvalRequest, of: &StageResult) -> Result<(), Failure> {
        request.score_with(self.scoring(&of.scoring)?);
        request.choose_job_tools(of.tools.as_ref(), false)?;
        let of_training = || (of.training_files.clone(), of.training_file_options.clone());
        request.examples.get_or_insert_with(of_training);
        Ok(())
    }

    /// Returns the stage that evaluates a version with the `request` for the result `of`. It needs no other stage.
    async fn evaluation_of_version(
        &mut self,
        context: &Context,
        id: &VersionId,
        mut request: EvalRequest,
        of: &StageResult,
    ) -> Result<Planned, Failure> {
        fetch_encoders(&mut request.options, &self.output)?;
        let scratch = new_folder(self.scratch)?;
        let job = request.job_of_version(context, id, self.submitter, (&scratch, &self.output));
        Ok(Planned {
            suffix: Some(format!("v{}", id.number)),
            needs: Vec::new(),
            work: StageWork::Job { spec: Box::new(Box::pin(job).await?) },
            result: of.followed_by(ArtifactKind::Report, Vec::new()),
            trials: None,
        })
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

    /// Checks the evaluation of a result or of its base, and returns its job. `files` are those of the base.
    /// `text_readings` are those of all trials that the job may stand for.
    fn evaluation(
        &mut self,
        mut request: EvalRequest,
        of: &StageResult,
        text_readings: &[TextReading],
        files: Vec<InputFile>,
    ) -> Result<JobSpec, Failure> {
        let is_base = self.stage.is_of_bases();
        if request.has_plain_text(&of.prompting)? {
            if self.stage.is_of_gate {
                return Err(refused("a gate tests answers, and plain text has none".into()));
            }
            if !request.reads_text_alike(text_readings, &of.prompting)? {
                let or_each = if is_base {
                    ""
                } else {
                    ", or test each trial in its own blocks with `trials: all`"
                };
                return Err(refused(format!(
                    "the trials differ in the unit or the blocks of plain text, and this stage can take \
                     only one; set `sample_by` and `block_tokens` in the stage{or_each}"
                )));
            }
            let notices = request.read_text_like(text_readings[0], &of.prompting)?;
            notices.iter().for_each(|notice| self.output.notice(notice));
        }
        let rows = request.fit_to_rows(&of.prompting, |warning| self.warn(warning))?;
        let scratch = new_folder(self.scratch)?;
        if is_base && !ask_base(of, (&rows, &scratch), &mut request)? {
            self.warn(
                "the base cannot be asked exactly as it is beside the result; give that stage's recipe the keys \
                 of prompts and images that it inherits",
            );
        }
        if is_base {
            let training = (&of.training_files[..], &of.training_file_options);
            leave_out_planned(training, (&rows, &of.prompting), &mut request.options)?;
        }
        fetch_encoders(&mut request.options, &self.output)?;
        let tasks = TaskSet::preview(&rows, &of.prompting, &request.options)?;
        request.try_tools(&tasks, self.submitter)?;
        self.check_evaluation(&request, of, (&rows, &scratch))?;
        let measured = MeasuredWeights {
            quantization: Some(of.recipe.quantization).filter(|it| is_base && it.quantizes()),
            may_stream: of.recipe.keys().layer_offloading == Some(true),
            visions: if tasks_have_images(&tasks) { visions_of(of)? } else { Vec::new() },
            ..MeasuredWeights::of_model(of.base.spec.clone())
        };
        let is_adapter = !is_base && of.kind == ArtifactKind::Adapter;
        let weights = EvalWeights { measured, files, is_adapter, scorer_inputs: None };
        request.job((&rows, &tasks), weights, self.submitter, &scratch)
    }

    /// Runs the preflight on each outline of a result, and gives each warning once.
    fn check_evaluation(
        &mut self,
        request: &EvalRequest,
        of: &StageResult,
        (rows, scratch): (&Path, &Path),
    ) -> Result<(), Failure> {
        let weights = |outline: &PathBuf| match of.kind {
            _ if self.stage.is_of_bases() => (of.base.model.path.clone(), None),
            ArtifactKind::Adapter => (of.base.model.path.clone(), Some(outline.clone())),
            _ => (outline.clone(), None),
        };
        let checks = Vec::from_iter(of.outlines.iter().map(weights).map(|(model, adapter)| {
            let order = EvalOrder {
                model,
                adapter,
                data: rows.to_owned(),
                max_new_tokens: request.max_new_tokens(),
                out: scratch.to_owned(),
                device: Device::Cpu,
                quantization: None,
                memory_bytes_limit: None,
            };
            let preflight = self.submitter.preflight();
            Ok(preflight.map(|it| it.check_evaluation(&order, &request.options)).transpose()?)
        }));
        let notes: BTreeSet<_> = self.fitting(checks)?.into_iter().flatten().flatten().collect();
        for warning in notes.iter().filter_map(Notice::as_warning) {
            if self.warned.insert(warning.to_owned()) {
                self.warn(warning);
            }
        }
        Ok(())
    }
}

/// Lets `request` ask the base of a result as it is asked beside that result. Returns `false` if that fails.
fn ask_base(
    of: &StageResult,
    files: (&Path, &Path),
    request: &mut EvalRequest,
) -> Result<bool, Failure> {
    // These keys of the recipe suffice for most bases, whose options then have no template.
    let mut of_recipe = of.prompting.clone();
    of_recipe.style.take_if(|style| *style == PromptStyle::Chat);
    let requested = request.keys.prompting();
    request.options.prompting = requested.clone().over(&of_recipe);
    let (result, base) = (of.format(0)?, ModelFormat::resolve(&of.base.model.path, None, None)?);
    Ok(ask_base_like((&result, of.recipe.keys()), (&base, requested), files, &mut request.options)?)
}

/// Returns a template for each way in which the trials of a sweep are evaluated.
fn templates(stage: &PlannedStage) -> Result<Vec<Part<'_>>, Failure> {
    if !matches!(stage.spec.work, StageWork::Sweep { .. }) {
        let name = &stage.written_name;
        return Err(refused(format!("`trials: all` needs a sweep, which `{name}` is not")));
    }
    let mut groups: Vec<(&StageResult, Vec<Values>)> = Vec::new();
    for (values, of) in &stage.result.by_values {
        match groups.iter_mut().find(|(first, _)| first.is_evaluated_like(of)) {
            Some((_, trials)) => trials.push(values.clone()),
            None => groups.push((of, vec![values.clone()])),
        }
    }
    if let [(_, trials)] = &mut groups[..] {
        trials.clear();
    }
    Ok(groups
        .into_iter()
        .map(|(of, trials)| Part { of, suffix: None, trials: Some(trials) })
        .collect())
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
        parts.push(Part { of, suffix, trials: None });
    }
    parts
}

/// Returns the tower of each outline of a result, with the sizes at which it sees images.
fn visions_of(result: &StageResult) -> Result<Vec<Vision>, Failure> {
    if result.outlines.is_empty() {
        // The job itself then reports a model that takes no images.
        return Ok(Vec::from_iter(vision_in(&result.base.model.path, None).ok()));
    }
    (0..result.outlines.len()).map(|index| Ok(result.format(index)?.vision()?)).collect()
}
