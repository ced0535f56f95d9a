//! Compatibility of adapters with other programs.

use serde::Serialize;

use super::copies::is_classifier;
use super::{AdapterConfig, AdapterTargets, ModuleKind, TargetError};
use crate::recipe::{LoraBias, PeftType};

/// Limitation of a program with an adapter, or an option that it needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Lint {
    /// Program concerned.
    pub reader: Reader,
    /// Description of the limitation and of the solution.
    pub message: String,
}

impl Lint {
    /// Returns the same problem for every program.
    #[must_use]
    pub fn for_all(message: &str) -> Vec<Self> {
        Reader::ALL.map(|reader| Self { reader, message: message.to_owned() }).into()
    }
}

/// Programs that read adapters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Reader {
    /// Hugging Face PEFT.
    #[serde(rename = "PEFT")]
    Peft,
    /// vLLM inference server.
    #[serde(rename = "vLLM")]
    Vllm,
    /// llama.cpp, after conversion to GGUF.
    #[serde(rename = "llama.cpp")]
    LlamaCpp,
}

impl Reader {
    /// All programs.
    pub const ALL: [Self; 3] = [Self::Peft, Self::Vllm, Self::LlamaCpp];

    /// Returns the name of the program.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Peft => "PEFT",
            Self::Vllm => "vLLM",
            Self::LlamaCpp => "llama.cpp",
        }
    }
}

/// Values allowed for vLLM's `--max-lora-rank`. The second one is the default.
const VLLM_RANKS: [usize; 9] = [8, 16, 32, 64, 128, 256, 320, 512, usize::MAX];

impl AdapterConfig {
    /// Returns the limitations of PEFT, vLLM and llama.cpp for an adapter with this configuration.
    #[must_use]
    pub fn lints(&self) -> Vec<Lint> {
        let mut lints = Vec::new();
        let mut warn = |reader, message: String| lints.push(Lint { reader, message });
        if self.base_model_name_or_path.is_none() {
            let why =
                "`base_model_name_or_path` is missing: load the base and attach the adapter to it";
            warn(Reader::Peft, why.into());
        }
        if self.init_lora_weights.changes_base() {
            let why = "`init_lora_weights` changed the base before training, and PEFT changes it again at every load";
            warn(Reader::Peft, why.into());
        }
        if self.spelling.is_multimodal() || self.excludes_passed_over() {
            let why = "load a multimodal base with `AutoModelForImageTextToText`; `AutoModelForCausalLM` may give \
                       its modules other names, and PEFT then applies nothing";
            if !is_classifier(self) {
                warn(Reader::Peft, why.into());
            }
        }
        let saved = self.modules_to_save.iter().flatten().cloned().collect::<Vec<_>>().join(", ");
        for reader in [Reader::Vllm, Reader::LlamaCpp] {
            let lora = self.peft_type == PeftType::Lora;
            let unserved = [
                (!lora, "IA³ is not supported".to_owned()),
                (lora && self.use_dora, "DoRA is not supported".to_owned()),
                (
                    lora && (self.lora_bias || self.bias != LoraBias::None),
                    "biases are not applied".to_owned(),
                ),
                (!saved.is_empty(), format!("modules_to_save ({saved}) are not applied")),
                (
                    self.init_lora_weights.changes_base(),
                    "it belongs to a base that was changed, not to the one on disk".to_owned(),
                ),
            ];
            for (_, why) in unserved.into_iter().filter(|(is, _)| *is) {
                warn(reader, format!("{why}; merge it into its base and serve that"));
            }
        }
        if self.peft_type == PeftType::Lora {
            self.ranks_of_vllm(&mut warn);
        }
        match self.adapts_tables() {
            Ok(false) => {}
            Ok(true) => {
                let why = "LoRA on embed_tokens or lm_head needs a base whose head is not tied to its embedding; \
                           otherwise merge it into its base and serve that";
                warn(Reader::LlamaCpp, why.into());
            }
            Err(error) => return Lint::for_all(&error.to_string()),
        }
        lints
    }

