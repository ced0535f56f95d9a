//! The key under which the fleet compares jobs. It adds images to [`EstimateKey`].

use fleetune_shared::inputs::{InputKind, JobInputs};
use fleetune_shared::{JobSpec, ModelSpec, Recipe};
use serde::{Deserialize, Serialize};

use super::estimate_key::{EstimateKey, Log2Bucket};

/// Kind of a job. Jobs with images share no measurements with those on text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct JobKey {
    pub(crate) text: EstimateKey,
    pub(crate) images: Option<ImageKey>,
}

/// Properties of a job's images that affect its speed and the error of its estimate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct ImageKey {
    /// Whether the backward pass may go through the tower.
    pub(crate) trains_tower: bool,
    /// Most tokens of an image. An evaluation does not tell them.
    pub(crate) image_tokens: Log2Bucket,
}

impl JobKey {
    /// Returns the key of a submitted job. One whose images only its agent knows of has none: older
    /// coordinators accept it, and could not read an [`ImageKey`] in its report.
    pub(crate) fn of(spec: &JobSpec) -> Option<Self> {
        let inputs = JobInputs(&spec.inputs);
        let images = match spec.recipe() {
            Some(recipe) if recipe.vision().is_some() => ImageKey::of(recipe),
            _ if !inputs.has(InputKind::ImagePack) => None,
            None if spec.evaluation().is_some_and(|it| it.tower.is_some()) => {
                Some(ImageKey { trains_tower: false, image_tokens: Log2Bucket::of(0) })
            }
            _ => return None,
        };
        Some(Self { text: EstimateKey::of(spec), images })
    }

    /// Returns the key of a run of `recipe` on `model`.
    pub(crate) fn for_training(recipe: &Recipe, model: &ModelSpec) -> Self {
        Self { text: EstimateKey::for_training(recipe, model), images: ImageKey::of(recipe) }
    }

    pub(crate) fn is_text(self) -> bool {
        self.images.is_none()
    }
}

impl ImageKey {
    fn of(recipe: &Recipe) -> Option<Self> {
        let tokens = recipe.vision()?.processor.tokens_max().min(recipe.data.max_length);
        // The tower's layers of an `init_adapter` train unless the recipe freezes them.
        let is_frozen = recipe.keys().freeze_vision_tower.unwrap_or(recipe.init_adapter.is_none());
        Some(Self { trains_tower: !is_frozen, image_tokens: Log2Bucket::of(tokens as u64) })
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::job::EvalTower;
    use fleetune_shared::{ArtifactFile, BlobHash, ByteSize, EvalSpec, Input, InputRole, Work};

    use super::*;

    #[test]
    fn an_evaluation_without_scorers_has_a_key_that_tells_its_images() {
        let config = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":160,
            "num_hidden_layers":2,"num_attention_heads":4,"vocab_size":512,
            "max_position_embeddings":512,"rms_norm_eps":1e-5}"#;
        let has_images = |(name, tower): (&str, Option<EvalTower>)| {
            let name = name.to_owned().try_into().unwrap();
            let file = ArtifactFile { name, blob: BlobHash([0; 32]), bytes: ByteSize(1) };
            let inputs = vec![Input { role: InputRole::Data, file }];
            let model = ModelSpec::from_hf_config(config).unwrap();
            let spec = JobSpec::new(
                "test".into(),
                Work::Eval(EvalSpec { tower, ..EvalSpec::default() }),
                inputs,
                model,
            );
            JobKey::of(&spec).map(|key| key.images.is_some())
        };
        let tower = EvalTower { cpu_bytes: 1, gpu_bytes: 1, quantization: None };
        let jobs = [("test.jsonl", None), ("test.0.imagepack", Some(tower))];
        assert_eq!(jobs.map(has_images), [Some(false), Some(true)]);
    }
}
