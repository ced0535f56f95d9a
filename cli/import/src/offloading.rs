//! The ways in which other tools ask for `activation_offloading` and `layer_offloading`.

use serde_json::Value;

use super::detect::LAYERS;
use super::{Tool, Translation, is_off};

/// Switches of TRL and Axolotl, of torchtune, and of LLaMA-Factory.
const SWITCHES: [&str; 3] =
    ["activation_offloading", "enable_activation_offloading", "use_unsloth_gc"];
/// Keys of Axolotl and of Unsloth, which ask for it by one of [`LEVELS`].
const CHECKPOINTING: [&str; 2] = ["gradient_checkpointing", "use_gradient_checkpointing"];
const LEVELS: [&str; 3] = ["offload", "offload_disk", "unsloth"];

/// Translates these keys. A switch that is off is the tool's default, and leaves the choice to `auto`.
pub(super) fn translate(t: &mut Translation<'_>) {
    layers(t);
    let mut offloads = false;
    for key in SWITCHES {
        if let Some(value) = t.take(key) {
            offloads |= asks(t, key, &value);
        }
    }
    for key in CHECKPOINTING {
        if t.left.get(key).and_then(Value::as_str).is_some_and(|word| LEVELS.contains(&word)) {
            offloads |= t.take(key).is_some_and(|value| asks(t, key, &value));
        }
    }
    if offloads {
        if t.left.get("gradient_checkpointing") == Some(&Value::Bool(false)) {
            t.warn("`gradient_checkpointing: false` becomes true, because only recomputed blocks offload");
        }
        t.set("activation_offloading", true);
    }
}

/// Translates [`LAYERS`], which a recipe leaves to this function only with a borrowed value.
fn layers(t: &mut Translation<'_>) {
    let Some(value) = t.take(LAYERS) else { return };
    if t.tool != Tool::Fleetune {
        if asks(t, LAYERS, &value) {
            t.set(LAYERS, true);
        }
    } else if let Some(is_on) = switch(t, LAYERS, &value) {
        t.warn(format!("`{LAYERS}` is {value}, expected true or false; it is read as {is_on}"));
        t.set(LAYERS, is_on);
    }
}

/// Returns whether a value asks for offloading. A switch that is off counts as ignored.
fn asks(t: &mut Translation<'_>, key: &str, value: &Value) -> bool {
    let is_on = switch(t, key, value);
    if is_on == Some(false) {
        t.ignored.push(key.into());
    }
    is_on == Some(true)
}

/// Reads the value of a switch. Warns of one that means a disk, or is unknown and gives `None`.
fn switch(t: &mut Translation<'_>, key: &str, value: &Value) -> Option<bool> {
    let word = value.as_str().map_or_else(|| value.to_string(), str::to_lowercase);
    match word.as_str() {
        "disk" | "offload_disk" => {
            t.warn(format!("`{key}: {word}` offloads to host memory here, not to a disk"));
            Some(true)
        }
        "true" | "yes" | "on" | "1" | "legacy" | "hidden_states" | "offload" | "unsloth" => {
            Some(true)
        }
        other if is_off(value) || matches!(other, "false" | "no" | "off") => Some(false),
        _ => {
            t.warn(format!("`{key}` is {value}, expected true or false; it is ignored"));
            None
        }
    }
}

/// Switches recomputation on for a config that offloads without it, since only recomputed blocks offload.
pub(super) fn settle(t: &mut Translation<'_>) {
    if t.recipe.contains_key("activation_offloading") {
        t.set("gradient_checkpointing", true);
    }
}

#[cfg(test)]
mod tests {
    use crate::Expected;
    use crate::imported::import;

    #[test]
    fn axolotl_can_ask_for_streamed_blocks() {
        let axolotl = "base_model: m\nadapter: lora\ndatasets: [{path: d, type: alpaca}]";
        for (value, expected) in [("true", Some(true)), ("false", None), ("null", None)] {
            let text = format!("{axolotl}\nlayer_offloading: {value}");
            let imported = import(&text, &crate::tests::configs(), Expected::Config);
            assert_eq!(imported.unwrap().unwrap().recipe.layer_offloading, expected, "{value}");
        }
    }

    #[test]
    fn a_recipe_with_any_value_for_streamed_blocks_is_read_with_a_warning() {
        for (value, expected) in [
            ("'true'", Some(true)),
            ("1", Some(true)),
            ("'false'", Some(false)),
            ("0", Some(false)),
            ("auto", None),
            ("[1, 2]", None),
        ] {
            let text =
                format!("model_name_or_path: m\ndataset_name: d\nr: 4\nlayer_offloading: {value}");
            let imported = import(&text, &crate::tests::configs(), Expected::Any).unwrap().unwrap();
            assert_eq!(imported.recipe.layer_offloading, expected, "{value}");
            let [warning] = &imported.warnings[..] else { panic!("{:?}", imported.warnings) };
            assert!(warning.contains("expected true or false"), "{warning}");
        }
    }

    #[test]
    fn every_tool_can_ask_for_offloading() {
        let recipe = "model_name_or_path: m\ndataset_name: d\nr: 4";
        let trl =
            "model_name_or_path: m\ndataset_name: d\nuse_peft: true\nlora_r: 4\noutput_dir: o";
        let axolotl = "base_model: m\nadapter: lora\ndatasets: [{path: d, type: alpaca}]";
        let read = |name| std::fs::read_to_string(crate::tests::configs().join(name)).unwrap();
        let factory = read("llamafactory-sft.yaml");
        let torchtune = read("torchtune-qlora.yaml");
        for (config, keys, expected) in [
            (trl, "activation_offloading: true\ngradient_checkpointing: false", Some(true)),
            (trl, "activation_offloading: false", None),
            (trl, "use_gradient_checkpointing: unsloth", Some(true)),
            (recipe, "use_gradient_checkpointing: unsloth", Some(true)),
            (recipe, "activation_offloading: false\nreport_to: none", Some(false)),
            (axolotl, "activation_offloading: legacy", Some(true)),
            (axolotl, "gradient_checkpointing: offload", Some(true)),
            (axolotl, "gradient_checkpointing: true", None),
            (axolotl, "activation_offloading: banana", None),
            (axolotl, "activation_offloading: disk", Some(true)),
            (axolotl, "gradient_checkpointing: offload_disk", Some(true)),
            (&factory, "use_unsloth_gc: true", Some(true)),
            (&torchtune, "enable_activation_offloading: true", Some(true)),
        ] {
            let text = format!("{config}\n{keys}");
            let imported =
                import(&text, &crate::tests::configs(), Expected::Config).unwrap().unwrap();
            assert_eq!(imported.recipe.activation_offloading, expected, "{keys}");
            for word in ["banana", "disk", "gradient_checkpointing: false"] {
                let warns =
                    imported.warnings.iter().any(|it| it.contains(word) && it.contains("offload"));
                assert_eq!(warns, keys.contains(word), "{keys}");
            }
            imported.validate(None).expect(keys);
        }
    }
}
