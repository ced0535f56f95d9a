//! Evaluation in this process.

use std::cell::RefCell;
use std::path::{Path, PathBuf};

use fleetune_rewards::Externals;
use fleetune_shared::{EvalOrder, RewardRequest, Scores, TrainerEvent};
use fleetune_train::Observer;
use fleetune_train::tasks::{Candidate, Evaluator, Report};

use super::answers::AnswersFile;
use super::results::{Evaluated, Measured};
use super::stored::BASE;
use super::{Eval, Plan};
use crate::Failure;
use crate::context::Context;
use crate::output::{Output, Progress, sanitize_line};
use crate::recipe::{BaseModel, adapter_path};

impl Eval {
    pub(super) fn run_here(mut self, context: &Context, plan: Plan) -> Result<(), Failure> {
        let Plan { data, options, max_new_tokens, recipe_folder, answers } = plan;
        let first = self.adapters.iter().find(|name| *name != BASE).map(Path::new);
        let BaseModel { path: model, adapter, .. } =
            BaseModel::of(context, self.model.as_deref(), first)?;
        if self.adapters.is_empty() {
            self.adapters.push(adapter.map_or_else(|| BASE.into(), |it| it.display().to_string()));
        }
        let path = |name: &String| (name != BASE).then(|| adapter_path(context, Path::new(name)));
        let adapters = self.adapters.iter().map(|name| path(name).transpose());
        let adapters = adapters.collect::<Result<Vec<_>, _>>()?;
        let order = EvalOrder {
            model,
            adapter: None,
            data,
            max_new_tokens,
            out: PathBuf::new(),
            device: self.device.resolve(&context.output),
            quantization: None,
            memory_bytes_limit: None,
        };
        let candidates = Candidate::read_all(&order, &options, &adapters)?;
        if options.rewards().is_empty() && answers.is_none() {
            let hint =
                "--answers FILE writes the answers, and --recipe FILE scores them with rewards";
            let graded = candidates.iter().try_for_each(|it| it.tasks().check_graded());
            graded.map_err(|why| Failure::usage(&why).hint(hint))?;
        }
        let mut evaluated = Evaluated::new(candidates[0].tasks());
        let output = context.output;
        let externals = &mut Externals::new(options.rewards(), &recipe_folder)?
            .logging(move |line| output.note(&sanitize_line(&line)));
        let mut evaluator = Evaluator::load(&order, &options)?;
        let mut reports = Vec::new();
        for (name, candidate) in self.adapters.iter().zip(candidates) {
            let about = if adapters.len() > 1 { format!(" ({name})") } else { String::new() };
            let report = watched(&output, (name, about), externals, |watcher, shown| {
                evaluator.measure(candidate, watcher, shown)
            })?;
            evaluated.results.push(measured(name, &report)?);
            reports.push(report);
        }
        let kept = keep(answers, &self.adapters, &reports, &output)?;
        if let Some(first) = adapters[0].as_deref().filter(|_| !adapters.contains(&None)) {
            let base = watched(&output, (BASE, String::new()), externals, |watcher, shown| {
                evaluator.measure_base((first, &reports[0]), watcher, shown)
            })?;
            evaluated.base = base.map(|report| measured(BASE, &report)).transpose()?;
        }
        evaluated.show(kept.map(|path| path.display().to_string()), &output)
    }
}

fn measured(name: &str, report: &Report) -> Result<Measured, Failure> {
    Measured::new(name, report.rows, report.values.clone(), report.lines.as_bytes())
}

/// Writes the answers to the user's file, or else to the cache folder. Returns the path.
fn keep(
    file: Option<AnswersFile>,
    names: &[String],
    reports: &[Report],
    output: &Output,
) -> Result<Option<PathBuf>, Failure> {
    let write = |mut file: AnswersFile| {
        names.iter().zip(reports).try_for_each(|(name, it)| file.add(name, &it.lines))?;
        file.keep().map(Some)
    };
    match file {
        Some(file) => write(file),
        None if reports.iter().all(|it| it.lines.is_empty()) => Ok(None),
        // A home folder that is full or read-only must not cost the scores.
        None => match AnswersFile::begin_in_cache().and_then(write) {
            Err(Failure::Error(why)) => {
                let why = sanitize_line(&why.message);
                output.note(&format!(
                    "warning: the answers are not kept: {why}; give --answers FILE"
                ));
                Ok(None)
            }
            kept => kept,
        },
    }
}

/// Runs the evaluation of one model under a progress bar.
fn watched<T>(
    output: &Output,
    (name, about): (&str, String),
    externals: &mut Externals,
    measure: impl FnOnce(&mut dyn Observer, &mut dyn FnMut(usize, usize)) -> T,
) -> T {
    let progress = &RefCell::new(Progress::steps(output, name));
    let shown = &mut |done, total| progress.borrow_mut().at(done as u64, total as u64, "");
    let found = measure(&mut Watcher { progress, about, externals }, shown);
    progress.borrow().clear();
    found
}

/// Shows the notes of one model's evaluation, and runs the user's own rewards.
struct Watcher<'a> {
    progress: &'a RefCell<Progress>,
    /// End of each note, which names one model of several.
    about: String,
    externals: &'a mut Externals,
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
        Ok(self.externals.score(request, &|| false)?)
    }
}