    fn adapts_tables(&self) -> Result<bool, TargetError> {
        let targets = AdapterTargets::of(self)?;
        Ok(targets.matches("model.embed_tokens", ModuleKind::Embedding)?
            || targets.matches("lm_head", ModuleKind::Head)?)
    }

    fn ranks_of_vllm(&self, warn: &mut impl FnMut(Reader, String)) {
        let rank = self.rank_pattern.values().copied().chain([self.r]).max().unwrap_or(self.r);
        let fits = VLLM_RANKS.into_iter().find(|max| rank <= *max).unwrap_or(usize::MAX);
        if fits == usize::MAX {
            let why = format!(
                "rank {rank} is more than the 512 it can take; combine it by svd to a lower one"
            );
            warn(Reader::Vllm, why);
        } else if rank > VLLM_RANKS[1] {
            warn(
                Reader::Vllm,
                format!("rank {rank}: start it with --max-lora-rank {fits}, the default is 16"),
            );
        }
        if !self.rank_pattern.is_empty() || !self.alpha_pattern.is_empty() {
            let why = "rank_pattern and alpha_pattern are ignored, so some modules get a wrong factor; merge it into \
                       its base and serve that";
            warn(Reader::Vllm, why.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recipe::TargetModules;

    fn messages(config: &AdapterConfig) -> Vec<String> {
        config.lints().into_iter().map(|l| format!("{}: {}", l.reader.name(), l.message)).collect()
    }

    #[test]
    fn a_plain_adapter_is_taken_by_all_and_a_special_one_by_few() {
        let plain = AdapterConfig {
            base_model_name_or_path: Some("base".into()),
            target_modules: TargetModules::Word("all-linear".into()),
            ..AdapterConfig::default()
        };
        assert_eq!(messages(&plain), Vec::<String>::new());
        let check = |config: AdapterConfig, parts: &[&str]| {
            let formatted = messages(&config);
            assert_eq!(formatted.len(), parts.len(), "{formatted:?}");
            for (formatted, part) in formatted.iter().zip(parts) {
                assert!(formatted.contains(part), "{formatted} has no {part}");
            }
        };
        let with = || plain.clone();
        check(
            AdapterConfig { r: 24, ..with() },
            &["vLLM: rank 24: start it with --max-lora-rank 32"],
        );
        check(AdapterConfig { r: 1024, ..with() }, &["vLLM: rank 1024 is more than the 512"]);
        check(AdapterConfig { r: 16, ..with() }, &[]);
        check(AdapterConfig { use_dora: true, ..with() }, &["vLLM: DoRA", "llama.cpp: DoRA"]);
        check(
            AdapterConfig { modules_to_save: Some(vec!["lm_head".into()]), ..with() },
            &["vLLM: modules_to_save (lm_head)", "llama.cpp: modules_to_save"],
        );
        check(
            AdapterConfig { peft_type: PeftType::Ia3, ..with() },
            &["vLLM: IA³", "llama.cpp: IA³"],
        );
        let pattern = [("q_proj".to_owned(), 64)].into();
        check(
            AdapterConfig { rank_pattern: pattern, ..with() },
            &["vLLM: rank 64: start", "vLLM: rank_pattern"],
        );
        check(
            AdapterConfig { base_model_name_or_path: None, ..with() },
            &["PEFT: `base_model_name_or_path` is missing"],
        );
        let targets = |word: &str| AdapterConfig {
            target_modules: TargetModules::Word(word.into()),
            ..with()
        };
        check(targets("lm_head"), &["llama.cpp: LoRA on embed_tokens or lm_head"]);
        check(targets(".*embed_tokens"), &["llama.cpp: LoRA on embed_tokens or lm_head"]);
        check(targets("("), &["PEFT: `target_modules`", "vLLM: `target_", "llama.cpp: `target_"]);
    }
}
