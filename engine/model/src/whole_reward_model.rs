//! Reward models that are no adapters: transformers' `ForSequenceClassification` with one label.

use std::path::Path;

use fleetune_compute::tensor::DType;
use fleetune_spec::ModelSpec;
use fleetune_spec::model_spec::{ModuleRole, ModuleSpec};
use fleetune_spec::recipe::Quantization;
use serde_json::Value;

use crate::encoder::Encoder;
use crate::load::assemble;
use crate::save::SCORES_LAST_TOKEN;
use crate::weights::files::{invalid_file, read_json};
use crate::weights::quantize;
use crate::weights::source::is_classifier;
use crate::{EngineError, Model, Result, WeightFiles, check_score, spec_of};

/// Configuration of a whole reward model.
#[derive(Clone, Debug)]
pub struct WholeRewardModel {
    /// Its shapes, without a head.
    pub spec: ModelSpec,
    /// Token that its training took for padding.
    pad: Option<u64>,
}

impl WholeRewardModel {
    /// Reads the configuration in `folder`; `None` for an adapter or a model that writes text.
    ///
    /// # Errors
    /// As [`spec_of`].
    pub fn read(folder: &Path) -> Result<Option<Self>> {
        let config = folder.join("config.json");
        let has = |path: &Path| path.try_exists().map_err(|error| EngineError::io(path, error));
        let is_model =
            folder.is_dir() && has(&config)? && !has(&folder.join("adapter_config.json"))?;
        if !is_model || !is_classifier(folder)? {
            return Ok(None);
        }
        if let Some(advice) = Encoder::label_advice(&read_json(&config)?) {
            return Err(invalid_file(folder, &advice));
        }
        let spec = ModelSpec { tie_word_embeddings: true, ..spec_of(folder)? };
        let keys =
            std::fs::read(&config).and_then(|text| Ok(serde_json::from_slice::<Value>(&text)?));
        let keys = keys.map_err(|error| EngineError::io(&config, error))?;
        let pad = keys["pad_token_id"].as_u64().filter(|_| keys[SCORES_LAST_TOKEN] != true);
        Ok(Some(Self { spec, pad }))
    }

    /// Returns the tokens up to the one whose state is scored. In transformers that is the last one
    /// besides `pad_token_id`, which some models also use to end a turn.
    #[must_use]
    pub fn scored<'a>(&self, ids: &'a [u32]) -> &'a [u32] {
        ids.iter().rposition(|id| self.pad != Some((*id).into())).map_or(ids, |last| &ids[..=last])
    }

    /// Checks the headers of the weights in `folder`.
    ///
    /// # Errors
    /// If a tensor is missing or has another shape, as with several labels.
    pub fn check_weights(&self, folder: &Path) -> Result<()> {
        let (files, score) = WeightFiles::open_with_score(folder)?;
        files.check_formats()?;
        check_score(&score, &self.spec).map_err(|_| {
            EngineError::input(format!("`score` is {:?}, expected one label", score.dims()))
        })
    }

    /// Loads the weights in `folder` onto the device of `other`, stored as `how` if that suits it.
    ///
    /// # Errors
    /// As [`Model::load`].
    pub fn load_beside(&self, other: &Model, folder: &Path, how: Quantization) -> Result<Model> {
        self.check_weights(folder)?;
        let ((files, score), ops) = (WeightFiles::open_with_score(folder)?, &other.ops);
        let bfloat16 = ops.activations() == DType::BF16;
        let how = if how.computes_in_bf16() == bfloat16 {
            how
        } else {
            Quantization::AsStored { bfloat16 }
        };
        let weight = |module: &ModuleSpec, name: &str| {
            let weight = quantize::read_tensor(&files, module, name, how)?;
            if module.role == ModuleRole::Table { Ok(weight) } else { ops.on_device(&weight) }
        };
        let mut model = assemble(files.spec().clone(), ops.clone(), &weight)?.read_from(folder);
        model.add_score_head(Some(score), 0)?;
        model.move_to_device(ops.clone())?;
        Ok(model)
    }
}
