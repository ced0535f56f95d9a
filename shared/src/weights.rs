//! Weights of a job that has not run to its end, taken from its checkpoint.
//!
//! A checkpoint holds the files of a result beside the training state. Where the chosen weights need
//! another file than training does, that file has a prefix and replaces the one without it.
//!
//! ```text
//!   adapter_model.safetensors           training resumes from it
//!   chat_template.jinja, report.json    rest of the result
//!   latest.adapter_model.safetensors    only if a result has another form, as with PiSSA
//!   best-40.adapter_model.safetensors   weights of the best evaluation, after step 40
//!   best-40.report.json
//! ```

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::generation::is_part_file;
use crate::recipe::Method;
use crate::{Artifact, ArtifactFile, ArtifactKind, FileName, Recipe};

/// Choice between the weights in a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Weights {
    /// Weights after the last step.
    Latest,
    /// Weights of the best evaluation.
    Best,
}

impl Weights {
    /// Returns the start of the names of a checkpoint's files that belong only to these weights,
    /// which were written after `step`.
    #[must_use]
    pub fn file_prefix(self, step: u64) -> String {
        match self {
            Self::Latest => LATEST.to_owned(),
            Self::Best => format!("{BEST}{step}."),
        }
    }
}

impl fmt::Display for Weights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Latest => "latest",
            Self::Best => "best",
        })
    }
}

/// End of a job before its last step, with a result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Stop {
    /// Whether the `best` or the `latest` weights become the result.
    #[schemars(with = "serde_json::Value")]
    pub weights: Weights,
    /// Cause as a clause, such as "stopped by ann".
    pub reason: String,
}

const LATEST: &str = "latest.";
const BEST: &str = "best-";
const REPORT: &str = "report.json";
pub(crate) const ADAPTER_CONFIG: &str = "adapter_config.json";

/// File that a checkpoint has in place of `reference.safetensors` while it lacks the log-probabilities
/// of rows after a pause. Versions before 0.6.0 cannot add those.
pub const PARTIAL_REFERENCE_FILE: &str = "partial_reference.safetensors";

/// Files of a checkpoint that only training reads.
const TRAINING_STATE: [&str; 10] = [
    PARTIAL_REFERENCE_FILE,
    "best.safetensors",
    "manifest.json",
    "optimizer.safetensors",
    "reference.safetensors",
    "reference_held_out.safetensors",
    "reference_model.safetensors",
    "rollout.json",
    "state.json",
    "value.safetensors",
];

impl Artifact {
    /// Returns the weights in a checkpoint as an adapter or a model, with the step after which they
    /// were written. The files are those of a run that ended there, with its [report](Self::report).
    ///
    /// `None` if the checkpoint lacks the weights, and for any other artifact. Checkpoints of the
    /// releases need [`Self::weights_of_run`].
    #[must_use]
    pub fn weights(&self, choice: Weights) -> Option<Self> {
        self.report().and_then(|_| self.select(choice))
    }

    /// Returns [`Self::weights`] of a run with this recipe. A checkpoint of a release gives its
    /// latest weights, without a report, if they are a complete adapter for the unchanged base.
    /// That of `task: generate` gives its rows, if it has any.
    #[must_use]
    pub fn weights_of_run(&self, choice: Weights, recipe: &Recipe) -> Option<Self> {
        if recipe.kind().makes_rows() {
            let rows = self.select(choice).filter(|it| it.files.iter().any(|it| it.name.is_rows()));
            return rows.map(|rows| Self { kind: ArtifactKind::Report, ..rows });
        }
        self.select(choice).filter(|_| self.report().is_some() || trains_result_as_is(recipe))
    }

    /// Returns `report.json`, a [`TrainSummary`](crate::TrainSummary) up to the artifact's step.
    #[must_use]
    pub fn report(&self) -> Option<&ArtifactFile> {
        self.file(REPORT)
    }

    /// Removes [the report](Self::report), which is no part of a result in a fleet.
    #[must_use]
    pub fn without_report(mut self) -> Self {
        self.files.retain(|file| file.name.as_str() != REPORT);
        self
    }

    fn select(&self, choice: Weights) -> Option<Self> {
        if self.kind != ArtifactKind::Checkpoint {
            return None;
        }
        let (mut common, mut latest, mut best) = (Vec::new(), Vec::new(), Vec::new());
        let mut best_step = None;
        for file in &self.files {
            let name = file.name.as_str();
            if let Some(name) = name.strip_prefix(LATEST) {
                latest.push((name, file));
            } else if let Some((step, name)) = split_best(name) {
                if *best_step.get_or_insert(step) == step {
                    best.push((name, file));
                }
            } else if !TRAINING_STATE.contains(&name)
                && !file.name.is_session_state()
                && !is_part_file(&file.name)
            {
                common.push((name, file));
            }
        }
        let mut chosen = BTreeMap::from_iter(common);
        chosen.extend(latest);
        let step = match choice {
            Weights::Latest => self.step,
            Weights::Best => {
                // Best weights from a release's checkpoint have no answers that replace these.
                if best_step != Some(self.step) {
                    chosen.remove(Self::EVAL_ANSWERS);
                }
                chosen.extend(best);
                best_step?
            }
        };
        let is_adapter = chosen.contains_key(ADAPTER_CONFIG);
        let kind = if is_adapter { ArtifactKind::Adapter } else { ArtifactKind::Model };
        let renamed = |(name, file): (&str, &ArtifactFile)| {
            Some(ArtifactFile { name: FileName::try_from(name.to_owned()).ok()?, ..file.clone() })
        };
        let files: Vec<_> = chosen.into_iter().map(renamed).collect::<Option<_>>()?;
        (!files.is_empty()).then_some(Self { kind, step, files })
    }
}

