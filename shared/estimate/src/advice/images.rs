//! Advice on the sizes of images, which no [`Change`](super::Change) can hold.

use fleetune_shared::Recipe;

/// Says how large the images of a recipe get, and names the key that makes them smaller. `None` without
/// images.
#[must_use]
pub fn smaller_images(recipe: &Recipe) -> Option<String> {
    let processor = &recipe.vision()?.processor;
    let size = format!("an image takes up to {} tokens of `max_length`", processor.tokens_max());
    Some(match processor.size_key() {
        Some(key) => format!("{size}, and `{key}` makes it smaller"),
        None => size,
    })
}
