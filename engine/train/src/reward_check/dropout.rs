//! Dropout in losses that compare the policy with another model.

use fleetune_shared::Recipe;
use fleetune_shared::recipe::Method;

/// Returns a warning if the trained pass has noise that the old or the reference policy lacks.
pub(crate) fn dropout_warning(recipe: &Recipe) -> Option<String> {
    let online = recipe.objective.online().filter(|online| !online.disable_dropout)?;
    let is_noisy = matches!(&recipe.method, Method::Lora(lora) if lora.dropout > 0.0);
    let compares = online.generation.steps() > 1 || online.algorithm.uses_reference();
    (is_noisy && compares).then(|| {
        "`lora_dropout` adds noise to the probability ratios and the KL term, so answers are \
         clipped or penalised at random; set `disable_dropout: true`"
            .into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_ratio_or_a_reference_makes_dropout_a_fault() {
        let start = "model_name_or_path: m\ndataset_name: d\ntask: grpo\nrewards: [json]\nlora_dropout: 0.05";
        let warns =
            |keys| dropout_warning(&Recipe::read(&format!("{start}\n{keys}")).unwrap()).is_some();
        let keys = ["", "num_iterations: 2", "beta: 0.1", "beta: 0.1\ndisable_dropout: true"];
        assert_eq!(keys.map(warns), [false, true, true, false]);
    }
}
