//! Dropout and NEFTune in losses that compare the policy with another model.

use fleetune_shared::Recipe;
use fleetune_shared::recipe::Method;

/// Returns a warning for each noise of the trained pass that the old or the reference policy lacks.
pub(crate) fn noise_warnings(recipe: &Recipe) -> Vec<String> {
    let Some(online) = recipe.objective.online() else { return Vec::new() };
    if !online.compares_passes() {
        return Vec::new();
    }
    let warning = |key: &str, remedy: &str| {
        format!(
            "`{key}` adds noise to the probability ratios and the KL term, so answers are clipped \
             or penalised at random; {remedy}"
        )
    };
    let mut warnings = Vec::new();
    let has_dropout = matches!(&recipe.method, Method::Lora(lora) if lora.dropout > 0.0);
    if has_dropout && !online.disable_dropout {
        warnings.push(warning("lora_dropout", "set `disable_dropout: true`"));
    }
    if recipe.neftune_noise_alpha.is_some_and(|alpha| alpha > 0.0) {
        warnings.push(warning("neftune_noise_alpha", "leave it out"));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_ratio_or_a_reference_makes_noise_a_fault() {
        let start = "model_name_or_path: m\ndataset_name: d\ntask: grpo\nrewards: [json]";
        let keys = [
            "disable_dropout: false",
            "num_iterations: 2\ndisable_dropout: false",
            "beta: 0.1\ndefaults_edition: 1",
            "beta: 0.1",
        ];
        for (noise, expected) in [
            ("lora_dropout", [false, true, true, false]),
            ("neftune_noise_alpha", [false, true, true, true]),
        ] {
            let warns = |keys| {
                let recipe = Recipe::read(&format!("{start}\n{noise}: 0.05\n{keys}")).unwrap();
                noise_warnings(&recipe).concat().contains(noise)
            };
            assert_eq!(keys.map(warns), expected, "{noise}");
        }
    }
}
