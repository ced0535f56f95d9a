//! Steps for configs that train with images: their size, the template, and the parts of a tower that
//! train. They depend on the model's family.

use fleetune_shared::peft::{ModuleKind, Pattern, Spelling};
use fleetune_shared::recipe::TargetModules;
use fleetune_shared::vision::TowerParts;
use serde_json::{Value, json};

use super::Translation;

/// Recipe keys that freeze the tower and the projector.
pub(super) const FREEZE_KEYS: [&str; 2] = ["freeze_vision_tower", "freeze_multi_modal_projector"];
/// More blocks than any tower has.
const BLOCKS_MAX: usize = 64;

/// The way in which a recipe limits the size of images.
#[derive(Clone, Copy)]
enum Sizing {
    /// Bounds of the pixels. The published models enlarge an image to `own_min`.
    Area { own_min: u64 },
    /// Bound of the longer side.
    Side,
    /// Not by pixels; the text says what applies instead.
    Other(&'static str),
}

/// Facts about a family that a translation needs before the model is downloaded.
pub(super) struct Family {
    /// Parts of the names of its models and types, in the form that [`Self::named`] compares.
    words: &'static [&'static str],
    sizing: Sizing,
    /// Path of the tower's blocks, and the linear layers of one.
    blocks: (&'static str, &'static str),
    /// Linear layers of the projector.
    projector: &'static str,
}

const SIGLIP: &str =
    "self_attn.q_proj self_attn.k_proj self_attn.v_proj self_attn.out_proj mlp.fc1 mlp.fc2";

static FAMILIES: [Family; 6] = [
    Family {
        words: &["qwen3.", "qwen3vl"],
        sizing: Sizing::Area { own_min: 256 * 256 },
        blocks: ("model.visual.blocks", "attn.qkv attn.proj mlp.linear_fc1 mlp.linear_fc2"),
        projector: "model.visual.merger.linear_fc1 model.visual.merger.linear_fc2",
    },
    Family {
        words: &["qwen2.5vl", "qwen2.5.vl"],
        sizing: Sizing::Area { own_min: 56 * 56 },
        blocks: (
            "model.visual.blocks",
            "attn.qkv attn.proj mlp.gate_proj mlp.up_proj mlp.down_proj",
        ),
        projector: "model.visual.merger.mlp.0 model.visual.merger.mlp.2",
    },
    Family {
        words: &["gemma4"],
        sizing: Sizing::Other("`max_soft_tokens` sets their size"),
        blocks: (
            "model.vision_tower.encoder.layers",
            "self_attn.q_proj.linear self_attn.k_proj.linear self_attn.v_proj.linear \
             self_attn.o_proj.linear mlp.gate_proj.linear mlp.up_proj.linear mlp.down_proj.linear",
        ),
        projector: "model.embed_vision.embedding_projection",
    },
    Family {
        words: &["gemma3"],
        sizing: Sizing::Other("they all get one size"),
        blocks: ("model.vision_tower.encoder.layers", SIGLIP),
        projector: "",
    },
    Family {
        words: &["idefics3", "smolvlm"],
        sizing: Sizing::Other("`do_image_splitting: false` makes them smaller"),
        blocks: ("model.vision_model.encoder.layers", SIGLIP),
        projector: "model.connector.modality_projection.proj",
    },
    Family {
        words: &["mistral3", "ministral3", "mistralsmall3", "magistralsmall"],
        sizing: Sizing::Side,
        blocks: (
            "model.vision_tower.transformer.layers",
            "attention.q_proj attention.k_proj attention.v_proj attention.o_proj \
             feed_forward.gate_proj feed_forward.up_proj feed_forward.down_proj",
        ),
        projector: "model.multi_modal_projector.patch_merger.merging_layer \
                    model.multi_modal_projector.linear_1 model.multi_modal_projector.linear_2",
    },
];

impl Family {
    /// Returns the family of the recipe's model: by its `config.json` if it is here, else by its name.
    pub(super) fn of(t: &Translation<'_>) -> Option<&'static Self> {
        let name = t.recipe.get("model_name_or_path")?.as_str()?;
        // Each command reports a model that cannot be read, once it has fetched it.
        match fleetune_model::spec_of(&t.folder.join(name)) {
            Ok(model) => Self::named(model.features.wrapper.as_deref()?),
            Err(_) => Self::named(name),
        }
    }

    /// Returns the family that the name of a model, of its type or of its class suggests.
    pub(super) fn named(name: &str) -> Option<&'static Self> {
        let name = name.to_lowercase().replace('-', "").replace('_', ".");
        FAMILIES.iter().find(|family| family.words.iter().any(|word| name.contains(word)))
    }

