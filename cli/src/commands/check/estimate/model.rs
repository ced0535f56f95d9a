//! Model to estimate: a folder, a file or a known name.

use std::path::Path;

use clap::ValueEnum;
use fleetune_estimate::{Sizer, SizingSpec, TorchSetting, known_config, known_models};
use fleetune_shared::limits::MODEL_CONFIG_BYTES_MAX;
use fleetune_shared::model_spec::packed::blocks::is_packed_checkpoint;
use fleetune_shared::{Device, ModelSpec, ModelSpecError};

use crate::Failure;

/// Families that are sized for transformers without `--runtime` if the engine refuses the run.
const FALLBACK_FAMILIES: [&str; 4] = ["gpt2", "gpt_neox", "olmo2", "phi"];

/// Runtime that would train the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum RuntimeArg {
    /// Fleetune's own engine
    Fleetune,
    /// transformers, PEFT and bitsandbytes
    Hf,
}

/// Dimensions of a model: `spec` for this engine, `shape` for PyTorch.
pub(super) struct Model {
    spec: Result<ModelSpec, ModelSpecError>,
    shape: Result<SizingSpec, ModelSpecError>,
    /// Sentence that names the original of a model whose quantisation cannot be read.
    advice: Option<String>,
}

impl Model {
    /// Reads the model at `path`. If the path does not exist, looks up `name` in the list of known
    /// models.
    pub(super) fn read(name: &str, path: &Path) -> Result<Self, Failure> {
        let config = if path.is_dir() { path.join("config.json") } else { path.to_owned() };
        let is_config = config.extension().is_some_and(|end| end == "json") && config.exists();
        if path.exists() && !is_config {
            let spec = fleetune_model::spec_of(path)?;
            let shape = Ok(SizingSpec::of(&spec));
            return Ok(Self { spec: Ok(spec), shape, advice: None });
        }
        if path.is_dir() {
            fleetune_model::refuse_modelopt(path)?;
        }
        let text = if is_config {
            let io = |error| Failure::io(&config, &error);
            let bytes = std::fs::metadata(&config).map_err(io)?.len();
            if bytes > MODEL_CONFIG_BYTES_MAX {
                let limit = MODEL_CONFIG_BYTES_MAX >> 20;
                let found = format!(
                    "{}: has {bytes} bytes, expected at most {limit} MiB",
                    config.display()
                );
                return Err(Failure::new("input", found));
            }
            std::fs::read_to_string(&config).map_err(io)?
        } else {
            known_config(name).ok_or_else(|| unknown(name))?
        };
        let model = Self::of_config(&text);
        // Only the files tell which layers of such a checkpoint are floats.
        if path.is_dir() && model.spec.as_ref().is_ok_and(is_packed_checkpoint) {
            return Ok(Self { spec: Ok(fleetune_model::spec_of(path)?), ..model });
        }
        Ok(Self { advice: fleetune_model::weights::source::advice_of_card(path, &text), ..model })
    }

    /// Reads the text of a `config.json`.
    pub(super) fn of_config(text: &str) -> Self {
        let (spec, shape) = (ModelSpec::from_hf_config(text), SizingSpec::from_hf_config(text));
        Self { spec, shape, advice: None }
    }

    /// Returns whether the engine takes it for the text part of a larger model.
    pub(super) fn is_multimodal(&self) -> bool {
        self.spec.as_ref().is_ok_and(|spec| spec.features.wrapper.is_some())
    }

    /// Returns the estimator for runs that the engine refuses, if the family is in [`FALLBACK_FAMILIES`].
    pub(super) fn fallback(&self, setting: TorchSetting) -> Option<Sizer> {
        let shape = self.shape.as_ref().ok()?;
        let sizer = || Sizer::Torch { shape: Box::new(shape.clone()), setting };
        FALLBACK_FAMILIES.contains(&shape.model_type.as_str()).then(sizer)
    }

    /// Selects the estimator. Returns a note if the architecture is assumed or simplified, or if
    /// another runtime is used.
    pub(super) fn sizer(
        self,
        runtime: Option<RuntimeArg>,
        device: Device,
        setting: TorchSetting,
    ) -> Result<(Sizer, Option<String>), Failure> {
        let failure = |error: ModelSpecError| Failure::new("input", error.to_string());
        let ours = |spec| Sizer::Fleetune { model: Box::new(spec), device };
        let torch = |shape| Sizer::Torch { shape: Box::new(shape), setting };
        let assumed = |shape: &SizingSpec| {
            let message = format!(
                "architecture `{}` is not known; sized as a Llama of the same sizes",
                shape.model_type
            );
            shape.assumed.then_some(message)
        };
        match (runtime, self.spec) {
            (Some(RuntimeArg::Hf), _) => {
                let shape = self.shape.map_err(failure)?;
                let clauses = shape.simplifications().join("; it ");
                let simplified = (!clauses.is_empty()).then(|| format!("this estimate {clauses}"));
                let note = assumed(&shape).or(simplified);
                Ok((torch(shape), note))
            }
            (Some(RuntimeArg::Fleetune) | None, Ok(spec)) => Ok((ours(spec), None)),
            (None, Err(ModelSpecError::Architecture { found, .. })) => {
                let shape = self.shape.map_err(failure)?;
                let note = assumed(&shape).unwrap_or_else(|| {
                    format!("this engine does not train `{found}` yet; sized as transformers would train it")
                });
                Ok((torch(shape), Some(note)))
            }
            (Some(RuntimeArg::Fleetune), Err(error @ ModelSpecError::Architecture { .. })) => {
                Err(failure(error).hint("--runtime hf sizes models of any architecture"))
            }
            (_, Err(error)) => Err(self.advice.into_iter().fold(failure(error), Failure::hint)),
        }
    }
}

fn unknown(name: &str) -> Failure {
    let names: Vec<&str> = known_models().collect();
    let name: String = name.chars().filter(|c| !c.is_control()).take(80).collect();
    let message = match name.as_str() {
        "" => "`model_name_or_path` is missing".to_owned(),
        _ => format!("no model is known as `{name}`, and that path does not exist"),
    };
    Failure::new("not_found", message)
        .hint(format!("give a model folder or its config.json; known are {}", names.join(", ")))
}
