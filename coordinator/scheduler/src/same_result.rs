//! Recipe keys that decide whether two trainings give the same result.

use fleetune_shared::recipe::keys::{Fact, Key, Topic};
use fleetune_shared::{ModelSpec, Recipe};

/// Returns the keys that can change the weights, scores or files of a result.
pub(crate) fn keys_of_result() -> impl Iterator<Item = &'static Key> {
    Key::all().filter(|key| {
        !key.schedules() && key.topic() != Topic::Checkpoints && !key.has(Fact::Speed)
    })
}

/// Returns those of [`keys_of_result`] in which two recipes differ on a model.
pub(crate) fn changed_keys(
    a: &Recipe,
    b: &Recipe,
    model: &ModelSpec,
) -> impl Iterator<Item = &'static Key> + use<> {
    let [a, b] = [a, b].map(|recipe| recipe.clone().as_run_on(model));
    keys_of_result().filter(move |key| key.differs(&a, &b))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stage_is_reused_unless_a_key_changes_its_result() {
        let config = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":160,
            "num_hidden_layers":2,"num_attention_heads":4,"vocab_size":512,
            "max_position_embeddings":512,"rms_norm_eps":1e-5}"#;
        let model = ModelSpec::from_hf_config(config).unwrap();
        let recipe = |keys: &str| {
            let data = "model_name_or_path: m\ndataset_name: d\neval_dataset: e";
            Recipe::read(&format!("{data}\n{keys}")).unwrap()
        };
        let is_reused = |keys| changed_keys(&recipe(""), &recipe(keys), &model).next().is_none();
        let same = ["save_total_limit: 5", "anti_affinity: a", "seed: 42", "max_length: 512"];
        assert_eq!(same.map(is_reused), [true; 4]);
        let other = ["seed: 1", "max_length: 64", "eval_steps: 5", "add_tokens: [a]"];
        assert_eq!(other.map(is_reused), [false; 4]);
    }
}
