//! The loop over requests, and its checkpoints.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use fleetune_data::ModelFormat;
use fleetune_model::Model;
use fleetune_shared::loop_commands::images::WithImages;
use fleetune_shared::loop_commands::{Command, Reply, Sample, sequence_of_file, state_file};
use fleetune_shared::phase::Phase;
use fleetune_shared::{
    AdapterConfig, DecodeLimits, Notice, TrainOrder, TrainSummary, TrainerEvent, progress,
};
use serde::{Deserialize, Serialize};

use super::batches;
use super::images::ImageReader;
use super::inbox::{Applied, Inbox, LoopCall};
use super::learner::{Learner, OpenStep};
use super::sampler::Sampler;
use super::snapshots::Snapshots;
use super::stops::Stops;
use crate::checkpoint::{self, Inputs, Occasion, Rotation};
use crate::run::Start;
use crate::setup::Setup;
use crate::step_source::Halt;
use crate::{EngineError, Observer, Result};

/// Longest time for which a trainer without work does not notice a stop request.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Content of a checkpoint's [`state_file`].
#[derive(Debug, Default, Serialize, Deserialize)]
struct SessionState {
    applied: Applied,
    open_step: Option<OpenStep>,
    snapshots: BTreeSet<u64>,
}

impl SessionState {
    /// Reads that of a verified checkpoint. A named save has none, and begins a new session.
    fn read(folder: &Path) -> Result<Self> {
        let names = checkpoint::file_names(folder)?;
        match names.iter().find(|name| sequence_of_file(name).is_some()) {
            Some(name) => checkpoint::read_json(&folder.join(name)),
            None => Ok(Self::default()),
        }
    }

    fn write(&self, folder: &Path) -> Result<()> {
        checkpoint::write_json(&folder.join(state_file(self.applied.sequence)), self)
    }
}

/// A loop in progress.
pub(super) struct Session<'a> {
    order: &'a TrainOrder,
    setup: &'a Setup,
    inbox: Inbox,
    learner: Learner<'a>,
    snapshots: Snapshots<'a>,
    stops: Stops<'a>,
    images: ImageReader<'a>,
    /// Whether the log says that weights of image tokens are ignored.
    has_warned_of_weights: bool,
    /// Present from a sample to the next command, so that later samples find cached prefixes.
    sampler: Option<Sampler<'a>>,
    inputs: Inputs,
    rotation: Rotation,
    /// Number of the last command that has a checkpoint.
    saved: u64,
}

/// Returns the configuration of the trained adapter, which must leave the base to the snapshots.
fn adapter_of(setup: &Setup) -> Result<&AdapterConfig> {
    let plain = setup.adapter.as_ref().filter(|config| !config.init_lora_weights.changes_base());
    plain.ok_or_else(|| {
        EngineError::input(
            "a loop needs an adapter that leaves its base unchanged; convert PiSSA and OLoRA to \
             plain LoRA",
        )
    })
}

impl<'a> Session<'a> {
    /// Returns a session that is ready for its next command.
    pub(super) fn open(
        order: &'a TrainOrder,
        setup: &'a Setup,
        mut model: Model,
        start: &Start,
        calls: Receiver<LoopCall>,
    ) -> Result<Self> {
        let mut snapshots = Snapshots::new(&order.out, adapter_of(setup)?)?;
        let (state, inputs) = start.state(order, setup, &model, 0)?;
        start.restore_weights(setup, &mut model)?;
        let mut earlier = SessionState::default();
        if let Some(folder) = start.checkpoint() {
            earlier = SessionState::read(folder)?;
            snapshots.restore(folder, &earlier.snapshots)?;
        }
        let tokenizer = setup.format.as_ref().map(ModelFormat::tokenizer);
        let stops = Stops::new(tokenizer, model.spec());
        let images = ImageReader {
            tokenizer: tokenizer.filter(|_| setup.recipe.vision().is_some()),
            max_length: setup.recipe.data.max_length,
        };
        let learner = Learner::open(order, setup, (model, state), start, earlier.open_step)?;
        let saved = earlier.applied.sequence;
        checkpoint::remove_after(&order.out, saved)?;
        Ok(Self {
            order,
            setup,
            inbox: Inbox::new(calls, earlier.applied),
            learner,
            snapshots,
            stops,
            images,
            has_warned_of_weights: false,
            sampler: None,
            inputs,
            rotation: Rotation::new(setup.recipe.checkpointing),
            saved,
        })
    }

    /// Answers requests until there was no work for the time `idle`.
    pub(super) fn answer_until_idle(
        &mut self,
        idle: Duration,
        observer: &mut dyn Observer,
    ) -> Result<(), Halt> {
        observer.event(TrainerEvent::Started { step: self.learner.state.step, steps_total: 0 });
        let (mut worked_at, mut timeout) = (Instant::now(), Duration::ZERO);
        loop {
            self.inbox.receive(timeout)?;
            Halt::if_requested(observer)?;
            if self.work(observer)? {
                (worked_at, timeout) = (Instant::now(), Duration::ZERO);
            } else if worked_at.elapsed() < idle {
                // The agent ends a trainer whose counter stands still.
                progress::advance();
                timeout = POLL_INTERVAL;
            } else {
                return Ok(());
            }
        }
    }

