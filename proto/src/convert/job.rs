//! Conversions of submitted jobs.

use std::collections::{BTreeMap, HashMap};

use fleetune_shared::recipe::defaults::Edition;
use fleetune_shared::{Device, EvalSpec, JobId, JobSpec, MergeSpec, ModelSpec, Recipe, Work};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{ConvertError, Field, enumeration, list, printable, required, text};
use crate::v1;

impl From<EvalSpec> for v1::EvalSpec {
    fn from(eval: EvalSpec) -> Self {
        Self {
            max_new_tokens: eval.max_new_tokens,
            task_tokens: eval.task_tokens,
            result_of: eval.result_of.map(|id| id.0),
            quantization_json: optional_to_json(eval.quantization),
            no_base: eval.no_base,
            may_stream: eval.may_stream,
            tower_json: optional_to_json(eval.tower),
            defaults_edition: eval.defaults_edition.0,
        }
    }
}

impl TryFrom<v1::EvalSpec> for EvalSpec {
    type Error = ConvertError;
    fn try_from(eval: v1::EvalSpec) -> Result<Self, ConvertError> {
        let edition = Edition(eval.defaults_edition).checked();
        let edition = edition.map_err(|error| ConvertError::new(format!("is refused: {error}")));
        Ok(Self {
            max_new_tokens: eval.max_new_tokens,
            task_tokens: eval.task_tokens,
            result_of: eval.result_of.map(JobId),
            quantization: optional_from_json(&eval.quantization_json).field("quantization_json")?,
            no_base: eval.no_base,
            may_stream: eval.may_stream,
            tower: optional_from_json(&eval.tower_json).field("tower_json")?,
            defaults_edition: edition?,
        })
    }
}

/// Returns the JSON of a value, or an empty text for `None`.
fn optional_to_json(value: Option<impl Serialize>) -> String {
    value.map(|it| serde_json::json!(it).to_string()).unwrap_or_default()
}

fn optional_from_json<T: DeserializeOwned>(json: &str) -> Result<Option<T>, ConvertError> {
    let value = (!json.is_empty()).then(|| serde_json::from_str(json)).transpose();
    value.map_err(|error| ConvertError::new(error.to_string()))
}

impl From<JobSpec> for v1::JobSpec {
    fn from(spec: JobSpec) -> Self {
        Self {
            name: spec.name,
            priority: spec.priority,
            user: Some(spec.user).filter(|user| !user.is_empty()),
            sweep: spec.sweep,
            sweep_keys: spec.sweep_keys.into_iter().collect(),
            work: Some(match spec.work {
                Work::Train { recipe } => v1::job_spec::Work::RecipeJson(recipe.canonical_json()),
                Work::Merge(merge) => v1::job_spec::Work::Merge(merge.into()),
                Work::Eval(eval) => v1::job_spec::Work::Eval(eval.into()),
                Work::Serve(server) => {
                    v1::job_spec::Work::ServeJson(serde_json::json!(server).to_string())
                }
            }),
            inputs: spec.inputs.into_iter().map(Into::into).collect(),
            model_json: model_to_json(&spec.model),
            estimates: spec
                .estimates
                .into_iter()
                .map(|(device, estimate)| v1::DeviceEstimate {
                    device: v1::Device::from(device).into(),
                    estimate: Some(estimate.into()),
                })
                .collect(),
        }
    }
}

