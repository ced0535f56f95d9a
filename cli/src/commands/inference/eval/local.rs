//! Evaluation in this process.

use std::cell::RefCell;
use std::fs::File;
use std::path::{Path, PathBuf};

use fleetune_compute::memory;
use fleetune_data::ModelFormat;
use fleetune_data::sources::images::prompting_over;
use fleetune_rewards::Externals;
use fleetune_shared::job::quantization_name;
use fleetune_shared::recipe::settings::scorer::{HasScorers, Scorer};
use fleetune_shared::recipe::settings::tools::HasTools;
use fleetune_shared::{Artifact, BasicError, EvalOrder, RewardRequest, Scores, TrainerEvent};
use fleetune_train::tasks::first_rows::limit_notice;
use fleetune_train::tasks::of_base::leave_out_learned;
use fleetune_train::tasks::options::{requested_prompting, set_streaming, set_toolbox};
use fleetune_train::tasks::{Candidate, EvalOptions, Evaluator, Report};
use fleetune_train::{EngineError, Observer};

use super::answers::AnswersFile;
use super::later_training::later_prompts;
use super::results::{Evaluated, Measured};
use super::scorers::scoring_of;
use super::stored::{BASE, scratch_file};
use super::{Eval, EvalRequest, Plan, Scoring, inherit_scorers, names_of};
use crate::Failure;
use crate::commands::inference::storage::{BaseStorage, LocalRun, results_among};
use crate::context::{Context, block_on_to_the_end};
use crate::large_model::FleetForm;
use crate::output::{Mode, Output, Progress, sanitize_line};
use crate::recipe::{
    BaseModel, CodeSource, TextReading, TrainedBase, adapter_path, require_named_tools, result_in,
    served_models, start_tools,
};

