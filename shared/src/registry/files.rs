//! Files of a version, with all that a server or a job needs to know about them.

use fleetune_spec::result_files::trained_prompts_file;
use fleetune_spec::vision::Vision;
use serde::{Deserialize, Serialize};

use crate::recipe::Quantization;
use crate::{
    Artifact, ArtifactFile, ArtifactKind, BlobHash, ByteSize, FileName, Input, InputRole, ModelSpec,
};

/// Content of a version's `trained_prompts.hashes`: the mark that prompts are missing, and one stage whose
/// salt and only hash are zeros, since every release refuses a file without a hash.
///
/// The real file confirms guessed training rows. A version keeps a file of that name, because its
/// presence tells which release wrote the prompt format.
pub const WITHHELD_PROMPTS: &[u8] = b"flprompt\x01\
    \0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\
    \x01\0\0\0\
    \0\0\0\0\0\0";

/// Returns whether a file has the tensors of a model or an adapter.
#[must_use]
pub fn is_tensor_file(name: &str) -> bool {
    matches!(name.rsplit('.').next(), Some("safetensors" | "gguf"))
}

/// Returns the hashes of the files with tensors among the `inputs` of a `role`.
#[must_use]
pub fn tensors_of_role(inputs: &[Input], role: InputRole) -> Vec<BlobHash> {
    let files = inputs.iter().filter(|input| input.role == role).map(|input| &input.file);
    files.filter(|file| is_tensor_file(file.name.as_str())).map(|file| file.blob).collect()
}

/// Gives files with hashes of prompts the names that they have in one folder.
pub fn number_prompt_files(files: &mut [ArtifactFile]) {
    for (index, file) in files.iter_mut().enumerate() {
        file.name = FileName::try_from(trained_prompts_file(index)).expect("the name is valid");
    }
}

pub(super) fn is_of_weights(input: &Input) -> bool {
    matches!(input.role, InputRole::Model | InputRole::Adapter)
}

/// Hashes of the tensors of a model and of its adapter, sorted. Equal keys mean equal weights.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct WeightsKey(Vec<BlobHash>);

impl WeightsKey {
    /// Returns the key of the weights that a job with these inputs evaluates, merges or continues.
    #[must_use]
    pub fn of_inputs(inputs: &[Input]) -> Self {
        Self::of(inputs.iter().filter(|it| is_of_weights(it)).map(|input| &input.file))
    }

    fn of<'a>(files: impl Iterator<Item = &'a ArtifactFile>) -> Self {
        let tensors = files.filter(|file| is_tensor_file(file.name.as_str()));
        let mut hashes = Vec::from_iter(tensors.map(|file| file.blob));
        hashes.sort_unstable();
        Self(hashes)
    }
}

/// A whole model, or an adapter with its base.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ModelFileSet {
    /// Files of the whole model, or of the adapter's base, sorted by name.
    pub model_files: Vec<ArtifactFile>,
    /// Files of the adapter, sorted by name; none for a whole model.
    pub adapter_files: Vec<ArtifactFile>,
    /// Configuration of the model in `model_files`.
    pub model: ModelSpec,
    /// Storage of that model in training, if the training quantised it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quantization: Option<Quantization>,
    /// Tower, if the weights were trained on images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vision: Option<Box<Vision>>,
}

impl ModelFileSet {
    /// Returns whether the weights are an adapter or a whole model.
    #[must_use]
    pub fn kind(&self) -> ArtifactKind {
        if self.adapter_files.is_empty() { ArtifactKind::Model } else { ArtifactKind::Adapter }
    }

    /// Returns the adapter, or else the whole model.
    #[must_use]
    pub fn artifact(&self) -> Artifact {
        Artifact { kind: self.kind(), step: 0, files: self.own_files().to_vec() }
    }

    /// Returns the files of the adapter, or else of the whole model.
    #[must_use]
    pub fn own_files(&self) -> &[ArtifactFile] {
        if self.adapter_files.is_empty() { &self.model_files } else { &self.adapter_files }
    }

    /// Returns the size of [`Self::own_files`].
    #[must_use]
    pub fn bytes(&self) -> ByteSize {
        ByteSize(self.own_files().iter().map(|it| it.bytes.0).fold(0, u64::saturating_add))
    }

    /// Iterates over the files of the model and of the adapter.
    pub fn files(&self) -> impl Iterator<Item = &ArtifactFile> {
        self.model_files.iter().chain(&self.adapter_files)
    }

    /// Returns all files as the inputs of a job.
    #[must_use]
    pub fn inputs(&self) -> Vec<Input> {
        let roles =
            [(InputRole::Model, &self.model_files), (InputRole::Adapter, &self.adapter_files)];
        let of_role = roles.into_iter().flat_map(|(role, files)| {
            files.iter().map(move |file| Input { role, file: file.clone() })
        });
        of_role.collect()
    }

    /// Returns whether `key` is that of the weights. A search asks this of every version.
    #[must_use]
    pub fn has_key(&self, key: &WeightsKey) -> bool {
        self.own_files().iter().any(|file| key.0.contains(&file.blob)) && self.key() == *key
    }

    /// Returns the key of the weights.
    #[must_use]
    pub fn key(&self) -> WeightsKey {
        WeightsKey::of(self.files())
    }
}
