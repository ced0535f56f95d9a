//! Storage of the base for `chat`, `generate`, `eval` and `serve` on this machine.
//!
//! `eval` quantises the base as the training did. For the other commands, the base stays as its files
//! store it wherever that works. Otherwise it is quantised as in the result's training: at once if its
//! weights alone exceed the memory, and else after a try has run out of memory.
//! An estimate would change the numbers of runs that just fit, so it decides only for a server, which cannot try
//! again at a request. If quantising is not enough and the training had `layer_offloading`, blocks stream from host
//! memory by the same rule.

use std::path::{Path, PathBuf};

use fleetune_estimate::estimate_serving;
use fleetune_estimate::streaming::{Streaming, StreamingLevel};
use fleetune_model::generate::generator::load_generator_by;
use fleetune_model::generate::{Generator, decoding_backend};
use fleetune_shared::fit_model::never_quantized_twice;
use fleetune_shared::job::quantization_name;
use fleetune_shared::model_spec::packed::blocks::has_packed_weights;
use fleetune_shared::recipe::Quantization;
use fleetune_shared::{ByteSize, DecodeLimits, Device};
use fleetune_train::streaming::{load_for_answers, slow_answers_note};

use crate::Failure;
use crate::commands::options::device::memory_for_weights;
use crate::commands::options::storage::StorageArg;
use crate::context::Context;
use crate::large_model::FleetForm;
use crate::output::{Output, sanitize_line};
use crate::recipe::{TrainedBase, size_of_model};

/// Model and device that a command is about to use.
pub(super) struct LocalRun<'a> {
    /// Folder or file of the base.
    pub(super) model: &'a Path,
    /// Names of the adapters, or of the whole model. The first whose training quantised
    /// the base gives its storage to all, so that their scores can be compared.
    pub(super) results: Vec<PathBuf>,
    pub(super) device: Device,
    pub(super) flag: Option<StorageArg>,
    pub(super) fleet_form: FleetForm,
}

/// Returns the results of a [`LocalRun`]: its adapters, or its model if it has none.
pub(super) fn results_among<'a>(
    adapters: impl Iterator<Item = &'a String>,
    model: Option<&Path>,
) -> Vec<PathBuf> {
    let mut results = Vec::from_iter(adapters.map(PathBuf::from));
    if results.is_empty() {
        results.extend(model.map(PathBuf::from));
    }
    results
}

/// Storage for the next try of a run.
pub(super) struct BaseStorage {
    model: PathBuf,
    device: Device,
    /// `None` for that of the files.
    current: Option<Quantization>,
    /// Storage of the training and the name of its result, until it is taken.
    fallback: Option<(Quantization, String)>,
    /// Whether the base has 4-bit integers, which are never quantised again.
    is_packed: bool,
    /// Memory of the GPU, if blocks may stream.
    streams_beyond: Option<ByteSize>,
    streaming: StreamingLevel,
    fleet_form: FleetForm,
    output: Output,
}

impl BaseStorage {
    /// Chooses the storage for the first try, and names the size of a large model on the CPU.
    pub(super) fn choose(context: &Context, run: &LocalRun<'_>) -> Result<Self, Failure> {
        Self::new(context, run, run.flag == Some(StorageArg::AsTrained))
    }

    /// Does the same for an evaluation, which takes the storage of the training unless a flag names another.
    pub(super) fn like_training(context: &Context, run: &LocalRun<'_>) -> Result<Self, Failure> {
        let needs_training = run.flag.is_none_or(|it| it == StorageArg::AsTrained);
        let mut storage = Self::new(context, run, needs_training)?;
        storage.fall_back("scores depend on the storage");
        Ok(storage)
    }