impl Eval {
    pub(super) fn run_here(
        mut self,
        context: &Context,
        Plan { mut request, answers }: Plan,
    ) -> Result<(), Failure> {
        request.choose_tools()?;
        let fleet_form = FleetForm::FLAG;
        let context = &context.offering(fleet_form);
        let first = self.adapters.iter().find(|name| *name != BASE).map(Path::new);
        let BaseModel { path: model, adapter, .. } =
            BaseModel::of(context, self.model.as_deref(), first)?;
        let first_name = first.or(self.model.as_deref()).map(Path::to_path_buf);
        if let Some(name) = &first_name
            && !self.names_scorers()
        {
            self.inherit_builtin_scorers(context, name, &mut request)?;
        }
        let base_model = self.base_model(context, adapter.is_some())?;
        let is_alone = self.adapters.is_empty() && adapter.is_none() && base_model.is_none();
        let whole_model =
            self.model.as_ref().filter(|_| is_alone).map(|it| it.display().to_string());
        if self.adapters.is_empty() {
            self.adapters.push(adapter.map_or_else(|| BASE.into(), |it| it.display().to_string()));
        }
        let path = |name: &String| (name != BASE).then(|| adapter_path(context, Path::new(name)));
        let adapters = self.adapters.iter().map(|name| path(name).transpose());
        let adapters = adapters.collect::<Result<Vec<_>, _>>()?;
        let names = match (&self.model, &base_model) {
            (Some(name), Some(_)) if name == Path::new(BASE) => vec![format!("./{BASE}")],
            (Some(name), Some(_)) => vec![name.display().to_string()],
            _ => self.adapters.clone(),
        };
        let first = adapters.iter().flatten().next().map(PathBuf::as_path);
        let whole = self.model.as_deref().filter(|_| first.is_none());
        let with_paths = self.adapters.iter().zip(&adapters);
        let asked = with_paths.filter_map(|(name, path)| Some((Path::new(name), path.as_deref()?)));
        for (name, path) in asked.chain(whole.map(|name| (name, model.as_path()))) {
            require_named_tools(context, request.names_tools(), name, Some(path))?;
        }
        let trained = prompting_over(requested_prompting(&request.options), &model, first)?;
        if request.has_plain_text(&trained)? {
            let of_training = first_name
                .filter(|_| request.needs_text_of_training())
                .map(|name| text_reading_of(context, &name))
                .transpose()?;
            let notices = request.read_text_like(of_training.unwrap_or_default(), &trained)?;
            notices.iter().for_each(|notice| context.output.notice(notice));
        }
        let data =
            request.fit_to_rows(&trained, |text| context.output.warn(&sanitize_line(text)))?;
        if let Some(name) = self.model.as_ref().map(|it| it.to_string_lossy())
            && let Some(folder) = block_on_to_the_end(Box::pin(later_prompts(context, &name)))?
        {
            leave_out_learned(&folder, (&data, &trained), &mut request.options)?;
        }
        let max_new_tokens = request.max_new_tokens();
        let EvalRequest { mut options, directions, training, tools, .. } = request;
        if let CodeSource::Folder(folder) = &tools.source {
            let toolbox = start_tools(options.tools(), folder, &context.output)?;
            set_toolbox(&mut options, toolbox);
        }
        let (main, recipe_folder) = (training.main.as_ref(), options.reward_folder.clone());
        let measured = |name: &str, report: &Report, lines: File| {
            Measured::new(name, report.rows, report.values.clone(), lines, &directions, main)
        };
        let named = self.adapters.iter().filter(|name| *name != BASE);
        let results = results_among(named, self.model.as_deref());
        let (device, flag) = (self.device.resolve(&context.output), self.quantization);
        let run = LocalRun { model: &model, results, device, flag, fleet_form };
        let mut storage = BaseStorage::like_training(context, &run)?;
        let mut order = EvalOrder {
            model,
            adapter: None,
            data,
            max_new_tokens,
            out: PathBuf::new(),
            device,
            quantization: storage.quantization(),
            memory_bytes_limit: None,
        };
        set_streaming(&mut options, storage.streaming());
        let mut candidates = Candidate::read_all(&order, &options, &adapters)?;
        if options.reward_scorers().is_empty() && answers.is_none() {
            let hint =
                "--answers FILE writes the answers, and --score ENTRY or --recipe FILE scores them";
            let graded = candidates.iter().try_for_each(|it| it.tasks().check_graded());
            graded.map_err(|why| Failure::usage(&why).hint(hint))?;
        }
        if let Some(notice) = limit_notice(candidates[0].tasks())? {
            context.output.notice(&notice);
        }
        let mut evaluated = Evaluated::new(candidates[0].tasks(), &options, training.clone());
        evaluated.whole_model = whole_model;
        let output = context.output;
        let models = served_models(context, options.all_scorers())?;
        let prepare = |scorers: &[Scorer]| {
            Externals::new(scorers, &recipe_folder).map(|externals| {
                let externals = externals
                    .with_models(models.as_ref())
                    .logging(move |line| output.note(&sanitize_line(&line)));
                // A script reads only the error.
                if output.mode == Mode::Table { externals.with_shown_log() } else { externals }
            })
        };
        let (rewards, scorers) = (options.reward_scorers(), options.eval_scorers());
        let externals = &mut Programs { rewards: prepare(rewards)?, scorers: prepare(scorers)? };
        #[expect(
            clippy::needless_late_init,
            reason = "it must outlive the evaluator, which may borrow it"
        )]
        let base_order;
        // A further try measures all models again, so that they have one storage.
        let (mut evaluator, reports) = loop {
            let named = names.iter().zip(candidates);
            match measure_all((&order, &options), named, externals, &output) {
                Ok(done) => break done,
                Err(failure) => storage.recover(failure)?,
            }
            order.quantization = storage.quantization();
            set_streaming(&mut options, storage.streaming());
            candidates = Candidate::read_all(&order, &options, &adapters)?;
        };
        let (reports, files): (Vec<_>, Vec<_>) = reports.into_iter().unzip();
        for ((name, report), lines) in names.iter().zip(&reports).zip(files) {
            evaluated.results.push(measured(name, report, lines)?);
        }
        evaluated.trained_rows.clone_from(&reports[0].trained_rows);
        evaluated.quantization = order.quantization.and_then(quantization_name).map(Into::into);
        base_order = base_model.map(|model| EvalOrder { model, ..order.clone() });
        // The user's file has only the named models, and is complete even if the base fails.
        let named_file = answers
            .map(|file| write_answers(file, evaluated.results.iter(), &evaluated))
            .transpose()?;
        if let Some(order) = &base_order {
            drop(evaluator);
            evaluator =
                load_evaluator(order, &options).map_err(|it| storage.explained(it.into()))?;
        }
        if base_order.is_some() || !(self.keys.no_base || adapters.contains(&None)) {
            let lines = scratch_file()?;
            let base = watched(&output, (BASE, String::new()), externals, |watcher, shown| {
                evaluator.measure_base(&reports[0], &lines, watcher, shown)
            });
            evaluated.base = match base {
                // A full disk must not cost the scores that are complete.
                Err(why @ EngineError::Basic(BasicError::Io { .. })) => {
                    output.warn(&sanitize_line(&format!("the base is not measured: {why}")));
                    None
                }
                Err(why) => return Err(storage.explained(why.into())),
                Ok(base) => base.map(|report| measured(BASE, &report, lines)).transpose()?,
            };
        }
        let kept = match named_file {
            Some(path) => Some(path),
            None => keep_in_cache(&evaluated, &output)?,
        };
        evaluated.show(kept.map(|path| path.display().to_string()), &output)
    }

    /// Uses the built-in scorers of the training whose job or folder `name` stands for. Its code
    /// runs outside the sandbox only if the user names it.
    pub(super) fn inherit_builtin_scorers(
        &self,
        context: &Context,
        name: &Path,
        request: &mut EvalRequest,
    ) -> Result<(), Failure> {
        let output = &context.output;
        let (training, scoring) = match result_in(Path::new(""), &name.to_string_lossy())? {
            Some(result) => block_on_to_the_end(async {
                let client = context.client()?;
                let job = result.weights(&client, None).await?.job;
                let (scoring, job) = Box::pin(scoring_of(&client, &job, output)).await?;
                Ok::<_, Failure>((format!("job {}", job.id), scoring))
            })?,
            None => {
                let training = format!("the training of {}", name.display());
                let scoring = match Scoring::of_result(context, name) {
                    // The weights are usable without their card.
                    Err(Failure::Error(why)) => {
                        let text =
                            format!("the scorers of {training} are unknown: {}", why.message);
                        output.warn(&sanitize_line(&text));
                        Scoring::default()
                    }
                    other => other?,
                };
                let earlier = scoring
                    .training
                    .is_earlier
                    .then(|| format!("an earlier stage of {}", name.display()));
                (earlier.unwrap_or(training), scoring)
            }
        };
        let source = (training.as_str(), scoring);
        let others = inherit_scorers(request, source, Scorer::is_builtin, output);
        if !others.is_empty() {
            let flag = |scorer: &Scorer| match scorer.python() {
                Some(it) => {
                    format!("--score {}", shell_words::quote(&format!("{}:{}", it.file, it.name)))
                }
                None => "--score ENTRY".into(),
            };
            let mut flags = Vec::from_iter(others.iter().map(flag));
            flags.dedup();
            output.note(&sanitize_line(&format!(
                "{training} also scores with {}, which this machine runs only if you ask: `{}` uses \
                 your own files, as does `--recipe FILE`",
                names_of(&others),
                flags.join(" ")
            )));
        }
        Ok(())
    }

    /// Returns the local path of `--base`, after a check that costs no evaluation.
    fn base_model(&self, context: &Context, has_adapter: bool) -> Result<Option<PathBuf>, Failure> {
        let Some(name) = &self.base else { return Ok(None) };
        let base = BaseModel::of(context, Some(name), None)?;
        if has_adapter || base.adapter.is_some() {
            return Err(Failure::usage("--base compares two whole models, but one is an adapter")
                .hint("leave out --base; an adapter is always compared with its own base"));
        }
        ModelFormat::resolve(&base.path, None, None)?;
        Ok(Some(base.path))
    }
}

