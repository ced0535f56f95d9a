//! Names of a tower's tensors in files.
//!
//! Reference: `conversion_mapping.py` of transformers.

/// Beginnings of names in transformers' memory, each with one that files have in its place.
const RENAMED: [(&str, &str); 8] = [
    ("model.visual.", "visual."),
    ("model.multi_modal_projector.", "multi_modal_projector."),
    ("model.vision_tower.", "vision_tower."),
    ("model.vision_tower.", "vision_tower.vision_model."),
    ("model.vision_tower.", "model.vision_tower.vision_model."),
    ("model.embed_vision.multimodal_embedder.", "model.embed_vision."),
    ("model.embed_vision.patch_", "model.vision_embedder.patch_"),
    ("model.embed_vision.pos_", "model.vision_embedder.pos_"),
];

/// Returns the names that published files and older adapters may have for a module or tensor of a
/// tower. The first is its name in transformers' memory.
#[must_use]
pub fn file_names(module_or_tensor: &str) -> Vec<String> {
    let mut names = vec![module_or_tensor.to_owned()];
    for (own, in_files) in RENAMED {
        names.extend(module_or_tensor.strip_prefix(own).map(|rest| format!("{in_files}{rest}")));
    }
    names
}