    fn new(context: &Context, run: &LocalRun<'_>, needs_training: bool) -> Result<Self, Failure> {
        let LocalRun { model, device, flag, fleet_form, .. } = *run;
        let output = context.output;
        let (trained, may_stream) = match flag {
            Some(flag) if flag != StorageArg::AsTrained && device == Device::Cpu => (None, false),
            _ => first_quantized(context, run, needs_training)?,
        };
        // Loading reports a model that cannot be read.
        let is_packed = fleetune_model::spec_of(model).is_ok_and(|spec| has_packed_weights(&spec));
        let trained =
            trained.filter(|_| !is_packed && flag.is_none_or(|it| it == StorageArg::AsTrained));
        let streams = may_stream && device == Device::Cuda;
        let mut storage = Self {
            model: model.into(),
            device,
            current: None,
            fallback: None,
            is_packed,
            streams_beyond: streams.then(|| memory_for_weights(device)).transpose()?,
            streaming: StreamingLevel::default(),
            fleet_form,
            output,
        };
        if flag == Some(StorageArg::AsTrained) && trained.is_none() {
            output.note(
                "`--quantization as-trained` has no effect: no training is known to have \
                 quantised the base, so it stays as stored",
            );
        }
        match flag {
            Some(flag) => storage.current = flag.on(device, trained.map(|(how, _)| how)),
            None => storage.fallback = trained,
        }
        storage.current = unless_packed(storage.current, is_packed, |it| output.note(it));
        // Loading reports a model that cannot be read, after the files that are quicker to refuse.
        let Ok(weights) = size_of_weights(model, device, None) else { return Ok(storage) };
        if device == Device::Cpu {
            fleet_form.note_cpu(weights, &output);
        }
        if storage.fallback.is_some() {
            let memory = memory_for_weights(device)?;
            if weights > memory {
                let place = if device == Device::Cpu { "this machine" } else { "the GPU" };
                storage
                    .fall_back(&format!("the base has {weights}, and {place} can hold {memory}"));
            }
        }
        if let Some(memory) = storage.streams_beyond
            && size_of_weights(model, device, storage.current)? > memory
        {
            storage.stream_more()?;
        }
        Ok(storage)
    }

    /// Returns it for a server, which streams nothing.
    pub(super) fn resident(self) -> Self {
        Self { streams_beyond: None, streaming: StreamingLevel::default(), ..self }
    }

    /// Returns the blocks that stream from host memory.
    pub(super) fn streaming(&self) -> StreamingLevel {
        self.streaming
    }

    /// Returns the format to load the base in; `None` for that of its files.
    pub(super) fn quantization(&self) -> Option<Quantization> {
        self.current
    }

    /// Takes the storage of the training after a try has run out of memory. The caller must free all
    /// that it loaded before the next try. Returns the failure if there is no further try.
    pub(super) fn recover(&mut self, failure: Failure) -> Result<(), Failure> {
        if failure.is_out_of_memory()
            && (self.fall_back("as stored, the base leaves too little memory")
                || self.stream_more()?)
        {
            return Ok(());
        }
        Err(self.explained(failure))
    }

