//! Validation of the requirements that a job has for its GPU.

use super::super::{RecipeError, RecipeKeys};
use super::range::Rules;
use crate::Requirements;

const LABEL_CHARS_MAX: usize = 63;

pub(super) fn requirements(rules: Rules, file: &RecipeKeys) -> Result<Requirements, RecipeError> {
    let labels = file.labels.iter().flatten();
    Ok(Requirements {
        min_compute_capability: file
            .min_compute_capability
            .map(|it| capability(rules, it))
            .transpose()?,
        gpu: file.gpu.as_ref().map(|text| label(rules, "gpu", text)).transpose()?,
        labels: labels.map(|text| label(rules, "labels", text)).collect::<Result<_, _>>()?,
        anti_affinity: file
            .anti_affinity
            .as_ref()
            .map(|text| label(rules, "anti_affinity", text))
            .transpose()?,
    })
}

/// Reads a version such as `8.6` as major 8 and minor 6. Minor versions of NVIDIA have one digit.
fn capability(rules: Rules, value: f64) -> Result<(u32, u32), RecipeError> {
    let tenths = (value * 10.0).round();
    if !(10.0..=999.0).contains(&tenths) || (value * 10.0 - tenths).abs() > 1e-6 {
        rules.refuse("min_compute_capability", value, "a version such as 8.6, from 1.0 to 99.9")?;
    }
    let tenths = tenths as u32;
    Ok((tenths / 10, tenths % 10))
}

fn label(rules: Rules, key: &str, text: &str) -> Result<String, RecipeError> {
    let trimmed = text.trim();
    let length = trimmed.chars().count();
    if !(1..=LABEL_CHARS_MAX).contains(&length) || trimmed.chars().any(char::is_control) {
        rules.refuse(
            key,
            format!("{text:?}"),
            format!("1 to {LABEL_CHARS_MAX} printable characters"),
        )?;
    }
    Ok(trimmed.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(keys: &str) -> Result<Requirements, String> {
        crate::Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}"))
            .map(|recipe| recipe.requirements)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn requirements_are_read_as_people_write_them() {
        let keys = "min_compute_capability: 8.6\ngpu: RTX 4000\nlabels: [nvme, office]\nanti_affinity: ablation";
        let ask = read(keys).unwrap();
        assert_eq!(ask.min_compute_capability, Some((8, 6)));
        assert_eq!(ask.gpu.as_deref(), Some("RTX 4000"));
        assert_eq!(ask.labels.iter().collect::<Vec<_>>(), ["nvme", "office"]);
        assert_eq!(ask.anti_affinity.as_deref(), Some("ablation"));
        assert_eq!(
            read("min_compute_capability: 12").unwrap().min_compute_capability,
            Some((12, 0))
        );
        assert_eq!(read("").unwrap(), Requirements::default());
    }

    #[test]
    fn invalid_requirement_is_refused_by_key() {
        for (keys, key) in [
            ("min_compute_capability: 8.65", "min_compute_capability"),
            ("min_compute_capability: 0", "min_compute_capability"),
            ("gpu: ''", "gpu"),
            ("labels: [fast, '  ']", "labels"),
            ("anti_affinity: \"a\\nb\"", "anti_affinity"),
        ] {
            let error = read(keys).unwrap_err();
            assert!(error.contains(key), "{keys}: {error}");
        }
    }
}
