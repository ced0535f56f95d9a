//! Line that says what a run will train.

use fleetune_shared::recipe::{Method, PeftType, Quantization};
use fleetune_shared::{ModelSpec, Recipe};
use fleetune_train::TrainedPart;
use serde_json::json;

use super::text::thousands;

/// Describes task, method, data type and the number of trained parameters.
pub(crate) fn trained_part(
    recipe: &Recipe,
    spec: &ModelSpec,
    part: &TrainedPart,
    knows_dtype: bool,
) -> String {
    let method = match &part.adapter {
        Some(config) if config.peft_type == PeftType::Ia3 => "IA3".into(),
        Some(config) if config.use_dora => format!("DoRA (r={})", config.r),
        Some(config) => format!("LoRA (r={})", config.r),
        None if recipe.method == Method::Full => "full fine-tuning".into(),
        None => "partial fine-tuning".into(),
    };
    let base = match recipe.quantization {
        Quantization::FourBit(_) => " on a 4-bit base",
        Quantization::EightBit { .. } => " on an 8-bit base",
        Quantization::AsStored { .. } if spec.stored.is_some() => " on a quantised base",
        Quantization::AsStored { .. } | Quantization::Float32 | Quantization::Bfloat16 => "",
    };
    let task = json!(recipe.keys().task.unwrap_or_default());
    let dtype = json!(recipe.quantization.activations());
    let [task, dtype] = [&task, &dtype].map(|word| word.as_str().unwrap_or_default());
    let dtype = if knows_dtype { dtype } else { "the fleet's data type" };
    let percent = 100.0 * part.parameters as f64 / spec.parameters() as f64;
    let count = thousands(part.parameters);
    format!(
        "{task} with {method} in {dtype}{base}: {count} trained parameters, {percent:.2} % of the model"
    )
}