impl TryFrom<v1::JobSpec> for JobSpec {
    type Error = ConvertError;
    fn try_from(spec: v1::JobSpec) -> Result<Self, ConvertError> {
        let work = match spec.work {
            Some(v1::job_spec::Work::RecipeJson(json)) => {
                let refused = |error| format!("is refused: {error}");
                let recipe = Recipe::read(&json).map_err(|error| ConvertError::new(refused(error)));
                let recipe = recipe.and_then(|recipe| {
                    let checked = recipe.check_received();
                    checked.map_err(|error| ConvertError::forbidden(refused(error)))?;
                    Ok(Box::new(recipe))
                });
                Work::Train { recipe: recipe.field("recipe_json")? }
            }
            Some(v1::job_spec::Work::Merge(merge)) => Work::Merge(merge.into()),
            Some(v1::job_spec::Work::Eval(eval)) => Work::Eval(eval.try_into().field("eval")?),
            Some(v1::job_spec::Work::ServeJson(json)) => {
                let read =
                    serde_json::from_str(&json).map_err(|it| ConvertError::new(it.to_string()));
                Work::Serve(read.field("serve_json")?)
            }
            None => return Err(ConvertError::new("is missing")).field("work"),
        };
        let model = model_from_json(&spec.model_json).field("model_json")?;
        let mut estimates = BTreeMap::new();
        for one in spec.estimates {
            let device: Device = enumeration::<v1::Device, _>("estimates.device", one.device)?;
            estimates.insert(device, required("estimates.estimate", one.estimate)?);
        }
        Ok(Self {
            name: text("name", spec.name)?,
            priority: spec.priority,
            user: spec.user.map(|user| text("user", user)).transpose()?.unwrap_or_default(),
            sweep: spec.sweep.map(|sweep| text("sweep", sweep)).transpose()?,
            sweep_keys: sweep_keys(spec.sweep_keys)?,
            work,
            inputs: list("inputs", spec.inputs)?,
            model,
            estimates,
        })
    }
}

/// Checks the recipe keys set by a sweep. Their values may be as long as any in a recipe.
fn sweep_keys(keys: HashMap<String, String>) -> Result<BTreeMap<String, String>, ConvertError> {
    let checked = |(key, value)| Ok((text("sweep_keys", key)?, printable("sweep_keys", value)?));
    keys.into_iter().map(checked).collect()
}

impl From<MergeSpec> for v1::MergeSpec {
    fn from(merge: MergeSpec) -> Self {
        Self { adapter_of: merge.adapter_of.map(|job| job.0) }
    }
}

impl From<v1::MergeSpec> for MergeSpec {
    fn from(merge: v1::MergeSpec) -> Self {
        Self { adapter_of: merge.adapter_of.map(JobId) }
    }
}

fn model_to_json(model: &ModelSpec) -> String {
    serde_json::to_string(model).unwrap_or_default()
}

/// Reads a model configuration, and [checks](check_model) it.
fn model_from_json(json: &str) -> Result<ModelSpec, ConvertError> {
    let model: ModelSpec = serde_json::from_str(json)
        .map_err(|error| ConvertError::new(format!("is not a model configuration: {error}")))?;
    check_model(&model).map(|()| model)
}

/// Checks that the sizes of a model are plausible, so that estimates cannot overflow.
///
/// # Errors
/// For the first size that is not.
pub fn check_model(model: &ModelSpec) -> Result<(), ConvertError> {
    printable("model_type", model.model_type.clone())?;
    let sizes = [
        ("hidden_size", model.hidden_size, 1 << 24),
        ("intermediate_size", model.intermediate_size, 1 << 24),
        ("vocab_size", model.vocab_size, 1 << 24),
        ("num_attention_heads", model.num_attention_heads, 1 << 12),
        ("num_key_value_heads", model.num_key_value_heads, 1 << 12),
        ("head_dim", model.head_dim, 1 << 12),
        ("num_hidden_layers", model.num_hidden_layers, 1 << 12),
    ];
    match sizes.into_iter().find(|(_, size, most)| !(1..=*most).contains(size)) {
        Some((key, size, most)) => {
            Err(ConvertError::new(format!("has {key} {size}, expected 1 to {most}")))
        }
        None => model.check().map_err(|why| ConvertError::new(format!("is contradictory: {why}"))),
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::job::EvalTower;
    use fleetune_shared::recipe::Quantization;

    use super::*;

    #[test]
    fn an_evaluation_keeps_all_its_fields_and_needs_a_known_edition() {
        let eval = EvalSpec {
            max_new_tokens: 1,
            task_tokens: Some(2),
            result_of: Some(JobId(3)),
            quantization: Some(Quantization::Float32),
            no_base: true,
            may_stream: true,
            tower: Some(EvalTower { cpu_bytes: 4, gpu_bytes: 5, quantization: None }),
            defaults_edition: Edition::FIRST,
        };
        let travelled = |eval: EvalSpec| EvalSpec::try_from(v1::EvalSpec::from(eval)).ok();
        for eval in [eval, EvalSpec::default()] {
            assert_eq!(travelled(eval), Some(eval));
        }
        for defaults_edition in [Edition::unstated(), Edition(Edition::NEWEST.0 + 1)] {
            assert_eq!(travelled(EvalSpec { defaults_edition, ..eval }), None);
        }
    }
}