    /// Calls `work` until it succeeds or [`Self::recover`] gives up.
    pub(super) fn try_each<T>(
        &mut self,
        mut work: impl FnMut(&Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        loop {
            match work(self) {
                Ok(done) => return Ok(done),
                Err(failure) => self.recover(failure)?,
            }
        }
    }

    /// Adds the remedies to a lack of memory that has none.
    pub(super) fn explained(&self, failure: Failure) -> Failure {
        let has_hint = matches!(&failure, Failure::Error(report) if report.hint.is_some());
        if has_hint || !failure.is_out_of_memory() {
            return failure;
        }
        let first = match (self.current, &self.fallback) {
            (_, Some(_)) => "give `--quantization as-trained`",
            (Some(how), _) if how.quantizes() => "use shorter prompts and completions",
            (None, _) if self.is_packed => "use shorter prompts and completions",
            _ => "give `--quantization nf4`",
        };
        let fleet = self.fleet_form.0;
        failure.hint(format!("{first}, or use `--device cpu` or, for a job's result, `{fleet}`"))
    }

    /// Loads the base with the adapter in a folder.
    pub(super) fn generator(
        &self,
        adapter: Option<&Path>,
        allows_other_base: bool,
    ) -> Result<Generator, Failure> {
        let load = || {
            let ops = decoding_backend(self.device, self.current)?;
            let model = load_for_answers(&self.model, self.current, &ops, &self.streaming)?;
            slow_answers_note(model.spec(), &self.streaming).inspect(|it| self.output.note(it));
            Ok(model)
        };
        Ok(load_generator_by(&self.model, adapter, allows_other_base, load)?)
    }

    /// Streams the fewest blocks that the estimate requires, and after that all. Returns whether those are
    /// more than before.
    fn stream_more(&mut self) -> Result<bool, Failure> {
        let Some(memory) = self.streams_beyond else { return Ok(false) };
        let spec = fleetune_model::spec_of(&self.model)?;
        let Some(levels) = Streaming::of_answers(&spec, self.current) else { return Ok(false) };
        let before = self.streaming.blocks;
        let fewest = Some(levels.within(memory)).filter(|level| level.blocks > before);
        self.streaming = fewest.unwrap_or(levels.least());
        Ok(self.streaming.blocks > before)
    }

    /// Takes the storage of the training and says why. Returns whether there was one.
    fn fall_back(&mut self, reason: &str) -> bool {
        let Some((how, result)) = self.fallback.take() else { return false };
        self.current = Some(how);
        let format = quantization_name(how).unwrap_or_default();
        self.output.note(&sanitize_line(&format!(
            "{reason}, so the base is quantised to {format} as in the training of {result}; \
             --quantization chooses another format"
        )));
        true
    }
}

/// Returns the storage of the first training that quantised its base with the name of its result, and
/// whether that or an earlier one had `layer_offloading`.
fn first_quantized(
    context: &Context,
    run: &LocalRun<'_>,
    needs_training: bool,
) -> Result<(Option<(Quantization, String)>, bool), Failure> {
    let mut may_stream = false;
    for name in &run.results {
        match TrainedBase::of_name(context, name) {
            Ok(trained) => {
                may_stream |= trained.may_stream;
                if let Some(how) = trained.storage {
                    return Ok((Some((how, name.display().to_string())), may_stream));
                }
            }
            // The weights are usable without their recipe.
            Err(Failure::Error(why)) if !needs_training => {
                TrainedBase::unknown(context, &name.to_string_lossy(), &why.message);
            }
            Err(other) => return Err(TrainedBase::without_storage(&name.to_string_lossy(), other)),
        }
    }
    Ok((None, may_stream))
}

/// Returns the memory of a model's weights: on a GPU in the storage `how`, or else in that of its files.
fn size_of_weights(
    model: &Path,
    device: Device,
    how: Option<Quantization>,
) -> Result<ByteSize, Failure> {
    if device == Device::Cpu {
        return size_of_model(model);
    }
    let spec = fleetune_model::spec_of(model)?;
    let limits = DecodeLimits::for_serving(&spec, device);
    Ok(estimate_serving(&spec, how, &limits, 0, device).weights)
}

/// Returns the storage that `--quantization` has `asked` for, unless that would quantise a base of 4-bit
/// integers again. `note` then gets a sentence that says so.
pub(super) fn unless_packed(
    asked: Option<Quantization>,
    is_packed: bool,
    note: impl FnOnce(&str),
) -> Option<Quantization> {
    let Some(format) = asked.and_then(quantization_name).filter(|_| is_packed) else {
        return asked;
    };
    note(&never_quantized_twice(&format!("--quantization {format}")));
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packed_base_is_never_recorded_as_quantised() {
        let (int8, mut notes) = (Some(Quantization::EightBit { bfloat16: true }), Vec::new());
        assert_eq!(unless_packed(int8, false, |it| notes.push(it.to_owned())), int8);
        assert_eq!(unless_packed(int8, true, |it| notes.push(it.to_owned())), None);
        assert_eq!(notes, [never_quantized_twice("--quantization int8")]);
    }
}
