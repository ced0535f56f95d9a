//! Size of a run that starts from an adapter, whose rank and layers its recipe need not repeat.

use std::error::Error;
use std::path::Path;

use fleetune_estimate::Sizer;
use fleetune_model::adapter;
use fleetune_shared::recipe::RecipeError;
use fleetune_shared::recipe::keys::{Fact, Key};
use fleetune_shared::{AdapterConfig, ByteSize, Recipe};
use serde_json::{Map, Value};

use crate::trained::{LAYER_KEYS, adapter_parameters, without_score};

type Keys = Map<String, Value>;
type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// An excess below the estimate divided by this is far smaller than the estimate's own error on a GPU.
const ESTIMATE_PER_EXCESS: u64 = 50;

/// Size of a run with its `init_adapter`.
#[derive(Debug)]
pub struct ContinuedSize {
    /// Recipe for estimates: with the adapter's keys if they need more memory, and otherwise the one
    /// that a fleet reserves by.
    pub recipe: Recipe,
    /// Keys that the written recipe lacks for a fleet to know the size of the adapter.
    pub missing: Keys,
    /// Says that a fleet reserves too little, or that the adapter's size is not known.
    pub note: Option<String>,
}

impl ContinuedSize {
    /// Sizes a prepared `recipe` that starts from the adapter in `folder`. Reads no weights.
    #[must_use]
    pub fn of(sizer: &Sizer, recipe: &Recipe, folder: &Path) -> Self {
        let sized = config_in(folder).and_then(|config| Self::with(sizer, recipe, config));
        sized.unwrap_or_else(|why| {
            let note =
                format!("the estimate ignores the rank and the layers of init_adapter: {why}");
            Self::without_keys(recipe.clone(), Some(note))
        })
    }

    fn without_keys(recipe: Recipe, note: Option<String>) -> Self {
        Self { recipe, missing: Keys::new(), note }
    }

    fn with(sizer: &Sizer, recipe: &Recipe, config: AdapterConfig) -> Result<Self> {
        if recipe.kind().makes_rows() {
            return Ok(Self::without_keys(
                recipe.clone(),
                beyond_allowance(sizer, recipe, &config)?,
            ));
        }
        let mut keys = inherited_keys(recipe, config);
        let whole = with_present_targets(sizer, recipe, &mut keys)?;
        let (written, needed) = (range(sizer, recipe), range(sizer, &whole));
        if needed == written {
            return Ok(Self::without_keys(recipe.clone(), None));
        }
        let missing = fewest_keys(sizer, recipe, keys, needed);
        let more = |at: usize| ByteSize(needed[at].0.saturating_sub(written[at].0));
        let mut note = match [0, 1].map(more) {
            [ByteSize(0), ByteSize(0)] => {
                return Ok(Self { recipe: recipe.clone(), missing, note: None });
            }
            [ByteSize(0), more] => {
                format!("init_adapter raises the memory of the fastest plan by {more}")
            }
            [more, _] => format!("init_adapter raises the estimate by {more}"),
        };
        if !missing.is_empty() && matches!(sizer, Sizer::Fleetune { .. }) {
            let lines =
                Vec::from_iter(missing.iter().map(|(key, value)| format!("`{key}: {value}`")));
            note = format!(
                "{note}; a fleet does not read the adapter's settings when it reserves memory, so \
                 add {} to the recipe that continues it",
                lines.join(", ")
            );
        }
        Ok(Self { recipe: whole, missing, note: Some(note) })
    }
}

/// Returns the memory of the smallest and of the fastest plan. DoRA's activations count most in the second.
fn range(sizer: &Sizer, recipe: &Recipe) -> [ByteSize; 2] {
    [sizer.size(recipe).total(), sizer.useful(recipe)]
}

