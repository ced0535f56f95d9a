//! A training that quantised its base, and the recipes that take its storage.

use fleetune_shared::recipe::{Dtype, FourBit, Quantization, RecipeKeys};

use crate::output::Output;

/// Recipe that trained an adapter on a base in 4 or 8 bits.
#[derive(Clone, Debug)]
pub(crate) struct QuantizedTraining {
    keys: Box<RecipeKeys>,
    pub(crate) storage: Quantization,
}

impl QuantizedTraining {
    /// Returns `None` for a recipe that does not quantise.
    pub(crate) fn of(keys: RecipeKeys) -> Option<Self> {
        let bfloat16 = keys.dtype == Some(Dtype::Bfloat16);
        let storage = match (keys.load_in_4bit, keys.load_in_8bit) {
            (Some(true), _) => Quantization::FourBit(FourBit {
                kind: keys.bnb_4bit_quant_type.unwrap_or_default(),
                double: keys.bnb_4bit_use_double_quant == Some(true),
                bfloat16,
            }),
            (_, Some(true)) => Quantization::EightBit { bfloat16 },
            _ => return None,
        };
        Some(Self { keys: Box::new(keys), storage })
    }

    /// Gives a recipe the keys that quantise its base alike. Its data type stays.
    pub(super) fn copy_to(&self, recipe: &mut RecipeKeys) {
        let trained = &self.keys;
        recipe.load_in_4bit = trained.load_in_4bit;
        recipe.load_in_8bit = trained.load_in_8bit;
        recipe.bnb_4bit_quant_type = recipe.bnb_4bit_quant_type.or(trained.bnb_4bit_quant_type);
        recipe.bnb_4bit_use_double_quant =
            recipe.bnb_4bit_use_double_quant.or(trained.bnb_4bit_use_double_quant);
    }

    /// Quantises the base of a recipe alike, and says so. `reason` is the first clause of the note.
    pub(crate) fn apply(&self, recipe: &mut RecipeKeys, reason: &str, output: &Output) {
        self.copy_to(recipe);
        let is_4bit = matches!(self.storage, Quantization::FourBit(_));
        let key = if is_4bit { "load_in_4bit" } else { "load_in_8bit" };
        output.note(&format!(
            "{reason}, so the base is quantised as in the adapter's training; `{key}: false` uses \
             it as stored"
        ));
    }

    /// Quantises the base of a recipe that [`always_inherits`].
    pub(crate) fn pass_to_generation(&self, recipe: &mut RecipeKeys, output: &Output) {
        if always_inherits(recipe) {
            self.apply(recipe, "the recipe sets neither `load_in_4bit` nor `load_in_8bit`", output);
        }
    }
}

/// Returns whether a recipe continues an adapter, and neither sets nor sweeps the storage of its base.
/// `dtype` sets none, since a quantised base has one too.
pub(super) fn leaves_storage_open(recipe: &RecipeKeys) -> bool {
    let is_swept = |key: &str| recipe.swept(key).is_some();
    let is_set = recipe.load_in_4bit.or(recipe.load_in_8bit).is_some()
        || recipe.compute_dtype.is_some()
        || ["load_in_4bit", "load_in_8bit", "compute_dtype"].into_iter().any(is_swept);
    !is_set && (recipe.init_adapter.is_some() || is_swept("init_adapter"))
}

/// Returns whether a recipe takes the storage of its adapter's training even if the stored base fits.
pub(super) fn always_inherits(recipe: &RecipeKeys) -> bool {
    recipe.kind().makes_rows() && leaves_storage_open(recipe)
}

#[cfg(test)]
mod tests {
    use fleetune_shared::Recipe;

    use super::*;

    #[test]
    fn the_storage_is_that_of_the_validated_recipe() {
        for keys in [
            "load_in_4bit: true\nbnb_4bit_use_double_quant: true\ndtype: bfloat16",
            "load_in_4bit: true\nbnb_4bit_quant_type: fp4",
            "load_in_4bit: false\nload_in_8bit: true\ndtype: bfloat16",
            "dtype: bfloat16",
        ] {
            let text = format!("model_name_or_path: m\ndataset_name: d\n{keys}");
            let expected = Some(Recipe::read(&text).unwrap().quantization);
            let found = QuantizedTraining::of(RecipeKeys::read(&text).unwrap());
            assert_eq!(found.map(|it| it.storage), expected.filter(|it| it.quantizes()), "{keys}");
        }
    }

    #[test]
    fn a_recipe_that_sets_or_sweeps_its_storage_keeps_it() {
        let is_open = |keys: &str| {
            leaves_storage_open(&RecipeKeys::read(&format!("init_adapter: a\n{keys}")).unwrap())
        };
        assert!(is_open("") && is_open("dtype: bfloat16"));
        for keys in [
            "load_in_4bit: false",
            "load_in_8bit: true",
            "compute_dtype: float32",
            "sweep: {parameters: {load_in_8bit: {values: [true, false]}}}",
        ] {
            assert!(!is_open(keys), "{keys}");
        }
        assert!(!leaves_storage_open(&RecipeKeys::default()));
    }
}
