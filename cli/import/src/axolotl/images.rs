//! Axolotl's keys for images, which count only with a `processor_type`.

use serde_json::{Value, json};

use crate::images::{FREEZE_KEYS, adapt, limit_pixels, refuse_whole_tower, settle, targeted_parts};
use crate::{Translation, is_off};

pub(super) fn translate(t: &mut Translation<'_>) {
    if t.left.get("processor_type").is_none_or(is_off) {
        return;
    }
    if t.take_flag("skip_prepare_dataset") && !t.is_online() {
        t.set("over_length", "error");
        t.warn("Axolotl does not limit the length of rows with images; here one above `sequence_len` is an error");
    }
    sizes(t);
    parts(t);
    t.ignore(|key| ["processor_type", "image_resize_algorithm", "is_multimodal"].contains(&key));
    settle(t);
}

fn sizes(t: &mut Translation<'_>) {
    match t.take("processor_kwargs") {
        Some(Value::Object(mut keys)) => {
            let [least, most] = ["min_pixels", "max_pixels"].map(|key| keys.get(key)?.as_u64());
            if least.or(most).is_some() {
                limit_pixels(t, "processor_kwargs", least, most);
            }
            keys.retain(|key, value| {
                !(["min_pixels", "max_pixels"].contains(&key.as_str()) && value.is_u64())
            });
            for (key, value) in keys {
                t.refuse(&format!("processor_kwargs.{key}"), &value);
            }
        }
        Some(other) => t.refuse("processor_kwargs", &other),
        None => {}
    }
    let Some(size) = t.take("image_size") else { return };
    let sides = match size.as_array().map(Vec::as_slice) {
        Some([width, height]) => width.as_u64().zip(height.as_u64()),
        _ => size.as_u64().map(|side| (side, side)),
    };
    let Some((width, height)) = sides else {
        return t.refuse_because("image_size", &size, "expected one number or two");
    };
    t.warn("Axolotl pads or stretches every image to `image_size`; here images keep their shape");
    limit_pixels(t, "image_size", None, Some(width.saturating_mul(height)));
}

fn parts(t: &mut Translation<'_>) {
    if t.take_flag("freeze_mm_modules") {
        if t.recipe.contains_key("init_adapter") {
            for key in FREEZE_KEYS {
                t.set(key, true);
            }
        }
    } else if !t.is_full() {
        let targeted = targeted_parts(t);
        adapt(t, targeted);
    } else if t.recipe.contains_key("unfrozen_parameters") {
        t.warn(
            "`unfrozen_parameters` selects only in the text model; the vision tower stays frozen",
        );
    } else {
        refuse_whole_tower(t, "freeze_mm_modules", &json!(false));
    }
}