/// Returns those of `keys` without which `recipe` has another [`range`] than `needed`, or is invalid.
fn fewest_keys(sizer: &Sizer, recipe: &Recipe, mut keys: Keys, needed: [ByteSize; 2]) -> Keys {
    for name in keys.clone().keys() {
        let mut fewer = keys.clone();
        fewer.shift_remove(name);
        if with_keys(sizer, recipe, &fewer).is_ok_and(|it| range(sizer, &it) == needed) {
            keys = fewer;
        }
    }
    // In a recipe, these would also choose the new pairs of a vision tower.
    if recipe.trained_parts().any() {
        keys.retain(|name, _| !LAYER_KEYS.contains(&name.as_str()));
    }
    keys
}

fn config_in(folder: &Path) -> Result<AdapterConfig> {
    if !folder.try_exists()? {
        return Err(format!("`{}` is not a folder on this machine", folder.display()).into());
    }
    Ok(adapter::config_of(folder)?)
}

/// Returns a note if the adapter may exceed the allowance of `task: generate`, which has no LoRA keys.
fn beyond_allowance(
    sizer: &Sizer,
    recipe: &Recipe,
    config: &AdapterConfig,
) -> Result<Option<String>> {
    let Sizer::Fleetune { model, .. } = sizer else { return Ok(None) };
    let bytes = ByteSize(size_of::<f32>() as u64 * adapter_parameters(config, model)?);
    let size = sizer.size(recipe);
    let allowed = size.estimate.adapter;
    Ok((bytes.0.saturating_sub(allowed.0) > size.total().0 / ESTIMATE_PER_EXCESS).then(|| {
        format!(
            "init_adapter has {bytes} in float32, but the estimate allows {allowed} for adapters; \
             if the job runs out of memory, generate from the result of `fleetune merge`"
        )
    }))
}

/// Returns the values that `recipe` leaves to the adapter. Recipes have PEFT's names for these keys.
fn inherited_keys(recipe: &Recipe, config: AdapterConfig) -> Keys {
    // Such an adapter keeps the pairs that its initialisation took from the base.
    let init = Key::named("init_lora_weights").filter(|_| config.init_lora_weights.changes_base());
    let (file, config) = (recipe.keys(), without_score(config).to_json());
    let task = file.task.unwrap_or_default();
    let keys = Key::all().filter(|key| key.has(Fact::Inherited)).chain(init);
    let names =
        keys.filter(|key| key.belongs_to(task) && file.written(key).is_none()).map(Key::name);
    let set = names.filter(|name| !config[name].is_null());
    set.map(|name| (name.to_owned(), config[name].clone())).collect()
}

/// Computes [`with_keys`] after it has removed from `keys` the targets that the model lacks. An adapter
/// may name those, while a recipe is refused for a typing error.
fn with_present_targets(sizer: &Sizer, recipe: &Recipe, keys: &mut Keys) -> Result<Recipe> {
    loop {
        let prepared = with_keys(sizer, recipe, keys);
        if let Err(error) = &prepared
            && let Some(RecipeError::Value { key, found, .. }) = error.downcast_ref()
            && key == "target_modules"
            && let Some(Value::Array(names)) = keys.get_mut(key)
            && let Some(at) = names.iter().position(|name| name == found.trim_matches('`'))
            && names.len() > 1
        {
            names.remove(at);
        } else {
            return prepared;
        }
    }
}

fn with_keys(sizer: &Sizer, recipe: &Recipe, more: &Keys) -> Result<Recipe> {
    let mut keys = serde_json::to_value(recipe.keys())?;
    for (name, value) in more {
        keys[name] = value.clone();
    }
    Ok(sizer.prepare(serde_json::from_value(keys)?)?)
}

#[cfg(test)]
mod tests {
    use fleetune_shared::{Device, ModelSpec};
    use serde_json::json;

    use super::*;

    fn sizer() -> Sizer {
        sizer_of(&fleetune_estimate::known_config("llama-3.2-1b").unwrap())
    }

    fn sizer_of(config: &str) -> Sizer {
        let model = Box::new(ModelSpec::from_hf_config(config).unwrap());
        Sizer::Fleetune { model, device: Device::Cuda }
    }

    fn written(keys: &str) -> Recipe {
        let text = format!("model_name_or_path: m\ndataset_name: d\ninit_adapter: a\n{keys}");
        Recipe::read(&text).unwrap()
    }

