//! Translation of W&B's sweep configurations to the `sweep` section of a recipe.

use fleetune_shared::Notice;
use fleetune_shared::recipe::{RecipeKeys, SweepFile, read_values_with, stands_for_text, synonym};
use serde_json::{Map, Value, json};

use super::normalize_number;
use crate::ImportError;

/// Keys without an effect on the search.
const IGNORED: [&str; 10] = [
    "command",
    "controller",
    "description",
    "entity",
    "image_uri",
    "job",
    "name",
    "program",
    "project",
    "scheduler",
];

/// Keys that only W&B's files have, or whose values have another form there.
const OWN_KEYS: [&str; 5] = ["early_terminate", "method", "program", "project", "run_cap"];

/// Largest bound of `log_uniform` that is a plausible exponent; it gives about 160,000.
const EXPONENT_MAX: f64 = 12.0;

/// Reads a `sweep` section from a file of its own, in the form of a recipe or of W&B. Returns it with
/// notes for the user.
pub fn read_sweep(text: &str) -> Result<(SweepFile, Vec<String>), ImportError> {
    let is_text = |path: &[&str], value: &Value| {
        let within = path.strip_prefix(&["sweep"]).unwrap_or(path);
        stands_for_text(&[&["sweep"], within].concat(), value)
    };
    let Value::Object(mut config) = read_values_with(text, &is_text)? else {
        return Err(refused("expected keys and values at the top"));
    };
    if let Some(section) = config.shift_remove("sweep") {
        return Ok((section_of(section)?, Vec::new()));
    }
    let has_distributions = |parameter: &Value| {
        parameter.get("value").is_some() || parameter.get("distribution").is_some()
    };
    let parameters = config.get("parameters").and_then(Value::as_object);
    let is_own = OWN_KEYS.iter().any(|key| config.contains_key(*key))
        || config.get("metric").is_some_and(Value::is_object)
        || parameters.is_some_and(|it| it.values().any(has_distributions));
    if !is_own {
        return Ok((section_of(Value::Object(config))?, Vec::new()));
    }
    let mut notes = Vec::new();
    let section = translated(config, &mut notes)?;
    Ok((section_of(section)?, notes))
}

fn refused(message: impl std::fmt::Display) -> ImportError {
    ImportError::config(format!("sweep: {message}"))
}

/// Reads a `sweep` section.
fn section_of(section: Value) -> Result<SweepFile, ImportError> {
    let recipe = RecipeKeys::from_value(json!({"sweep": section}))?;
    recipe.sweep.ok_or_else(|| refused("it is empty"))
}

fn translated(
    mut config: Map<String, Value>,
    notes: &mut Vec<String>,
) -> Result<Value, ImportError> {
    let mut sweep = Map::new();
    let method = config.shift_remove("method");
    let method = method.as_ref().and_then(Value::as_str).unwrap_or("grid").to_lowercase();
    let mut strategy = match method.as_str() {
        "grid" | "random" => method.as_str(),
        "bayes" => {
            notes.push("`method: bayes` becomes `tpe`; W&B's is a Gaussian process".into());
            "tpe"
        }
        other => {
            return Err(refused(format!("`method` is {other}, expected grid, random or bayes")));
        }
    };
    if let Some(stop) = config.shift_remove("early_terminate") {
        let reduction = stop.get("eta").cloned().unwrap_or(json!(3));
        sweep.insert("reduction_factor".into(), reduction);
        if strategy == "tpe" {
            sweep.insert("sampler".into(), "tpe".into());
        }
        strategy = "asha";
        notes.push(
            "`early_terminate` becomes `strategy: asha`, which compares trials after 1/9 and 1/3 of the run"
                .into(),
        );
    }
    sweep.insert("strategy".into(), strategy.into());
    if let Some(metric) = config.shift_remove("metric") {
        let name = metric.get("name").and_then(Value::as_str).unwrap_or("eval_loss");
        let known = match name {
            "loss" | "eval/loss" | "eval_loss" | "val_loss" | "validation_loss" => {
                "eval_loss".into()
            }
            other => other.replacen("eval/", "eval_", 1),
        };
        if known != name {
            notes.push(format!("the metric `{name}` becomes `{known}`"));
        }
        sweep.insert("metric".into(), known.into());
        if let Some(goal) = metric.get("goal") {
            sweep.insert("goal".into(), goal.clone());
        }
    }
    if let Some(count) = config.shift_remove("run_cap") {
        sweep.insert("max_trials".into(), count);
    }
    let parameters = config.shift_remove("parameters");
    let Some(Value::Object(parameters)) = parameters else {
        return Err(refused("`parameters` is missing"));
    };
    let mut found = Map::new();
    for (name, parameter) in parameters {
        let (key, values) = translate_parameter(&name, parameter, notes)?;
        found.insert(key, values);
    }
    sweep.insert("parameters".into(), Value::Object(found));
    config.retain(|key, _| !IGNORED.contains(&key.as_str()));
    match config.keys().next() {
        Some(key) => Err(refused(format!("`{key}` of W&B has no counterpart; remove it"))),
        None => Ok(Value::Object(sweep)),
    }
}

