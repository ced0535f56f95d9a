//! Folders of the text encoders of a run. An order has them after those of its reward models.

use std::collections::BTreeMap;
use std::path::PathBuf;

use fleetune_shared::TrainOrder;
use fleetune_shared::recipe::settings::scorer::{HasScorers, encoder_names};

/// Folders of encoders, by their names in a recipe.
pub type EncoderFolders = BTreeMap<String, PathBuf>;

/// Returns the folders of an order's reward models, without those of its encoders.
pub(crate) fn reward_model_folders(order: &TrainOrder) -> &[PathBuf] {
    let encoders = encoder_names(order.recipe.all_scorers()).len();
    &order.reward_models[..order.reward_models.len().saturating_sub(encoders)]
}

pub(crate) fn encoder_folders(order: &TrainOrder) -> EncoderFolders {
    let folders = &order.reward_models[reward_model_folders(order).len()..];
    let names = encoder_names(order.recipe.all_scorers());
    names.into_iter().map(str::to_owned).zip(folders.iter().cloned()).collect()
}
