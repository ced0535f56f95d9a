//! Evaluation in this process.

use std::cell::RefCell;
use std::path::{Path, PathBuf};

use fleetune_rewards::Externals;
use fleetune_shared::{EvalOrder, RewardRequest, Scores, TrainerEvent};
use fleetune_train::Observer;
use fleetune_train::tasks::{Candidate, Evaluator};

use super::answers::AnswersFile;
use super::results::Evaluated;
use super::{Eval, Plan};
use crate::Failure;
use crate::context::Context;
use crate::output::{Progress, sanitize_line};
use crate::recipe::{BaseModel, adapter_path};

/// Name of the model without an adapter.
const BASE: &str = "base";

impl Eval {
    pub(super) fn run_here(mut self, context: &Context, plan: Plan) -> Result<(), Failure> {
        let Plan { data, options, max_new_tokens, recipe_folder, mut answers } = plan;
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
        let externals = &mut Externals::new(options.rewards(), &recipe_folder)?;
        let mut evaluator = Evaluator::load(&order, &options)?;
        for (name, candidate) in self.adapters.iter().zip(candidates) {
            let progress = &RefCell::new(Progress::steps(&context.output, name));
            let shown = &mut |done, total| progress.borrow_mut().at(done as u64, total as u64, "");
            let about = if adapters.len() > 1 { format!(" ({name})") } else { String::new() };
            let watcher = &mut Watcher { progress, about, externals };
            let report = evaluator.measure(candidate, watcher, shown);
            progress.borrow().clear();
            let report = report?;
            if let Some(file) = &mut answers {
                file.add(name, report.answers)?;
            }
            evaluated.add(name, report.rows, report.values);
        }
        answers.map(AnswersFile::keep).transpose()?;
        context.output.show(&evaluated)
    }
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