    /// Returns the last parts of the names of the tower's layers.
    pub(super) fn tower_leaves(&self) -> Vec<String> {
        let layers = self.blocks.1.split_whitespace();
        layers.filter_map(|layer| layer.rsplit('.').next()).map(str::to_owned).collect()
    }

    fn tower_layers(&self, block: usize) -> Vec<String> {
        let (path, layers) = self.blocks;
        layers.split_whitespace().map(|layer| format!("{path}.{block}.{layer}")).collect()
    }

    /// Returns the parts in which PEFT finds a layer by these `target_modules`. The recipe's validation
    /// reports an invalid value.
    pub(super) fn parts_selected_by(&self, targets: &Value) -> TowerParts {
        let targets = serde_json::from_value::<TargetModules>(targets.clone()).ok();
        let pattern = targets.and_then(|it| Pattern::new("target_modules", &it).ok());
        let Some(pattern) = pattern else { return TowerParts::default() };
        let selects = |name: &str| matches!(pattern.matches(name, ModuleKind::Linear), Ok(true));
        let mut tower = (0..BLOCKS_MAX).flat_map(|block| self.tower_layers(block));
        TowerParts {
            tower: tower.any(|name| selects(&name)),
            projector: self.projector.split_whitespace().any(selects),
        }
    }
}

/// Returns the pixels to which the recipe's model enlarges an image itself; 0 if that is unknown.
pub(super) fn own_min_pixels(t: &Translation<'_>) -> u64 {
    match Family::of(t).map(|family| family.sizing) {
        Some(Sizing::Area { own_min }) => own_min,
        _ => 0,
    }
}

/// Translates bounds of the pixels of an image, which the config has as `key`.
pub(super) fn limit_pixels(
    t: &mut Translation<'_>,
    key: &str,
    least: Option<u64>,
    most: Option<u64>,
) {
    let instead = match Family::of(t).map(|family| family.sizing) {
        Some(Sizing::Area { .. }) => {
            t.recipe.extend(least.map(|it| ("image_min_pixels".to_owned(), json!(it))));
            t.recipe.extend(most.map(|it| ("image_max_pixels".to_owned(), json!(it))));
            return;
        }
        Some(Sizing::Side) => {
            t.recipe.extend(most.map(|it| ("image_max_pixels".to_owned(), json!(it))));
            return t.warn(format!(
                "`{key}`: this model limits the longer side of an image and not its area, and enlarges none"
            ));
        }
        Some(Sizing::Other(instead)) => instead,
        None => {
            "its name shows no family; for Qwen and Mistral, add `image_max_pixels` to the imported recipe"
        }
    };
    t.warn(format!("`{key}` is left out, so the model sizes images itself: {instead}"));
}

/// Returns the parts that PEFT adapts by the recipe's `target_modules`, if the family is known.
pub(super) fn targeted_parts(t: &Translation<'_>) -> Option<TowerParts> {
    let targets = t.recipe.get("target_modules").unwrap_or(&Value::Null);
    Some(Family::of(t)?.parts_selected_by(targets))
}

/// Unfreezes the parts that get LoRA in the other tool. `None` stands for an unknown family.
pub(super) fn adapt(t: &mut Translation<'_>, parts: Option<TowerParts>) {
    // An earlier adapter has its layers, and they train.
    if t.recipe.contains_key("init_adapter") {
        return;
    }
    let Some(TowerParts { tower, projector }) = parts else {
        return t.warn(format!(
            "the vision tower stays frozen, since the model's name shows no family; if {} adapts it, \
             add `freeze_vision_tower: false` to the imported recipe",
            t.tool.name()
        ));
    };
    for (key, trains) in FREEZE_KEYS.into_iter().zip([tower, projector]) {
        if trains {
            t.set(key, false);
        }
    }
}

/// Refuses `key`, by which the other tool trains the weights of a tower or a projector.
pub(super) fn refuse_whole_tower(t: &mut Translation<'_>, key: &str, found: &Value) {
    let why =
        "that trains the weights of the vision tower or its projector; here only LoRA trains them";
    t.refuse_because(key, found, why);
}

