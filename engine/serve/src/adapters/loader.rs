//! Reads adapters and puts them on the base's device. What many adapters have in common, the
//! identity of the base and their tokenizers, is read once.

use std::collections::HashMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use fleetune_compute::gpu::Fault;
use fleetune_compute::gpu::fault::handle_fault;
use fleetune_compute::tensor::Device;
use fleetune_data::FORMAT_FILES;
use fleetune_data::chat::tokenizer::prompt_file::has_prompt_hashes;
use fleetune_model::adapter::{self, Adapter};
use fleetune_model::decode::ResidentAdapter;
use fleetune_model::generate::TextCodec;
use fleetune_model::generate::errors::without_training_advice;
use fleetune_model::{EngineError, Model, ModelFingerprint};
use fleetune_spec::BasicError;

use super::files::{Stamp, if_present};
use crate::error::ApiError;
use crate::text::Codec;

pub(crate) struct Loader {
    model: Arc<Model>,
    device: Device,
    model_path: PathBuf,
    /// Computed for the first adapter that knows its base.
    fingerprint: Option<ModelFingerprint>,
    base_codec: Arc<Codec>,
    /// Codecs that adapters use.
    codecs: HashMap<CodecKey, Weak<Codec>>,
}

/// Rows of an adapter's embedding, the hashes of its [`FORMAT_FILES`], and [`has_prompt_hashes`].
type CodecKey = (usize, Vec<Option<blake3::Hash>>, bool);

/// Adapter in host memory.
pub(super) struct Unplaced {
    adapter: Adapter,
    /// Memory that it will hold when placed.
    pub(super) bytes: u64,
    /// Taken before the first file was read.
    stamp: Stamp,
}

impl Loader {
    pub(crate) fn new(
        model: Arc<Model>,
        device: Device,
        model_path: PathBuf,
        base_codec: Arc<Codec>,
    ) -> Self {
        Self { model, device, model_path, fingerprint: None, base_codec, codecs: HashMap::new() }
    }

    /// Reads an adapter into host memory.
    pub(super) fn read(&mut self, folder: &Path) -> Result<Unplaced, ApiError> {
        let stamp = Stamp::of(folder).map_err(refusal)?;
        let adapter = adapter::load(folder).map_err(refusal)?;
        let other = adapter.other_base(&self.model_path, &mut self.fingerprint);
        if let Some(why) = other.map_err(ApiError::internal)? {
            return Err(ApiError::invalid_adapter(format!(
                "it was trained on another base: {why}; start a server of its own base"
            )));
        }
        let bytes = ResidentAdapter::bytes_of(&self.model, &adapter);
        Ok(Unplaced { adapter, bytes, stamp })
    }

    /// Puts an adapter on the device, and finds its codec. Fails if a file has changed since the load
    /// began, because the result could mix two adapters.
    pub(super) fn place(
        &mut self,
        Unplaced { adapter, stamp, .. }: Unplaced,
        folder: &Path,
    ) -> Result<(ResidentAdapter, Arc<Codec>), ApiError> {
        let adapter = ResidentAdapter::with_any_head(&self.model, adapter);
        // A banned kernel fails only this request, so it must not pass for the cause of a later error.
        if let (Err(_), Device::Gpu(gpu)) = (&adapter, &self.device) {
            handle_fault(gpu, Fault::Banned);
        }
        let adapter = adapter.map_err(refusal)?;
        let codec = self.codec(folder, adapter.vocab_size()).map_err(refusal)?;
        if Stamp::of(folder).map_err(refusal)? != stamp {
            return Err(ApiError::unavailable("its files changed while it was loaded; try again"));
        }
        Ok((adapter, codec))
    }

    fn codec(&mut self, folder: &Path, vocab_size: usize) -> Result<Arc<Codec>, EngineError> {
        let hashes = FORMAT_FILES.iter().map(|name| hash_of(&folder.join(name)));
        let key = (vocab_size, hashes.collect::<Result<_, _>>()?, has_prompt_hashes(folder)?);
        let codecs = &mut self.codecs;
        if let Some(codec) = codecs.get(&key).and_then(Weak::upgrade) {
            return Ok(codec);
        }
        let of_base = || Ok(self.base_codec.text.tokenizer().clone());
        let text = TextCodec::of_folder(of_base, self.model.spec(), folder, vocab_size)?;
        let Some(text) = text else { return Ok(self.base_codec.clone()) };
        let codec = Arc::new(Codec::of_adapter(text, &self.base_codec));
        codecs.retain(|_, codec| codec.strong_count() > 0);
        codecs.insert(key, Arc::downgrade(&codec));
        Ok(codec)
    }
}

/// Returns the hash of a file, if it exists.
fn hash_of(path: &Path) -> Result<Option<blake3::Hash>, EngineError> {
    let hash = |file| Ok(blake3::Hasher::new().update_reader(file)?.finalize());
    if_present(File::open(path).and_then(hash)).map_err(|error| EngineError::io(path, error))
}

fn refusal(error: EngineError) -> ApiError {
    match error {
        EngineError::Basic(BasicError::Input(why)) => ApiError::invalid_adapter(why),
        EngineError::Basic(BasicError::Io { source, .. })
            if source.kind() == std::io::ErrorKind::NotFound =>
        {
            ApiError::adapter_gone()
        }
        other => ApiError::internal(without_training_advice(&other)),
    }
}
