//! Which files of a result may be published.
//!
//! [`PublicFile::of`] lists those that may, so a new kind of file is private until it is added there.
//! [`IGNORED`] lists the private ones for `.gitignore`, because a user's own files share its folder.

use std::collections::BTreeMap;

use fleetune_shared::model_files::{PROMPTING, TEMPLATE, TOOL_TEMPLATE, companions};

/// Name of the card in a result.
pub const README: &str = "README.md";
/// Name of an adapter's configuration.
pub const ADAPTER_CONFIG: &str = "adapter_config.json";
/// Name of the file by which the hub leaves files out of an upload.
pub const GITIGNORE: &str = ".gitignore";
/// Its content. The first line marks it within a file of the user.
pub const IGNORED: &str = "\
# Fleetune: rows of data, local paths and training state, which are not for publishing.
/*answers.jsonl
/completions.jsonl
/origin.json
/report.json
/score_marks.json
/score_rules.json
/trained_prompts.hashes
/trained_rows.json
/validation_rows.json
/checkpoint-*/
/.checkpoint-*/
/.best*
/.earlier/
/.fleetune*
/.result.tmp/
";

const MODEL_CONFIG: &str = "config.json";

/// Kind of a file that may be published.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PublicFile {
    /// Tensors of an adapter.
    Adapter,
    /// Tensors of a model, or a shard of them.
    Model,
    /// Model, adapter or vision tower for llama.cpp.
    Gguf,
    /// Ollama's file, which names GGUF files by their paths.
    Modelfile,
    /// JSON in which transformers and PEFT may record where they found other files.
    Config,
    /// Chat template or prompt format, which has texts of the recipe.
    Prompt,
    /// Tokens, or the index of shards.
    Table,
    /// Model card or licence.
    Document,
}

impl PublicFile {
    /// Returns the kind of a file by its path within a result; `None` if it is private.
    #[must_use]
    pub fn of(name: &str) -> Option<Self> {
        let is_number = |text: &str| text.parse::<u32>().is_ok();
        // The shards of Qwen3.5 have the longer prefix.
        let shard = name.strip_prefix("model-").or(name.strip_prefix("model.safetensors-"));
        let shard = shard.and_then(|it| it.strip_suffix(".safetensors")?.split_once("-of-"));
        let stem = name.strip_suffix(".md").or(name.strip_suffix(".txt")).unwrap_or(name);
        Some(match name {
            "adapter_model.safetensors" => Self::Adapter,
            "model.safetensors" => Self::Model,
            ADAPTER_CONFIG | MODEL_CONFIG | "hf_quant_config.json" => Self::Config,
            PROMPTING | TEMPLATE | TOOL_TEMPLATE | "chat_template.json" => Self::Prompt,
            "model.safetensors.index.json" | "vocab.json" | "merges.txt" => Self::Table,
            README => Self::Document,
            _ if companions().any(|it| it == name) => {
                if name.ends_with("_config.json") {
                    Self::Config
                } else {
                    Self::Table
                }
            }
            _ if name.starts_with('.') || name.contains('/') => return None,
            _ if shard.is_some_and(|(at, all)| is_number(at) && is_number(all)) => Self::Model,
            _ if name.ends_with(".gguf") && !name.ends_with(".unfinished.gguf") => Self::Gguf,
            _ if name == "Modelfile" || name.ends_with(".Modelfile") => Self::Modelfile,
            _ if ["LICENSE", "LICENCE", "NOTICE"].contains(&stem) => Self::Document,
            _ => return None,
        })
    }
}

/// Returns those of a folder's files that may be published; none if it has no weights.
///
/// A file needs the weights that it belongs to, since a `config.json` beside a GGUF file is another
/// program's.
#[must_use]
pub fn public_files(names: &[String]) -> BTreeMap<String, PublicFile> {
    let known = names.iter().filter_map(|name| Some((name.clone(), PublicFile::of(name)?)));
    let mut files: BTreeMap<String, PublicFile> = known.collect();
    let [has_adapter, has_model, has_gguf] =
        [PublicFile::Adapter, PublicFile::Model, PublicFile::Gguf]
            .map(|kind| files.values().any(|it| *it == kind));
    files.retain(|name, kind| match kind {
        PublicFile::Adapter | PublicFile::Model | PublicFile::Gguf => true,
        PublicFile::Modelfile => has_gguf,
        PublicFile::Config if name == MODEL_CONFIG => has_model,
        PublicFile::Config | PublicFile::Prompt | PublicFile::Table => has_adapter || has_model,
        PublicFile::Document => has_adapter || has_model || has_gguf,
    });
    files
}

/// Returns whether a file of a result quotes rows and their completions, as lines of JSON.
#[must_use]
pub fn holds_rows(name: &str) -> bool {
    name.ends_with("answers.jsonl") || name == "completions.jsonl"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn public(names: &str) -> String {
        let names = Vec::from_iter(names.split_whitespace().map(str::to_owned));
        Vec::from_iter(public_files(&names).into_keys()).join(" ")
    }

    #[test]
    fn only_listed_files_are_public_and_only_beside_their_weights() {
        let others = "results.json metrics.jsonl cat.png images.pack optimizer.safetensors .a.gguf \
                      model-old.safetensors old/a.gguf a.unfinished.gguf LICENSE.csv .gitignore";
        let ignored = IGNORED.lines().skip(1).map(|rule| rule[1..].replace('*', "x"));
        let ignored = ignored.map(|name| name.replace('/', "/model.safetensors"));
        let others = format!("{others} {}", Vec::from_iter(ignored).join(" "));
        let known = "Modelfile README.md config.json tokenizer.json";
        let with = |weights: &str| public(&format!("{others} {known} {weights}"));
        assert_eq!(with(""), "");
        assert_eq!(with("a.gguf LICENSE.txt"), "LICENSE.txt Modelfile README.md a.gguf");
        let adapter = "adapter_config.json adapter_model.safetensors";
        assert_eq!(with(adapter), format!("README.md {adapter} tokenizer.json"));
        for stem in ["model", "model.safetensors"] {
            let shard = format!("{stem}-00001-of-00002.safetensors");
            assert_eq!(with(&shard), format!("README.md config.json {shard} tokenizer.json"));
        }
        assert!(companions().all(|name| PublicFile::of(name).is_some()));
    }
}
