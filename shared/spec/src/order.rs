//! Orders for the engine, from an agent or a local command. All files are local.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::input_names::is_image_pack;
use crate::recipe::slots::{HELD_OUT, TASKS};
use crate::recipe::{FourBit, FourBitType, Quantization};
use crate::{ByteSize, Device, InputSlot, Recipe};

/// Order for a training run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TrainOrder {
    /// Validated recipe.
    pub recipe: Recipe,
    /// Model folder (config.json, safetensors, tokenizer) or GGUF file.
    pub model: PathBuf,
    /// Files of the training and evaluation data.
    pub data: DataFiles,
    /// PEFT folder to start from instead of a new adapter.
    pub init_adapter: Option<PathBuf>,
    /// PEFT folder of each `model` among the recipe's `rewards`, in their order.
    ///
    /// The folders of the text encoders in `rewards` and `scorers` follow, each once and sorted by
    /// its name in the recipe.
    #[serde(default)]
    pub reward_models: Vec<PathBuf>,
    /// Output folder for checkpoints, metrics, the report and the result.
    pub out: PathBuf,
    /// Checkpoint folder to resume from.
    pub resume_from: Option<PathBuf>,
    /// Device that computes.
    pub device: Device,
    /// Memory limit of the run. A run that exceeds it fails as out of memory.
    pub memory_bytes_limit: Option<ByteSize>,
    /// Limit of the run's own estimate when it chooses its memory plan; `None` for
    /// `memory_bytes_limit`. It is lower than the limit if estimates are known to be too low.
    /// With a budget, `auto` does not begin to offload: a fleet decides that, as it counts host memory.
    #[serde(default)]
    pub memory_bytes_budget: Option<ByteSize>,
    /// Part of the run after which it is evaluated and pauses with a checkpoint; `None` to run to
    /// the end.
    #[serde(default)]
    pub pause_at: Option<f64>,
}

/// Data files of a run, grouped by data set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataFiles {
    /// Files of each data set in the recipe's `dataset_name`, in reading order.
    pub sets: Vec<Vec<PathBuf>>,
    /// Files of the recipe's `eval_dataset`.
    pub held_out: Vec<PathBuf>,
    /// File of the recipe's `eval_tasks`. It is not among the files of [`Self::iter`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tasks: Option<PathBuf>,
    /// Folder that caches tokenised rows for later runs, if any.
    #[serde(default)]
    pub cache: Option<PathBuf>,
    /// `sets` as the releases chose them, if they differ and the run resumes from a checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_sets: Option<Vec<Vec<PathBuf>>>,
}

impl DataFiles {
    /// Returns the name of a data file among a job's inputs. [`Self::insert`] finds the data set by
    /// this name.
    #[must_use]
    pub fn name_of(set: Option<usize>, index: usize, file: &str) -> String {
        match set {
            Some(set) => format!("{set}/{index}/{file}"),
            None => format!("{HELD_OUT}/{index}/{file}"),
        }
    }

    /// Returns the name of the file of `eval_tasks` among a job's inputs.
    #[must_use]
    pub fn name_of_tasks(file: &str) -> String {
        format!("{TASKS}/{file}")
    }

    /// Adds the file at `path` to the data set encoded in its input name. A pack of images is passed
    /// over, because the reader of the rows finds it beside them.
    pub fn insert(&mut self, name: &str, path: PathBuf) {
        if is_image_pack(name) {
            return;
        }
        match InputSlot::of_data(name) {
            InputSlot::HeldOut => self.held_out.push(path),
            InputSlot::Tasks => self.tasks = Some(path),
            slot => {
                let set = slot.set();
                if self.sets.len() <= set {
                    self.sets.resize(set + 1, Vec::new());
                }
                self.sets[set].push(path);
            }
        }
    }

    /// Iterates over all files in reading order.
    pub fn iter(&self) -> impl Iterator<Item = &PathBuf> {
        self.sets.iter().flatten().chain(&self.held_out)
    }
}