    /// Runs one pass of the decoder, or else one command. Returns whether there was either.
    fn work(&mut self, observer: &mut dyn Observer) -> Result<bool, Halt> {
        // A script can sample for hours after its last step. A checkpoint frees the sampler, so new
        // samples wait while the open ones end.
        let must_save = self.has_unsaved_commands() && self.rotation.is_overdue();
        if !must_save {
            self.submit_samples()?;
        } else if !self.sampler.as_ref().is_some_and(Sampler::is_busy) {
            self.save(Occasion::Time, observer)?;
            return Ok(true);
        }
        if let Some(sampler) = self.sampler.as_mut().filter(|sampler| sampler.is_busy()) {
            sampler.pass(&self.learner.model)?;
            return Ok(true);
        }
        let Some((sequence, command)) = self.inbox.take_command() else { return Ok(false) };
        self.sampler = None;
        let step_before = self.learner.state.step;
        let is_save = command.text == Command::Save;
        let reply = self.apply(sequence, command, observer)?;
        self.inbox.record(reply);
        if is_save {
            self.save(Occasion::Regular, observer)?;
        }
        self.inbox.send_reply();
        let step = self.learner.state.step;
        if let Some(occasion) = self.rotation.due(step, false).filter(|_| step > step_before) {
            self.save(occasion, observer)?;
        }
        Ok(true)
    }

    fn submit_samples(&mut self) -> Result<()> {
        loop {
            let fits = |sample: &Sample| self.sampler.as_ref().is_none_or(|it| it.fits(sample));
            let Some(call) = self.inbox.take_sample(fits) else { return Ok(()) };
            let model = &mut self.learner.model;
            let sampler = match &mut self.sampler {
                Some(sampler) => sampler,
                none => {
                    let limits = DecodeLimits::for_loop(&self.setup.recipe);
                    none.insert(Sampler::new(model, limits, self.images)?)
                }
            };
            sampler.submit(call, model, &self.snapshots, &self.stops)?;
        }
    }

    fn apply(
        &mut self,
        sequence: u64,
        command: WithImages<Command>,
        observer: &mut dyn Observer,
    ) -> Result<Reply, Halt> {
        if let Err(why) = command.check() {
            return Ok(Reply::Refused(why));
        }
        match command.text {
            Command::Forward { rows, loss, backward } => {
                let vocab_size = self.learner.model.spec().head_rows();
                let mut rows =
                    match batches::prepare(rows, &command.images, self.images, vocab_size) {
                        Ok(rows) => rows,
                        Err(why) => return Ok(Reply::Refused(why)),
                    };
                if batches::clear_image_weights(&mut rows) && !self.has_warned_of_weights {
                    self.has_warned_of_weights = true;
                    observer.notice(Notice::warning(
                        "a row gives the tokens of an image a weight or an advantage; they are never \
                         learned, so it counts as 0",
                    ));
                }
                self.learner.forward(&rows, loss, backward, || {
                    self.inbox.receive(Duration::ZERO)?;
                    Halt::if_requested(observer)
                })
            }
            Command::Step(settings) => Ok(self.learner.step(settings, observer)?),
            Command::Snapshot { keep } => {
                self.snapshots.take(sequence, &keep, &self.learner.model)?;
                Ok(Reply::Done)
            }
            // The checkpoint follows when this command is recorded, so that it includes it.
            Command::Save => Ok(Reply::Done),
        }
    }

    fn has_unsaved_commands(&self) -> bool {
        self.inbox.applied().sequence > self.saved
    }

    fn save(&mut self, occasion: Occasion, observer: &mut dyn Observer) -> Result<()> {
        let folder = self.write_checkpoint()?;
        observer.event(TrainerEvent::Checkpoint { step: self.learner.state.step, folder });
        self.rotation.add(&self.order.out, self.saved, occasion, None)
    }

    /// Writes a checkpoint and returns the name of its folder. A step can have several, so the name has
    /// the number of the last command.
    fn write_checkpoint(&mut self) -> Result<String> {
        let _phase = Phase::begin("writing a checkpoint", 0);
        self.sampler = None;
        let session = SessionState {
            applied: self.inbox.applied().clone(),
            open_step: self.learner.open_step,
            snapshots: self.snapshots.ids().clone(),
        };
        self.saved = session.applied.sequence;
        let Self { order, learner, snapshots, inputs, saved, .. } = &*self;
        checkpoint::write_numbered(&order.out, *saved, &learner.state, inputs, |folder| {
            learner.save(folder)?;
            snapshots.save(folder)?;
            session.write(folder)
        })
    }

    /// Ends an idle run with a checkpoint.
    pub(super) fn pause(mut self, observer: &mut dyn Observer) -> Result<TrainSummary> {
        let mut folder = checkpoint::name_of(self.inbox.applied().sequence);
        if !checkpoint::exists(&self.order.out.join(&folder)) {
            folder = self.write_checkpoint()?;
        }
        let summary = self.learner.summary();
        observer.event(TrainerEvent::Paused { folder, summary: summary.clone() });
        Ok(summary)
    }

    /// Ends the run early and returns its error. After a stop, all applied commands have a checkpoint.
    pub(super) fn halt(mut self, halt: Halt, observer: &mut dyn Observer) -> EngineError {
        if matches!(halt, Halt::Stop)
            && self.has_unsaved_commands()
            && let Err(error) = self.save(Occasion::Regular, observer)
        {
            return error;
        }
        halt.into_error(self.learner.state.step)
    }
}