/// Returns how the training behind `name` has read plain text.
fn text_reading_of(context: &Context, name: &Path) -> Result<TextReading, Failure> {
    let trained = TrainedBase::of_name(context, name);
    Ok(trained.map_err(|it| TrainedBase::without_text(&name.to_string_lossy(), it))?.text)
}

/// Loads the base of an order in place of any earlier one, whose evaluator must have been dropped.
fn load_evaluator<'a>(
    order: &'a EvalOrder,
    options: &'a EvalOptions,
) -> Result<Evaluator<'a>, EngineError> {
    // The counter of the earlier evaluator keeps its GPU open, with all of its memory.
    memory::set_counter(None);
    Evaluator::load(order, options)
}

/// Loads the base, and measures each named candidate. Returns its report with the JSON lines of its
/// answers.
fn measure_all<'a, 'b>(
    (order, options): (&'a EvalOrder, &'a EvalOptions),
    named: impl ExactSizeIterator<Item = (&'b String, Candidate)>,
    externals: &mut Programs,
    output: &Output,
) -> Result<(Evaluator<'a>, Vec<(Report, File)>), Failure> {
    let mut evaluator = load_evaluator(order, options)?;
    let (has_several, mut reports) = (named.len() > 1, Vec::new());
    for (name, candidate) in named {
        let about = if has_several { format!(" ({name})") } else { String::new() };
        let lines = scratch_file()?;
        let report = watched(output, (name, about), externals, |watcher, shown| {
            evaluator.measure(candidate, &lines, watcher, shown)
        })?;
        reports.push((report, lines));
    }
    Ok((evaluator, reports))
}

/// Writes the JSON lines of each named model, and returns the path.
fn write_answers<'a>(
    mut file: AnswersFile,
    mut models: impl Iterator<Item = &'a Measured>,
    evaluated: &Evaluated,
) -> Result<PathBuf, Failure> {
    models.try_for_each(|model| file.add(model, evaluated.quantization.as_deref()))?;
    file.keep()
}