/// Returns the recipe's key of a parameter, and its values.
fn translate_parameter(
    name: &str,
    parameter: Value,
    notes: &mut Vec<String>,
) -> Result<(String, Value), ImportError> {
    let bad = |found: &str| refused(format!("parameter `{name}` {found}"));
    let key = synonym(name).unwrap_or_else(|| name.to_owned());
    let Value::Object(mut parameter) = parameter else {
        return Err(bad("has no `value`, `values` or range"));
    };
    let exp = |value: Option<Value>| {
        value.as_ref().and_then(super::number).map_or(Value::Null, |x| json!(x.exp()))
    };
    let distribution = parameter.shift_remove("distribution");
    let distribution =
        distribution.as_ref().and_then(Value::as_str).unwrap_or_default().to_lowercase();
    let step = parameter.shift_remove("q").map(normalize_number);
    let [value, values, min, max] =
        ["value", "values", "min", "max"].map(|key| parameter.shift_remove(key));
    if let Some(other) = parameter.keys().next() {
        return Err(bad(&format!("has `{other}`, which has no counterpart")));
    }
    if let Some(value) = value {
        return Ok((key, json!([normalize_number(value)])));
    }
    if let Some(Value::Array(values)) = values {
        return Ok((key, values.into_iter().map(normalize_number).collect()));
    }
    let whole = |value: &Option<Value>| value.as_ref().is_some_and(|value| value.is_i64());
    let bounds = [&min, &max].map(|bound| bound.as_ref().and_then(super::number));
    if let ("log_uniform", [Some(low), Some(high)]) = (distribution.as_str(), bounds)
        && low > 0.0
        && (high <= 1.0 || high > EXPONENT_MAX)
    {
        let text = format!(
            "W&B's `log_uniform` takes exponents, so `{name}` goes from {:.4e} to {:.4e}; \
             `log_uniform_values` takes {low} and {high} as values",
            low.exp(),
            high.exp()
        );
        notes.push(Notice::warning(text).to_string());
    }
    let (distribution, min, max, step) = match distribution.as_str() {
        "" if whole(&min) && whole(&max) => ("int_uniform", min, max, None),
        "" | "uniform" => ("uniform", min, max, None),
        "int_uniform" => ("int_uniform", min, max, None),
        "q_uniform" => ("uniform", min, max, Some(step.unwrap_or(json!(1)))),
        "log_uniform_values" => ("log_uniform", min, max, None),
        "q_log_uniform_values" => ("log_uniform", min, max, Some(step.unwrap_or(json!(1)))),
        // The bounds are exponents.
        "log_uniform" => ("log_uniform", Some(exp(min)), Some(exp(max)), None),
        other => {
            return Err(bad(&format!("has the distribution {other}, which has no counterpart")));
        }
    };
    let (Some(min), Some(max)) = (min, max) else { return Err(bad("has no `min` and `max`")) };
    let mut range = json!({"min": min, "max": max, "distribution": distribution});
    if let Some(step) = step {
        range["step"] = step;
    }
    Ok((key, range))
}