impl From<PathBuf> for DataFiles {
    fn from(file: PathBuf) -> Self {
        Self { sets: vec![vec![file]], ..Self::default() }
    }
}

/// Order for merging an adapter into its base.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MergeOrder {
    /// Model folder or GGUF file.
    pub model: PathBuf,
    /// PEFT folder.
    pub adapter: PathBuf,
    /// Output folder for the merged model.
    pub out: PathBuf,
    /// Form of the base weights and storage type of the sum.
    #[serde(default)]
    pub onto: MergeOnto,
    /// Whether the adapter may have been trained on another base than `model`.
    #[serde(default)]
    pub other_base: bool,
}

/// Order for the evaluation of a model on tasks.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EvalOrder {
    /// Model folder or GGUF file.
    pub model: PathBuf,
    /// PEFT folder, if any.
    pub adapter: Option<PathBuf>,
    /// JSONL file with the tasks.
    pub data: PathBuf,
    /// Maximum number of tokens in a generated answer.
    pub max_new_tokens: usize,
    /// Output folder for the results.
    pub out: PathBuf,
    /// Device that computes.
    #[serde(default)]
    pub device: Device,
    /// Storage of the base; see `EvalSpec::storage`.
    #[serde(default)]
    pub quantization: Option<Quantization>,
    /// Memory limit of the evaluation.
    #[serde(default)]
    pub memory_bytes_limit: Option<ByteSize>,
}

/// Form of the base weights in a merge, and storage type of the result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MergeOnto {
    /// Base weights as stored. Each tensor of the result has the type of the base's tensor.
    #[default]
    AsStored,
    /// Base weights as stored; the result is f32.
    Float32,
    /// Base weights as stored; the result is bfloat16.
    Bfloat16,
    /// Base weights as QLoRA training uses them: linear layers of the blocks are quantised to 4
    /// bits and dequantised. The result has the types of the base.
    Dequantized4bit {
        /// Whether the code book is FP4 instead of NF4.
        fp4: bool,
        /// Whether the scales are quantised too (double quantisation).
        double: bool,
    },
}

impl MergeOnto {
    /// Returns the storage form in which the base model is loaded.
    #[must_use]
    pub fn quantization(self) -> Quantization {
        let Self::Dequantized4bit { fp4, double } = self else { return Quantization::Float32 };
        let kind = if fp4 { FourBitType::Fp4 } else { FourBitType::Nf4 };
        Quantization::FourBit(FourBit { kind, double, bfloat16: false })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_find_their_sets_again_by_their_names() {
        let mut files = DataFiles::default();
        let names = [
            DataFiles::name_of(Some(1), 0, "b.jsonl"),
            DataFiles::name_of(Some(0), 0, "a.jsonl"),
            DataFiles::name_of(Some(0), 1, "a.jsonl"),
            DataFiles::name_of(None, 0, "held.jsonl"),
            DataFiles::name_of_tasks("questions.csv"),
        ];
        for name in &names {
            files.insert(name, PathBuf::from(name));
        }
        let path = PathBuf::from;
        assert_eq!(
            files.sets,
            [vec![path("0/0/a.jsonl"), path("0/1/a.jsonl")], vec![path("1/0/b.jsonl")]]
        );
        assert_eq!(files.held_out, [path("eval/0/held.jsonl")]);
        assert_eq!(files.tasks, Some(path("tasks/questions.csv")));
        assert_eq!(files.iter().count(), 4);
    }

    #[test]
    fn a_name_without_a_set_is_in_the_only_one() {
        for name in ["rows.jsonl", "7", "eval", "x/rows.jsonl", "99999999999999999999/rows.jsonl"] {
            let mut files = DataFiles::default();
            files.insert(name, PathBuf::from(name));
            assert_eq!(files.sets[0], [PathBuf::from(name)], "{name}");
        }
    }
}
