//! Quantisation of the base in an adapter's training, for commands that run on this machine.

use std::path::Path;

use fleetune_shared::MergeOnto;
use fleetune_shared::internal::RecipeKeys;
use fleetune_shared::recipe::FourBitType;

use super::adapter_origin::recipe_of_adapter;
use crate::Failure;
use crate::context::{Context, block_on_to_the_end};
use crate::output::sanitize_line;

fn training(context: &Context, name: &Path, folder: &Path) -> Result<Option<RecipeKeys>, Failure> {
    let name = name.to_string_lossy();
    let recipe = block_on_to_the_end(recipe_of_adapter(context, Path::new(""), &name, folder))?;
    // The card of combined adapters has no recipe.
    Ok(recipe.filter(|it| it.model_name_or_path.is_some()))
}

/// Returns the base weights that the adapter `name`, whose files are in `folder`, was trained on.
/// Fails if nothing records its recipe, or if a merge cannot reproduce them.
pub(crate) fn weights_of_training(
    context: &Context,
    name: &Path,
    folder: &Path,
) -> Result<MergeOnto, Failure> {
    let refused = |why: &str| Failure::new("input", format!("{}: {why}", name.display()));
    let recipe = training(context, name, folder)?.ok_or_else(|| {
        refused("no job, model card or checkpoint records its recipe").hint(
            "for QLoRA, give `--onto dequantized-4bit` and the --bnb-4bit flags of its training",
        )
    })?;
    merge_target(&recipe).ok_or_else(|| {
        refused("it was trained on 8-bit weights, which a merge cannot reproduce")
            .hint("leave out --onto")
    })
}

/// Returns `None` for 8-bit weights.
fn merge_target(recipe: &RecipeKeys) -> Option<MergeOnto> {
    match (recipe.load_in_4bit, recipe.load_in_8bit) {
        (Some(true), _) => Some(MergeOnto::Dequantized4bit {
            fp4: recipe.bnb_4bit_quant_type == Some(FourBitType::Fp4),
            double: recipe.bnb_4bit_use_double_quant == Some(true),
        }),
        (_, Some(true)) => None,
        _ => Some(MergeOnto::AsStored),
    }
}

/// Prints a note if a local evaluation measures an adapter on other weights than its training had.
pub(crate) fn note_quantized_training(
    context: &Context,
    name: &Path,
    folder: &Path,
) -> Result<(), Failure> {
    let text = match training(context, name, folder) {
        Ok(Some(it)) if it.load_in_4bit == Some(true) || it.load_in_8bit == Some(true) => {
            "its training quantised the base, which is measured here as stored; `fleetune eval JOB \
             --fleet` measures it as trained"
                .to_owned()
        }
        Ok(_) => return Ok(()),
        // The weights are usable without their recipe.
        Err(Failure::Error(why)) => format!("its quantisation is unknown: {}", why.message),
        Err(other) => return Err(other),
    };
    context.output.note(&sanitize_line(&format!("{}: {text}", name.display())));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merge_takes_its_quantisation_from_the_recipe() {
        let four_bit = |fp4, double| Some(MergeOnto::Dequantized4bit { fp4, double });
        for (keys, expected) in [
            ("r: 4", Some(MergeOnto::AsStored)),
            ("load_in_4bit: true\nbnb_4bit_use_double_quant: true", four_bit(false, true)),
            ("load_in_4bit: true\nbnb_4bit_quant_type: fp4", four_bit(true, false)),
            ("load_in_8bit: true", None),
        ] {
            assert_eq!(merge_target(&RecipeKeys::read(keys).unwrap()), expected, "{keys}");
        }
    }
}