/// Sets `image_folder` to `folder`, which the config has as `key`. It becomes absolute, since the other
/// tools do not look for it beside the rows.
pub(super) fn set_folder(t: &mut Translation<'_>, key: &str, folder: &str) {
    let path = match std::path::absolute(t.folder.join(t.path(folder))) {
        Ok(path) => json!(path.to_string_lossy()),
        Err(error) => return t.refuse_because(key, &json!(folder), &error.to_string()),
    };
    if t.recipe.get("image_folder").is_some_and(|other| *other != path) {
        return t.refuse_because(key, &json!(folder), "in a recipe it holds for all data sets");
    }
    t.set("image_folder", path);
}

/// Ends the translation of a config with images.
pub(super) fn settle(t: &mut Translation<'_>) {
    let template = t.recipe.get("chat_template").and_then(Value::as_str);
    if template.is_some_and(|name| !name.contains('{')) {
        t.recipe.shift_remove("chat_template");
        t.warn("the chat template is replaced by the model's own, which places the images");
    }
    let saved = t.recipe.get("modules_to_save").and_then(Value::as_array).cloned();
    let is_of_tower = |name: &str| Spelling::passes_over(name) || name.ends_with("merger");
    for name in saved.iter().flatten().filter(|name| name.as_str().is_some_and(is_of_tower)) {
        refuse_whole_tower(t, "modules_to_save", name);
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::vision::VisionSpec;

    use super::*;
    use crate::tests::{assert_refused, assert_values, changed, configs};

    const LLAMA_FACTORY: &str =
        "model_name_or_path: Qwen/Qwen3-VL-4B-Instruct; stage: sft; dataset: house_photos";
    const AXOLOTL: &str = "base_model: Qwen/Qwen3.5-9B; processor_type: AutoProcessor; \
        skip_prepare_dataset: true; adapter: lora; lora_target_modules: [q_proj, up_proj]; \
        datasets: [{path: lab/a, type: chat_template}]";
    const TRL: &str = "model_name_or_path: google/gemma-3-4b-it; output_dir: o; use_peft: true; \
        dataset_name: data/photos/rows.jsonl";

    #[test]
    fn the_layers_of_each_family_are_those_of_its_graph() {
        for name in
            ["qwen3_5", "qwen3_vl", "qwen2_5_vl", "gemma4", "gemma3", "idefics3", "mistral3"]
        {
            let path = configs().join(format!("../vision/{name}/model/config.json"));
            let tower = VisionSpec::from_hf_config(&std::fs::read_to_string(path).unwrap());
            let graph = tower.unwrap().unwrap().graph();
            let family = Family::named(name).unwrap();
            let projector = family.projector.split_whitespace().map(str::to_owned);
            for layer in family.tower_layers(0).into_iter().chain(projector) {
                assert!(graph.modules().iter().any(|it| it.name == layer), "{name}: {layer}");
            }
        }
        assert!(Family::named("Qwen/Qwen3-8B").is_none());
    }

    #[test]
    fn llama_factory_keeps_its_sizes_and_frozen_parts() {
        let both = "freeze_vision_tower: false; freeze_multi_modal_projector: false";
        assert_values(
            LLAMA_FACTORY,
            &[
                (
                    "template: qwen3_vl_nothink",
                    "chat_template: null; image_max_pixels: 589824; image_min_pixels: null; \
                     freeze_vision_tower: null; dataset_columns: {images: photos}",
                ),
                ("image_min_pixels: 1024", "image_min_pixels: null"),
                ("image_min_pixels: 100000", "image_min_pixels: 100000"),
                (
                    "dataset: house_talks; image_max_pixels: 9; freeze_vision_tower: false",
                    "image_max_pixels: null; freeze_vision_tower: null",
                ),
                ("model_name_or_path: google/gemma-3-4b-it", "image_max_pixels: null"),
                ("model_name_or_path: ../vision/idefics3/model", "image_max_pixels: null"),
                ("model_name_or_path: ../vision/mistral3/model", "image_max_pixels: 589824"),
                (both, both),
                ("freeze_multi_modal_projector: false", "freeze_multi_modal_projector: null"),
                ("freeze_vision_tower: false; lora_target: q_proj", "freeze_vision_tower: null"),
            ],
        );
        let text = changed(LLAMA_FACTORY, "dataset: house_talks; freeze_language_model: true");
        assert!(text.unwrap().warnings.iter().any(|it| it.contains("`freeze_language_model`")));
        assert_refused(
            LLAMA_FACTORY,
            &[
                ("freeze_language_model: true", "`freeze_language_model: true`"),
                ("finetuning_type: full; freeze_vision_tower: false", "only LoRA"),
                ("additional_target: visual.merger", "only LoRA"),
                ("image_do_pan_and_scan: true", "`image_do_pan_and_scan: true`"),
            ],
        );
    }

    #[test]
    fn the_folder_of_images_is_kept() {
        let folder = |config, change| changed(config, change).unwrap().recipe.image_folder;
        let of_scans = folder(LLAMA_FACTORY, "dataset: house_scans").unwrap();
        assert!(of_scans.starts_with('/') && of_scans.ends_with("imports/data"), "{of_scans}");
        assert_eq!(folder(LLAMA_FACTORY, "media_dir: /scans").as_deref(), Some("/scans"));
        assert_eq!(folder(LLAMA_FACTORY, "dataset: house_photos"), None);
    }

    #[test]
    fn axolotl_adapts_the_parts_that_its_targets_select() {
        assert_values(
            AXOLOTL,
            &[
                (
                    "image_size: 512",
                    "image_max_pixels: 262144; freeze_vision_tower: null; over_length: error",
                ),
                (
                    "image_size: [64, 32]; image_resize_algorithm: bilinear",
                    "image_max_pixels: 2048",
                ),
                ("processor_kwargs: {max_pixels: 4096}", "image_max_pixels: 4096"),
                (
                    "base_model: Qwen/Qwen2.5-VL-7B-Instruct",
                    "freeze_vision_tower: false; freeze_multi_modal_projector: null",
                ),
                (
                    "lora_target_linear: true",
                    "freeze_vision_tower: false; freeze_multi_modal_projector: false",
                ),
                ("lora_target_linear: true; freeze_mm_modules: true", "freeze_vision_tower: null"),
                ("adapter: null; freeze_mm_modules: true", "use_peft: false"),
                (
                    "base_model: google/gemma-3-4b-it; model_type: Gemma3ForConditionalGeneration; \
                     chat_template: gemma3; image_size: 512; lora_target_modules: '.*language_model.*q_proj'",
                    "chat_template: null; image_max_pixels: null; freeze_vision_tower: null",
                ),
            ],
        );
        assert_refused(
            AXOLOTL,
            &[
                ("adapter: null", "only LoRA"),
                ("image_size: large", "`image_size: \"large\"`"),
                (
                    "processor_kwargs: {do_pan_and_scan: true}",
                    "`processor_kwargs.do_pan_and_scan: true`",
                ),
                ("model_type: T5ForConditionalGeneration", "`model_type: "),
            ],
        );
    }

    #[test]
    fn trl_adapts_a_tower_only_where_rows_are_known_to_have_images() {
        assert_values(
            TRL,
            &[
                ("max_length: null", "freeze_vision_tower: false; over_length: error"),
                ("model_name_or_path: google/gemma-4-E2B-it", "freeze_vision_tower: null"),
                ("dataset_name: data/chat.jsonl", "freeze_vision_tower: null"),
            ],
        );
        let of_hub = changed(TRL, "dataset_name: lab/a").unwrap();
        assert_eq!(of_hub.recipe.freeze_vision_tower, None);
        assert!(of_hub.warnings.iter().any(|it| it.contains("`freeze_vision_tower: false`")));
        assert_refused(TRL, &[("use_peft: false", "only LoRA")]);
    }

    #[test]
    fn torchtune_trains_the_text_of_qwen_on_its_questions() {
        let config = "model: {_component_: torchtune.models.qwen2_5_vision.qwen2_5_vl_7b}; \
            checkpointer: {checkpoint_dir: /m/}; optimizer: {_component_: torch.optim.AdamW}; \
            dataset: {_component_: torchtune.datasets.multimodal.vqa_dataset, source: lab/a, \
            column_map: {image: scan}, image_dir: /scans}";
        let expected = "use_peft: false; dataset_columns: {instruction: input, image: scan}; \
            image_folder: /scans";
        assert_values(config, &[("epochs: 1", expected)]);
        let model = "model: {_component_: torchtune.models.qwen2_5_vision.qwen2_5_vl_7b, \
            encoder_trainable: true}";
        assert_refused(config, &[(model, "only LoRA")]);
    }
}