    fn recipe(keys: &str) -> Recipe {
        sizer().prepare(written(keys)).unwrap()
    }

    /// Returns LoRA on all linear layers, with some `changes`.
    fn lora(changes: &Value) -> AdapterConfig {
        let targets = ["q", "k", "v", "o", "gate", "up", "down"].map(|it| format!("{it}_proj"));
        let mut config = json!({"peft_type": "LORA", "lora_alpha": 16, "target_modules": targets});
        config.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        AdapterConfig::read(&config.to_string()).unwrap()
    }

    fn sized(keys: &str, changes: &Value) -> ContinuedSize {
        ContinuedSize::with(&sizer(), &recipe(keys), lora(changes)).unwrap()
    }

    #[test]
    fn the_note_has_the_keys_after_which_it_ends() {
        let scores = ["pre_classifier", "classifier", "score"];
        for (keys, changes, missing) in [
            ("", json!({"r": 64}), "r: 64"),
            ("r: 8", json!({"r": 8, "use_dora": true}), "use_dora: true"),
            ("task: reward", json!({"r": 64, "modules_to_save": scores}), "r: 64"),
            ("", json!({"r": 8, "init_lora_weights": "pissa"}), "init_lora_weights: \"pissa\""),
            (
                "",
                json!({"r": 256, "target_modules": ["fc1", "up_proj", "fc2"]}),
                "r: 256\ntarget_modules: [\"up_proj\"]",
            ),
        ] {
            let first = sized(keys, &changes);
            let note = first.note.unwrap();
            let advice =
                format!("add `{}` to the recipe that continues it", missing.replace('\n', "`, `"));
            assert!(note.ends_with(&advice), "{note}");
            let followed = sized(&format!("{keys}\n{missing}"), &changes);
            assert_eq!(followed.note, None);
            assert_eq!(sizer().size(&followed.recipe).total(), sizer().size(&first.recipe).total());
        }
    }

    #[test]
    fn a_small_dora_adapter_counts_in_the_fast_plans() {
        let small = sized("", &json!({"r": 4, "use_dora": true}));
        assert!(small.note.unwrap().contains("add `r: 4`, `use_dora: true` to the recipe"));
        let found = sizer().useful(&small.recipe);
        assert_eq!(found, sizer().useful(&recipe("r: 4\nuse_dora: true")));
        assert!(found > sizer().useful(&recipe("")));
    }

    #[test]
    fn a_smaller_adapter_has_its_keys_and_no_note() {
        let keys = json!({"r": 16, "target_modules": ["q_proj"]});
        let small = sized("", &keys);
        assert_eq!((Value::Object(small.missing), small.note), (keys, None));
    }

    #[test]
    fn a_trained_tower_keeps_its_choice_of_layers() {
        let [model, _] = fleetune_estimate::model_shape::known_image_files("qwen3-vl-8b").unwrap();
        let sizer = sizer_of(&model.to_string());
        let recipe = sizer.prepare(written("freeze_vision_tower: false")).unwrap();
        let adapter = lora(&json!({"r": 256, "target_modules": ["up_proj"]}));
        let missing = ContinuedSize::with(&sizer, &recipe, adapter).unwrap().missing;
        assert_eq!(Value::Object(missing), json!({"r": 256}));
    }

    #[test]
    fn generation_notes_an_adapter_beyond_its_allowance() {
        let note = |r: u32| sized("task: generate", &json!({"r": r})).note;
        assert_eq!(note(64), None);
        // Each unit of the rank has 704,512 parameters, so this adapter is 13 MiB too large.
        assert_eq!(note(100), None);
        let note = note(256).unwrap();
        assert!(note.contains("has 688") && note.contains("allows 256"), "{note}");
    }

    #[test]
    fn an_adapter_elsewhere_is_noted() {
        let note = ContinuedSize::of(&sizer(), &recipe(""), Path::new("job:7")).note.unwrap();
        assert!(note.ends_with("`job:7` is not a folder on this machine"), "{note}");
    }
}