/// Splits the name of a file of the best weights into their step and its name in a result.
fn split_best(name: &str) -> Option<(u64, &str)> {
    let (step, name) = name.strip_prefix(BEST)?.split_once('.')?;
    Some((step.parse().ok()?, name))
}

/// Returns whether the files that training resumes from are all that the result needs. A whole model
/// lacks its stop tokens, and the recipe does not show how an `init_adapter` was initialised.
fn trains_result_as_is(recipe: &Recipe) -> bool {
    let fits_base = match &recipe.method {
        Method::Lora(lora) => !lora.init.changes_base(),
        Method::Ia3(_) => true,
        Method::Full | Method::Freeze(_) => false,
    };
    let file = recipe.keys();
    let has_template = file.chat_template.is_some() || file.chat_template_path.is_some();
    fits_base && !has_template && !file.adds_tokens() && file.init_adapter.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BlobHash, ByteSize};

    /// Returns a checkpoint of step 9. The size of each file is its place in `names`.
    fn checkpoint(names: &str) -> Artifact {
        let file = |(name, place): (&str, u64)| ArtifactFile {
            name: name.to_owned().try_into().unwrap(),
            blob: BlobHash([place as u8; 32]),
            bytes: ByteSize(place),
        };
        let files = names.split(' ').zip(0..).map(file).collect();
        Artifact { kind: ArtifactKind::Checkpoint, step: 9, files }
    }

    fn described(weights: Option<Artifact>) -> String {
        let Some(Artifact { kind, step, files }) = weights else { return "none".into() };
        let files = files.iter().map(|file| format!(" {}={}", file.name, file.bytes.0));
        format!("{kind:?} {step}:{}", files.collect::<String>())
    }

    #[test]
    fn files_with_a_prefix_replace_those_of_training() {
        let saved = checkpoint(
            "adapter_config.json best-4.report.json best-4.w latest.adapter_config.json latest.w \
             report.json state.json w",
        );
        assert_eq!(
            described(saved.weights(Weights::Latest)),
            "Adapter 9: adapter_config.json=3 report.json=5 w=4"
        );
        assert_eq!(
            described(saved.weights(Weights::Best)),
            "Adapter 4: adapter_config.json=3 report.json=1 w=2"
        );
    }

    #[test]
    fn answers_belong_to_the_weights_of_their_step() {
        let answers = |best: &str| {
            let saved = checkpoint(&format!("eval_answers.jsonl report.json {best}"));
            saved.weights(Weights::Best).unwrap().answers().map(|file| file.bytes.0)
        };
        let best = ["best-9.report.json", "best-4.report.json", "best-4.eval_answers.jsonl"];
        assert_eq!(best.map(answers), [Some(0), None, Some(2)]);
    }

    #[test]
    fn missing_weights_and_other_artifacts_give_nothing() {
        let saved = checkpoint("best.safetensors model.safetensors report.json");
        assert_eq!(saved.weights(Weights::Best), None);
        let model = saved.weights(Weights::Latest).unwrap();
        assert_eq!(model.weights(Weights::Latest), None);
        assert_eq!(described(Some(model.without_report())), "Model 9: model.safetensors=1");
        assert_eq!(checkpoint("latest... report.json").weights(Weights::Latest), None);
    }

    #[test]
    fn a_checkpoint_of_a_release_gives_only_a_complete_adapter_for_the_unchanged_base() {
        let saved = checkpoint("adapter_config.json best.safetensors w");
        let given = |choice, keys: &str| {
            let recipe = Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}"));
            described(saved.weights_of_run(choice, &recipe.unwrap()))
        };
        assert_eq!(saved.weights(Weights::Latest), None);
        assert_eq!(given(Weights::Latest, "r: 4"), "Adapter 9: adapter_config.json=0 w=2");
        assert_eq!(given(Weights::Best, "r: 4"), "none");
        for keys in [
            "init_lora_weights: pissa",
            "init_lora_weights: olora",
            "init_adapter: a",
            "add_tokens: [x]",
            "chat_template_path: t.jinja",
            "use_peft: false",
        ] {
            assert_eq!(given(Weights::Latest, keys), "none", "{keys}");
        }
    }
}
