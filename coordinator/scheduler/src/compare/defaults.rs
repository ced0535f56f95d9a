//! Values of the keys that a recipe leaves out.
//!
//! Defaults are part of validation and may depend on other keys. Common ones are read from the
//! validated recipe. Any other value is the default if writing it out changes no setting.

use fleetune_shared::Recipe;
use fleetune_shared::recipe::{
    Algorithm, Duration, EvalStrategy, Method, Objective, RecipeFile, Targets,
};
use serde_json::{Map, Value, json};

/// Returns the keys that a recipe writes out.
pub(super) fn written(file: &RecipeFile) -> Map<String, Value> {
    match json!(file) {
        Value::Object(keys) => keys,
        _ => Map::new(),
    }
}

/// Returns the value that training uses for a common key, however the recipe spells it. It is
/// `null` if the key does not apply. Returns `None` for other keys.
pub(super) fn effective(recipe: &Recipe, key: &str) -> Option<Value> {
    let lora = match &recipe.method {
        Method::Lora(lora) => Some(lora),
        Method::Full | Method::Freeze(_) | Method::Ia3(_) => None,
    };
    let (steps, epochs) = match recipe.duration {
        Duration::Steps(steps) => (Some(steps), None),
        Duration::Epochs(epochs) => (None, Some(epochs)),
    };
    let generation = recipe.objective.online().map(|online| online.generation);
    let evaluation = &recipe.evaluation;
    Some(match key {
        "task" => json!(recipe.file().task.unwrap_or_default()),
        "seed" => json!(recipe.seed),
        "learning_rate" => json!(recipe.schedule.learning_rate),
        "lr_scheduler_type" => json!(recipe.schedule.name),
        "per_device_train_batch_size" => json!(recipe.batching.micro_batch),
        "gradient_accumulation_steps" => json!(recipe.batching.accumulation),
        "gradient_checkpointing" => json!(recipe.gradient_checkpointing),
        "max_steps" => json!(steps),
        "num_train_epochs" => json!(epochs),
        "max_length" => json!(recipe.data.max_length),
        "dataset_split" => json!(recipe.data.split),
        "optim" => json!(recipe.optim.name),
        "weight_decay" => json!(recipe.optim.adam.weight_decay),
        "adam_beta1" => json!(recipe.optim.adam.beta1),
        "adam_beta2" => json!(recipe.optim.adam.beta2),
        "adam_epsilon" => json!(recipe.optim.adam.epsilon),
        "r" => json!(lora.map(|lora| lora.r)),
        "lora_alpha" => json!(lora.map(|lora| lora.lora_alpha)),
        "target_modules" => match &lora?.target_modules {
            Targets::AllLinear => json!("all-linear"),
            Targets::Names(_) | Targets::Regex(_) => return None,
        },
        "beta" => json!(beta(&recipe.objective)?),
        "num_generations" => json!(generation.map(|it| it.group)),
        "temperature" => json!(generation.map(|it| it.temperature)),
        "save_steps" => json!(recipe.checkpointing.save_steps.unwrap_or(0)),
        "eval_strategy" => json!(evaluation.strategy),
        "eval_steps" => {
            json!((evaluation.strategy == EvalStrategy::Steps).then_some(evaluation.steps))
        }
        "metric_for_best_model" => {
            json!(fleetune_shared::recipe::eval_metric_name(&evaluation.best.metric))
        }
        _ => return None,
    })
}

fn beta(objective: &Objective) -> Option<f64> {
    match objective {
        Objective::Dpo(dpo) => Some(dpo.beta),
        Objective::Kto(kto) => Some(kto.beta),
        Objective::Cpo(cpo) => Some(cpo.beta),
        Objective::Orpo { beta, .. } => Some(*beta),
        Objective::Online(online) => match &online.algorithm {
            Algorithm::Grpo(grpo) => Some(grpo.beta),
            Algorithm::Rloo(rloo) => Some(rloo.beta),
            Algorithm::OnlineDpo(_) | Algorithm::Ppo(_) => None,
        },
        Objective::Sft(_) | Objective::Reward(_) => None,
    }
}

/// Returns the recipe with another value for one key, if it is valid and has the same settings.
/// The value `null` removes the key.
pub(super) fn equivalent(recipe: &Recipe, key: &str, value: &Value) -> Option<Recipe> {
    let mut keys = written(recipe.file());
    keys.insert(key.to_owned(), value.clone());
    keys.retain(|_, value| !value.is_null());
    let file: RecipeFile = serde_json::from_value(Value::Object(keys)).ok()?;
    // These keys change the model before the job is submitted, and no setting.
    let tokens = |file: &RecipeFile| {
        [&file.add_tokens, &file.add_special_tokens].map(|it| it.clone().unwrap_or_default())
    };
    let other = Recipe::try_from(file).ok()?;
    (same_settings(recipe, &other) && tokens(recipe.file()) == tokens(other.file()))
        .then_some(other)
}

/// Returns whether two recipes train alike. `==` would also compare how they are written.
fn same_settings(a: &Recipe, b: &Recipe) -> bool {
    (&a.model, &a.init_adapter, &a.data) == (&b.model, &b.init_adapter, &b.data)
        && (&a.method, &a.objective, &a.quantization) == (&b.method, &b.objective, &b.quantization)
        && (&a.batching, &a.duration, &a.schedule) == (&b.batching, &b.duration, &b.schedule)
        && (&a.optim, &a.clip, a.seed) == (&b.optim, &b.clip, b.seed)
        && a.gradient_checkpointing == b.gradient_checkpointing
        && a.neftune_noise_alpha == b.neftune_noise_alpha
        && a.router_aux_loss_coef == b.router_aux_loss_coef
        && (&a.checkpointing, &a.evaluation) == (&b.checkpointing, &b.evaluation)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_of_a_recipe_is_compared_or_known_not_to_change_training() {
        let recipe = Recipe::read("model_name_or_path: m\ndataset_name: d").unwrap();
        let text = format!("{recipe:#?}");
        let fields = text.lines().filter_map(|line| line.strip_prefix("    ")?.split_once(": "));
        for (field, _) in fields.filter(|(field, _)| !field.starts_with(' ')) {
            let is_compared = include_str!("defaults.rs").contains(&format!("b.{field}"));
            let others = ["file", "name", "priority", "notify", "requirements"];
            assert!(is_compared || others.contains(&field), "add `{field}` to `same_settings`");
        }
    }
}
