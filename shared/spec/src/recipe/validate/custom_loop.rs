//! Validation of the keys of `task: loop`.

use std::time::Duration;

use super::super::settings::images::first_image_key;
use super::super::{LoopSettings, RecipeError, RecipeKeys};
use super::generation::max_num_seqs;
use super::range::Rules;

const HOUR_SECONDS: f64 = 3600.0;
/// Maximum size of the keys and values of `user_metadata`.
pub const METADATA_BYTES_MAX: usize = 16 << 10;

pub(super) fn settings(rules: Rules, file: &RecipeKeys) -> Result<LoopSettings, RecipeError> {
    let metadata = file.user_metadata.iter().flatten();
    let bytes: usize = metadata.map(|(key, value)| key.len() + value.len()).sum();
    if bytes > METADATA_BYTES_MAX {
        let expected = format!("at most {METADATA_BYTES_MAX}");
        rules.refuse("user_metadata", format!("{bytes} bytes"), expected)?;
    }
    if let (Some(false), Some(key)) = (file.use_images, first_image_key(file)) {
        rules.refuse("use_images", false, format!("true or absent where `{key}` is set"))?;
    }
    let duration = |key, value, default, most| {
        let seconds = rules.number(key, value, default, 0.1, most)?;
        // The ranges of a stored recipe are not checked.
        Ok::<_, RecipeError>(
            Duration::try_from_secs_f64(seconds).unwrap_or(Duration::from_secs_f64(most)),
        )
    };
    let week = 7.0 * 24.0 * HOUR_SECONDS;
    Ok(LoopSettings {
        idle: duration("idle_seconds", file.idle_seconds, 120.0, HOUR_SECONDS)?,
        disconnect: duration("disconnect_seconds", file.disconnect_seconds, 600.0, week)?,
        sequences: max_num_seqs(rules, file)?,
    })
}

#[cfg(test)]
mod tests {
    use crate::{InputSlot, Recipe};

    #[test]
    fn a_loop_reads_only_a_model_and_refuses_what_its_script_decides() {
        let read = |keys: &str| Recipe::read(&format!("task: loop\nmodel_name_or_path: m\n{keys}"));
        assert_eq!(read("r: 4\nload_in_4bit: true").unwrap().input_slots(), [InputSlot::Model]);
        for keys in ["dataset_name: d", "learning_rate: 1", "max_steps: 3", "lora_dropout: 0.1"] {
            let key = keys.split(':').next().unwrap();
            let expected =
                format!("recipe: `{key}` is set, expected it to be left out where `task` is loop");
            assert_eq!(read(keys).unwrap_err().to_string(), expected);
        }
        assert!(read("idle_seconds: 0").is_err());
        assert!(read("use_images: true\nimage_max_pixels: 4096").is_ok());
        assert!(read("use_images: false\nimage_max_pixels: 4096").is_err());
        assert!(read(&format!("user_metadata: {{a: {}}}", "x".repeat(20_000))).is_err());
    }
}
