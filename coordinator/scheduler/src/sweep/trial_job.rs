//! The job of a trial, for all strategies.

use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::{InputSlot, JobSpec, Recipe, SweepInputs, SweepSpec, Work};

use super::search::Search;
use super::{display_values, recipe};
use crate::state::{State, TrialRung, Values, estimates};

/// Returns the recipe and the inputs of trial `number`, after the checks of a submitted job.
pub(super) fn fitted<'a>(
    sweep: &'a SweepSpec,
    number: u64,
    values: &Values,
) -> Result<(Recipe, &'a SweepInputs), String> {
    let inputs = sweep.inputs_of(values).ok_or("no input files were uploaded for it")?;
    let index = sweep.inputs.iter().take_while(|other| !std::ptr::eq(*other, inputs)).count();
    let file = &sweep.recipe;
    let vision = file.vision_of_inputs(index).cloned().map(Box::new);
    let file = RecipeKeys { name: Some(sweep.name.clone()), vision, ..file.clone() }.into_stored();
    let mut keys = values.clone();
    keys.remove(InputSlot::Template.key());
    let recipe = recipe(&file, number, &keys).map_err(|error| error.to_string())?;
    recipe.check_received().map_err(|error| error.to_string())?;
    let recipe = recipe.with_default_dtype(&inputs.model, sweep.dtype_for.unwrap_or_default());
    let recipe = recipe.map_err(|error| error.to_string())?;
    Ok((recipe, inputs))
}

/// Returns the job of trial `number` with these values, or why its recipe is invalid.
pub(super) fn spec(
    state: &State,
    sweep: &SweepSpec,
    number: u64,
    values: &Values,
) -> Result<JobSpec, String> {
    let (recipe, inputs) = fitted(sweep, number, values)?;
    Ok(state.offloaded_if_needed(of_fitted(sweep, values, recipe, inputs)))
}

/// Returns the job of a trial from the result of [`fitted`].
pub(super) fn of_fitted(
    sweep: &SweepSpec,
    values: &Values,
    recipe: Recipe,
    inputs: &SweepInputs,
) -> JobSpec {
    let name = recipe.name.clone();
    let work = Work::Train { recipe: Box::new(recipe) };
    JobSpec {
        user: sweep.user.clone(),
        sweep: Some(sweep.name.clone()),
        sweep_keys: display_values(values),
        estimates: estimates(&work, &inputs.model),
        ..JobSpec::new(name, work, inputs.files.clone(), inputs.model.clone())
    }
}

/// Returns where a trial that runs to a rung pauses.
pub(super) fn target_rung(search: &Search, rung: usize) -> TrialRung {
    let pause_at = search.rungs.get(rung).copied().filter(|part| *part < 1.0);
    TrialRung { rung: rung as u32, pause_at }
}

#[cfg(test)]
mod tests {
    use fleetune_estimate::model_shape::known_image_files;
    use fleetune_shared::ModelSpec;
    use fleetune_shared::vision::{ImageProcessor, Vision, VisionSpec};
    use serde_json::json;

    use super::*;

    #[test]
    fn later_trials_and_their_jobs_keep_the_defaults_of_their_sweep() {
        let config = r#"{"model_type": "llama", "hidden_size": 64, "intermediate_size": 128,
            "num_hidden_layers": 2, "num_attention_heads": 4, "vocab_size": 100,
            "max_position_embeddings": 128, "rms_norm_eps": 1e-5}"#;
        let model = ModelSpec::from_hf_config(config).unwrap();
        let inputs = [SweepInputs { values: Values::new(), files: Vec::new(), model }];
        let of_release = json!({"name": "s", "inputs": inputs, "recipe": {
            "model_name_or_path": "m", "dataset_name": "d", "test_split_size": 0.1,
            "sweep": {"parameters": {"r": [4, 8], "split_seed": {"values": [3]}}},
        }});
        let old: SweepSpec = serde_json::from_value(of_release).unwrap();
        assert_eq!(old.recipe.split_seed, Some(3));
        let recipe = RecipeKeys { defaults_edition: None, ..old.recipe.clone() };
        let new = SweepSpec { recipe, ..old.clone() };
        for (sweep, expected) in [(old, "old"), (new, "new")] {
            let sweep: SweepSpec = serde_json::from_value(json!(sweep)).unwrap();
            let values = Values::from_iter([("r".to_owned(), json!(8))]);
            let (recipe, _) = fitted(&sweep, 1, &values).unwrap();
            let stored = json!(Work::Train { recipe: Box::new(recipe) });
            let Work::Train { recipe } = serde_json::from_value::<Work>(stored).unwrap() else {
                panic!("another kind of work")
            };
            assert_eq!(recipe.keys().default_since(2, "new", "old"), expected);
        }
    }

    #[test]
    fn a_trial_gets_the_tower_of_its_own_inputs() {
        let set = |(name, rank, has_images): (&str, u64, bool)| {
            let [config, settings] = known_image_files(name).unwrap().map(|it| it.to_string());
            let tower = VisionSpec::from_hf_config(&config).unwrap().unwrap();
            let processor = ImageProcessor::read(&tower, [Some(settings.as_str()), None]).unwrap();
            let inputs = SweepInputs {
                values: [("r".to_owned(), json!(rank))].into(),
                files: Vec::new(),
                model: ModelSpec::from_hf_config(&config).unwrap(),
            };
            (inputs, has_images.then_some(Vision { tower, processor }))
        };
        let sets = [("qwen3.5-4b", 4, false), ("qwen3.5-4b", 8, true), ("qwen3-vl-8b", 16, true)];
        let (inputs, visions): (Vec<_>, Vec<_>) = sets.into_iter().map(set).unzip();
        let text = "model_name_or_path: m\ndataset_name: d\ntest_split_size: 0.1\n\
                    sweep: {parameters: {r: [4, 8, 16]}}";
        let recipe = RecipeKeys::read(text).unwrap().with_visions(visions.clone());
        let sweep =
            SweepSpec { name: "s".into(), user: "ann".into(), recipe, inputs, dtype_for: None };
        let stored: SweepSpec = serde_json::from_str(&json!(sweep).to_string()).unwrap();
        for (inputs, expected) in sweep.inputs.iter().zip(&visions) {
            let values = Values::from_iter(inputs.values.clone());
            let (recipe, _) = fitted(&stored, 0, &values).unwrap();
            assert_eq!(recipe.vision().map(|it| &it.tower), expected.as_ref().map(|it| &it.tower));
            assert_eq!(recipe.keys().sweep_visions, None);
        }
    }
}