#[cfg(test)]
mod tests {
    use fleetune_shared::recipe::{SweepDistribution, SweepStrategy, SweepValues};

    use super::*;

    #[test]
    fn exponents_that_look_like_values_get_a_warning() {
        for (distribution, min, max, is_warned) in [
            ("log_uniform", 0.0001, 0.01, true),
            ("log_uniform", 16.0, 256.0, true),
            ("log_uniform", -9.2, -4.6, false),
            ("log_uniform", 1.0, 4.0, false),
            ("log_uniform_values", 0.0001, 0.01, false),
        ] {
            let range = format!("{{distribution: {distribution}, min: {min}, max: {max}}}");
            let (_, notes) =
                read_sweep(&format!("method: random\nparameters: {{lr: {range}}}")).unwrap();
            assert_eq!(notes.concat().contains("`log_uniform_values`"), is_warned, "{range}");
        }
    }

    #[test]
    fn a_sweep_of_wandb_is_translated() {
        let text = "program: train.py\nmethod: bayes\nmetric: {name: val_loss, goal: minimize}\n\
                    run_cap: 12\nparameters:\n  lr: {distribution: log_uniform_values, min: 1e-5, max: 1e-3}\n  \
                    lora_r: {values: [8, 16]}\n  epochs: {value: 2}\n  weight_decay: {min: 0.0, max: 0.1}\n  \
                    warmup_steps: {min: 0, max: 50}\n";
        let (sweep, notes) = read_sweep(text).unwrap();
        assert_eq!((sweep.strategy, sweep.max_trials), (Some(SweepStrategy::Tpe), Some(12)));
        assert_eq!(sweep.metric.as_deref(), Some("eval_loss"));
        assert_eq!(sweep.parameters["r"], SweepValues::Choice(vec![json!(8), json!(16)]));
        assert_eq!(sweep.parameters["num_train_epochs"], SweepValues::Choice(vec![json!(2)]));
        let SweepValues::Range(rate) = &sweep.parameters["learning_rate"] else { panic!() };
        assert_eq!((rate.min, rate.distribution), (1e-5, SweepDistribution::LogUniform));
        let SweepValues::Range(steps) = &sweep.parameters["warmup_steps"] else { panic!() };
        assert_eq!(steps.distribution, SweepDistribution::IntUniform);
        assert_eq!(notes.len(), 2, "{notes:?}");
    }

    #[test]
    fn exponents_are_raised_and_unknown_keys_are_refused() {
        let text =
            "method: random\nparameters: {lr: {distribution: log_uniform, min: -9.21, max: -4.6}}";
        let (sweep, _) = read_sweep(text).unwrap();
        let SweepValues::Range(rate) = &sweep.parameters["learning_rate"] else { panic!() };
        assert!((rate.min - 1e-4).abs() < 1e-6, "{rate:?}");
        for (text, part) in [
            ("method: custom\nparameters: {lr: {value: 1}}", "`method` is custom"),
            ("method: grid\ntarget: 3\nparameters: {lr: {value: 1}}", "`target` of W&B"),
            (
                "method: grid\nparameters: {lr: {distribution: beta, min: 0, max: 1}}",
                "distribution beta",
            ),
        ] {
            let message = read_sweep(text).unwrap_err().to_string();
            assert!(message.contains(part), "{message}");
        }
    }

    #[test]
    fn a_section_of_a_recipe_stays_as_it_is() {
        for text in ["sweep: {parameters: {r: [8]}}", "parameters: {r: [8]}"] {
            let (sweep, notes) = read_sweep(text).unwrap();
            assert_eq!((sweep.parameters.len(), notes.len()), (1, 0));
        }
    }
}
