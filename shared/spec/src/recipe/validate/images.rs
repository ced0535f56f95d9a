//! Validation of keys about images.

use super::super::settings::images::vision_of;
use super::super::{Method, RecipeError, RecipeKeys};
use super::range::Rules;
use crate::limits::IMAGE_PIXELS_MAX;
use crate::vision::{SOFT_TOKENS, Vision};

/// Checks the keys, and returns `vision` with the recipe's options.
pub(super) fn images(
    rules: Rules,
    file: &RecipeKeys,
    method: &Method,
) -> Result<Option<Box<Vision>>, RecipeError> {
    let frozen = [
        ("freeze_vision_tower", file.freeze_vision_tower),
        ("freeze_multi_modal_projector", file.freeze_multi_modal_projector),
    ];
    for (key, is_frozen) in frozen {
        if is_frozen == Some(false) && !matches!(method, Method::Lora(_)) {
            let other =
                if method.makes_adapter() { "`peft_type: IA3`" } else { "`use_peft: false`" };
            let expected = format!("true with {other}: only LoRA trains a tower or its projector");
            rules.refuse(key, false, expected)?;
        }
    }
    let most = file.image_max_pixels.unwrap_or(IMAGE_PIXELS_MAX);
    rules.count("image_max_pixels", Some(most), 1, 1, IMAGE_PIXELS_MAX)?;
    rules.count("image_min_pixels", file.image_min_pixels, 1, 1, most)?;
    if let Some(tokens) = file.max_soft_tokens.filter(|tokens| !SOFT_TOKENS.contains(tokens)) {
        rules.refuse("max_soft_tokens", tokens, format!("one of {SOFT_TOKENS:?}"))?;
    }
    rules.waive(vision_of(file).map_err(RecipeError::Type))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ModelSpec;
    use crate::recipe::Recipe;
    use crate::vision::TowerParts;
    use crate::vision::tests::fixture;

    fn read(keys: &str) -> Result<Recipe, RecipeError> {
        Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}"))
    }

    #[test]
    fn bad_values_and_methods_are_refused_by_name() {
        for (keys, expected) in [
            ("use_peft: false\nfreeze_vision_tower: false", "true with `use_peft: false`"),
            ("peft_type: IA3\nfreeze_multi_modal_projector: false", "`peft_type: IA3`"),
            ("task: generate\nfreeze_vision_tower: false", "where `task` is generate"),
            ("image_max_pixels: 0", "`image_max_pixels` is 0"),
            ("image_min_pixels: 9\nimage_max_pixels: 8", "is 9, expected 1 to 8"),
            ("max_soft_tokens: 100", "one of [70, 140, "),
        ] {
            let error = read(keys).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        assert!(read("task: generate\nimage_max_pixels: 4096").is_ok());
        let parts = read("freeze_multi_modal_projector: false").unwrap().trained_parts();
        assert_eq!(parts, TowerParts { tower: false, projector: true });
    }

    #[test]
    fn vision_travels_with_a_recipe_follows_its_options_and_is_no_change() {
        let (plain, vision) = (read("image_max_pixels: 512").unwrap(), fixture("qwen3_5"));
        let recipe = plain.clone().with_vision(Some(vision.clone()));
        let smaller = vision.processor.with(&plain.image_options()).unwrap();
        assert_eq!(recipe.vision().unwrap().processor, smaller);
        let text = recipe.canonical_json();
        assert_eq!(Recipe::read(&text).as_ref(), Ok(&recipe));
        assert_eq!(recipe.keys().check_resumes(plain.keys(), None), Ok(()));
        assert_eq!(recipe.keys().clone().without_secrets(), *plain.keys());
        assert_eq!(recipe.with_vision(None), plain);
        for (from, to, expected) in [
            ("\"depth\":2", "\"depth\":999999999999", "`vision` is invalid"),
            ("\"image_max_pixels\":512", "\"max_soft_tokens\":70", "no setting `max_soft_tokens`"),
        ] {
            let error = Recipe::read(&text.replace(from, to)).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_text_model_takes_no_key_that_asks_for_a_tower() {
        let config = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":160,
            "num_hidden_layers":2,"num_attention_heads":4,"vocab_size":512,
            "max_position_embeddings":512,"rms_norm_eps":1e-5}"#;
        let model = ModelSpec::from_hf_config(config).unwrap();
        for keys in ["freeze_vision_tower: false", "do_image_splitting: true"] {
            let error = read(keys).unwrap().fit_model(&model).unwrap_err().to_string();
            assert!(error.contains("without a vision tower"), "{error}");
        }
        assert!(read("freeze_vision_tower: true").unwrap().fit_model(&model).is_ok());
    }
}
