//! Checkpoints of a run in progress.

use std::path::Path;

use fleetune_shared::phase::Phase;
use fleetune_shared::{BasicError, TrainerEvent};

use super::progress::Run;
use crate::checkpoint::{self, Occasion};
use crate::step_source::Halt;
use crate::{EngineError, Observer, Result, best, report, result};

pub(crate) const OPTIMIZER: &str = "optimizer.safetensors";

impl Run<'_> {
    /// Writes a checkpoint and deletes the oldest ones above the limit. Keeps the best checkpoint
    /// if the recipe asks for it.
    pub(super) fn save(&mut self, occasion: Occasion, observer: &mut dyn Observer) -> Result<()> {
        let folder = self.write_checkpoint()?;
        observer.event(TrainerEvent::Checkpoint { step: self.state.step, folder });
        let best = self.best_step();
        self.rotation.add(&self.order.out, self.state.step, occasion, best)
    }

    /// Returns the recipe's reason for a checkpoint of the current step, if it has one.
    pub(super) fn occasion(&self) -> Option<Occasion> {
        self.rotation.due(self.state.step, self.best_step() == Some(self.state.step))
    }

    /// Writes a checkpoint and returns the name of its folder.
    pub(super) fn write_checkpoint(&mut self) -> Result<String> {
        let _phase = Phase::begin("writing a checkpoint", 0);
        let (out, step, summary) = (&self.order.out, self.state.step, self.summary_so_far());
        checkpoint::write_with(out, &self.state, &self.inputs, |folder| {
            result::save_in_checkpoint(folder, self.order, self.setup, &self.model, step)?;
            report::save(folder, &summary)?;
            self.answers.write(folder)?;
            if let Some(best) = self.state.best_metric.best {
                best::add_to(folder, out, best.step, step)?;
            }
            self.source.save(folder)?;
            self.optimizer.save(&folder.join(OPTIMIZER))
        })
    }

    /// Keeps the current weights as the best. A whole model is large, so it is kept only if the recipe
    /// restores it.
    pub(super) fn keep_best(&self) -> Result<()> {
        if self.setup.adapter.is_none() && !self.setup.recipe.evaluation.best.load_at_end {
            return Ok(());
        }
        if !self.has_next_step() {
            return best::save_summary(&self.order.out, &self.summary_so_far());
        }
        let _phase = Phase::begin("writing the best weights", 0);
        best::save(self.order, self.setup, &self.model, &self.summary_so_far(), &self.answers)
    }

    /// Runs [`Self::keep_best`] for weights that were just read from `checkpoint`. If that has all
    /// the files, they are linked and not written again.
    pub(super) fn keep_resumed_as_best(&self, checkpoint: &Path) -> Result<()> {
        let adapter = self.setup.adapter.as_ref();
        let has_files = adapter.is_some()
            && !self.setup.recipe.evaluation.best.load_at_end
            && result::is_resumable(&self.model, adapter, &self.order.model)?;
        if !has_files {
            return self.keep_best();
        }
        best::link_weights(checkpoint, &self.order.out, &self.summary_so_far(), &self.answers)
    }

    /// Ends the run early and returns its error. After a stop or a failed reward, the last completed
    /// step gets a checkpoint.
    pub(super) fn halt(mut self, halt: Halt, observer: &mut dyn Observer) -> EngineError {
        let step = self.state.step;
        let is_unsaved = step > 0 && !self.order.out.join(checkpoint::name_of(step)).exists();
        if is_unsaved
            && !matches!(halt, Halt::Error(_))
            && let Err(error) = self.save(Occasion::Regular, observer)
        {
            if let Halt::Reward(cause) = halt {
                observer.event(TrainerEvent::Log { message: cause.to_string() });
            }
            return error;
        }
        match halt {
            Halt::Reward(EngineError::Basic(BasicError::Input(cause))) if step > 0 => {
                EngineError::input(format!(
                    "{cause}\nstep {step} has a checkpoint; repair the function and continue with `--resume`"
                ))
            }
            halt => halt.into_error(step),
        }
    }
}