/// Writes any answers to the cache folder. If that is full or read-only, the scores are still shown.
fn keep_in_cache(evaluated: &Evaluated, output: &Output) -> Result<Option<PathBuf>, Failure> {
    let models = evaluated.results.iter().chain(&evaluated.base);
    if !models.clone().any(Measured::has_answers) {
        return Ok(None);
    }
    match AnswersFile::begin_in_cache().and_then(|file| write_answers(file, models, evaluated)) {
        Err(Failure::Error(why)) => {
            let why = sanitize_line(&why.message);
            output.warn(&format!("the answers are not kept: {why}; give --answers FILE"));
            Ok(None)
        }
        kept => kept.map(Some),
    }
}

/// Runs the evaluation of one model under a progress bar.
fn watched<T>(
    output: &Output,
    (name, about): (&str, String),
    externals: &mut Programs,
    measure: impl FnOnce(&mut dyn Observer, &mut dyn FnMut(usize, usize)) -> Result<T, EngineError>,
) -> Result<T, EngineError> {
    let progress = &RefCell::new(Progress::steps(output, name));
    let shown = &mut |done, total| progress.borrow_mut().at(done as u64, total as u64, "");
    let found = measure(&mut Watcher { progress, about, externals }, shown);
    progress.borrow().clear();
    found.map_err(|error| match error {
        // The engine names the file of a job; here the answers are in a temporary one.
        EngineError::Basic(BasicError::Io { path, source })
            if path == Path::new(Artifact::ANSWERS) =>
        {
            EngineError::io(&std::env::temp_dir(), source)
        }
        other => other,
    })
}

/// The user's own external rewards and scorers.
struct Programs {
    rewards: Externals,
    scorers: Externals,
}

/// Shows the notes of one model's evaluation, and runs those programs.
struct Watcher<'a> {
    progress: &'a RefCell<Progress>,
    /// End of each note, which names one model of several.
    about: String,
    externals: &'a mut Programs,
}

impl Observer for Watcher<'_> {
    fn event(&mut self, event: TrainerEvent) {
        if let TrainerEvent::Log { message } = event {
            self.progress.borrow().note(&sanitize_line(&(message + &self.about)));
        }
    }

    fn external_rewards(
        &mut self,
        request: &RewardRequest,
    ) -> fleetune_compute::Result<Option<Vec<Scores>>> {
        Ok(self.externals.rewards.score(request, &|| false)?)
    }

    fn external_scorers(
        &mut self,
        request: &RewardRequest,
    ) -> fleetune_compute::Result<Option<Vec<Scores>>> {
        Ok(self.externals.scorers.score(request, &|| false)?)
    }
}
