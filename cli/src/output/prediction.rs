//! Predicted durations and gain of `use_idle_gpus`, for work that is not submitted yet.

use fleetune_scheduler::placement::idle_gpus::ExpectedGain;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::durations::Durations;
use super::text::sanitize_line;
use super::{Section, to_json};

/// Prediction for one submission. The default is empty, as without a fleet.
#[derive(Debug, Default)]
pub(crate) struct Prediction {
    pub(crate) durations: Durations,
    /// Gains with the names of their stages, which are empty for a job or a sweep.
    pub(crate) gains: Vec<(String, ExpectedGain)>,
}

impl Prediction {
    /// Returns the paragraph about durations and gains, if there is anything to say.
    pub(crate) fn text(&self) -> Option<String> {
        self.after(self.durations.text_under("duration"))
    }

    /// Returns the paragraph for a sweep, where it follows lines about single trials.
    pub(crate) fn text_of_sweep(&self) -> Option<String> {
        self.after(self.durations.text_under("duration of the whole sweep"))
    }

    /// Returns the paragraph with an empty line after it, or nothing.
    pub(crate) fn paragraph(&self) -> String {
        self.text().map_or_else(String::new, |text| text + "\n\n")
    }

    fn after(&self, durations: Option<String>) -> Option<String> {
        let shown = self.gains.iter().filter(|(_, it)| it.asked.unwrap_or(it.is_worthwhile()));
        let gains = shown.map(|(stage, gain)| gain_text(&sanitize_line(stage), gain));
        let lines = Vec::from_iter(durations.into_iter().chain(gains));
        (!lines.is_empty()).then(|| lines.join("\n"))
    }

    /// Returns the gain of a job, or that of a sweep's first trial.
    pub(crate) fn gain_json(&self) -> Value {
        to_json(&self.gains.first().map(|(_, gain)| GainJson {
            gpus: gain.gpus,
            speedup: gain.speedup,
            assumes_max_length: gain.assumes_length,
            note: gain.obstacle.as_deref(),
        }))
    }
}

/// Describes a gain in one line. Only a pipeline has a `stage`.
pub(crate) fn gain_text(stage: &str, gain: &ExpectedGain) -> String {
    let ExpectedGain { gpus, speedup, obstacle, asked, assumes_length, .. } = gain;
    let key = match (stage, asked) {
        ("", Some(true)) => "`use_idle_gpus`".into(),
        ("", _) => "`--set use_idle_gpus=true`".into(),
        (_, Some(true)) => format!("`use_idle_gpus` of stage `{stage}`"),
        _ => format!("`--set {stage}:use_idle_gpus=true`"),
    };
    if let Some(why) = obstacle {
        return format!("{key} is predicted to gain nothing: {}", sanitize_line(why));
    }
    let rows = if *assumes_length { ", if rows have max_length tokens" } else { "" };
    format!(
        "{key} is predicted to make a step {speedup:.1} times as fast on {gpus} idle GPUs as on one{rows}"
    )
}

pub(crate) const GAIN: Section = Section::of::<GainJson<'_>>("### Gain of idle GPUs");

/// `idle_gpus` predicts [a training on several GPUs](job-rules.md#predicted-gain), also if the recipe
/// lacks `use_idle_gpus`. It is `null` if no fleet was asked, or if the job cannot have that key.
#[derive(Serialize, JsonSchema)]
struct GainJson<'a> {
    /// `gpus`, `speedup`: The GPUs that would get rows, and how many times as fast as on one a step
    /// would be.
    gpus: usize,
    speedup: f64,
    /// Whether the data was not read, so that rows count as `max_length` tokens.
    assumes_max_length: bool,
    /// Why `gpus` is 1.
    note: Option<&'a str>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(stage: &str, speedup: f64, asked: Option<bool>) -> Option<String> {
        let (gpus, obstacle) = if speedup > 1.0 { (3, None) } else { (1, Some("why".into())) };
        let gain = ExpectedGain {
            gpus,
            speedup,
            obstacle,
            asked,
            assumes_length: false,
            speedup_if_shared: speedup,
        };
        Prediction { gains: vec![(stage.into(), gain)], ..Prediction::default() }.text()
    }

    #[test]
    fn a_recipe_without_the_key_hears_only_of_a_large_gain() {
        assert_eq!([text("", 1.2, None), text("", 2.0, Some(false))], [None, None]);
        assert!(text("", 2.0, None).unwrap().starts_with("`--set use_idle_gpus=true` is"));
        assert!(text("sft", 2.0, None).unwrap().starts_with("`--set sft:use_idle_gpus=true` is"));
        assert!(text("", 1.0, Some(true)).unwrap().ends_with("gain nothing: why"));
        assert!(text("", 1.2, Some(true)).unwrap().contains("1.2 times"));
    }
}
