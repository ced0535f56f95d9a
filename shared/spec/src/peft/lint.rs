//! Compatibility of adapters with other programs.

use serde::Serialize;

use super::copies::is_classifier;
use super::vllm::{self, MERGE};
use super::{AdapterConfig, AdapterTargets, LintBase, ModuleKind, TargetError};
use crate::ModelSpec;
use crate::model_spec::families::config_type;
use crate::model_spec::packed::PackedLayout;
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

    /// Returns the name of the program, with the release whose rules the lints have.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Peft => "PEFT 0.22",
            Self::Vllm => "vLLM 0.36",
            Self::LlamaCpp => "llama.cpp",
        }
    }
}

impl AdapterConfig {
    /// Returns the limitations of PEFT, vLLM and llama.cpp for an adapter with this configuration on
    /// `base`.
    #[must_use]
    pub fn lints(&self, base: &LintBase) -> Vec<Lint> {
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
        if is_classifier(self) && base.model().is_some_and(|it| !has_classifier(it)) {
            let why =
                "transformers has no sequence classifier for this family, so only Fleetune runs it";
            warn(Reader::Peft, why.into());
        }
        if let Some(why) = self.peft_on_packed(base) {
            warn(Reader::Peft, why.into());
        }
        if let Some(why) = vllm::of_base(base) {
            warn(Reader::Vllm, why);
        }
        for reader in [Reader::Vllm, Reader::LlamaCpp] {
            let takes_head = reader == Reader::Vllm && is_classifier(self);
            let saved = self.modules_to_save.iter().flatten().map(String::as_str);
            let saved =
                saved.filter(|name| !(takes_head && ["classifier", "score"].contains(name)));
            let saved = Vec::from_iter(saved).join(", ");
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
                warn(reader, format!("{why}; {MERGE}"));
            }
        }
        if self.peft_type == PeftType::Lora {
            for why in vllm::of_lora(self, base) {
                warn(Reader::Vllm, why);
            }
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

    /// Returns PEFT's limitation on a base of integers, as of transformers 5.27.
    fn peft_on_packed(&self, base: &LintBase) -> Option<&'static str> {
        let (model, packed) = (base.model()?, base.packed()?);
        let has_experts = model.features.experts.is_some();
        if packed.layout == PackedLayout::CompressedTensors {
            if packed.has_scheme(|it| it.is_permuted) {
                return Some(
                    "compressed-tensors does not load `actorder: group`; merge it into its base",
                );
            }
            return (has_experts && packed.has_scheme(|it| !it.symmetric)).then_some(
                "transformers does not load the base, whose experts have zero points; merge it into \
                 its base",
            );
        }
        if vllm::adapts_experts(self) {
            return Some(
                "LoRA is not applied to the experts of AWQ or GPTQ; merge it into its base, or train \
                 only attention",
            );
        }
        (has_experts || (base.is_gptq() && model.model_type == "qwen3_5_text")).then_some(
            "`from_pretrained` does not load all weights of the base; give PEFT the `model` of \
             `GPTQModel.load`",
        )
    }
}

/// Returns whether `AutoModelForSequenceClassification` of transformers 5.27 takes `model`.
#[must_use]
pub fn has_classifier(model: &ModelSpec) -> bool {
    const TYPES: &str = "gemma gemma2 gemma3 gemma3_text gpt2 gpt_neox gpt_oss llama ministral3 mistral olmo2 \
        olmo3 phi phi3 qwen2 qwen3 qwen3_5 qwen3_5_text qwen3_moe qwen4 qwen4_text smollm3";
    let own = model.features.wrapper.as_deref().unwrap_or_else(|| config_type(model));
    TYPES.split(' ').any(|it| it == own)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::recipe::TargetModules;

    const BOTH_STACKS: [&str; 2] = ["mlp.experts.gate_up_proj", "down_proj"];

    fn base(model_type: &str, quantization: Value) -> LintBase {
        let mut config = json!({
            "model_type": "llama", "hidden_size": 128, "intermediate_size": 128,
            "num_hidden_layers": 1, "num_attention_heads": 4, "vocab_size": 512,
            "max_position_embeddings": 64, "rms_norm_eps": 1e-5,
        });
        config["quantization_config"] = quantization;
        let mut base = LintBase::from_hf_config(&config.to_string()).unwrap();
        if let LintBase::Folder { model, .. } = &mut base {
            model_type.clone_into(&mut model.model_type);
        }
        base
    }

    fn messages_on(config: &AdapterConfig, base: &LintBase) -> Vec<String> {
        let line = |it: Lint| format!("{}: {}", json!(it.reader).as_str().unwrap(), it.message);
        config.lints(base).into_iter().map(line).collect()
    }

    fn messages(config: &AdapterConfig) -> Vec<String> {
        messages_on(config, &base("llama", Value::Null))
    }

    /// Asserts that an adapter with these `target_parameters` has one message for each of `parts`.
    fn assert_lints(parameters: &[&str], base: &LintBase, parts: &[&str]) {
        let config = AdapterConfig {
            base_model_name_or_path: Some("base".into()),
            target_modules: TargetModules::Names(vec!["q_proj".into()]),
            target_parameters: Some(parameters.iter().map(|it| (*it).to_owned()).collect()),
            ..AdapterConfig::default()
        };
        let found = messages_on(&config, base);
        assert_eq!(found.len(), parts.len(), "{found:?}");
        assert!(found.iter().zip(parts).all(|(it, part)| it.contains(part)), "{found:?}");
    }

    #[test]
    fn vllm_has_rules_for_each_family() {
        let family = |model_type: &str| base(model_type, Value::Null);
        assert_lints(&[], &family("gpt2"), &["vLLM: it has no LoRA for GPT-2"]);
        assert_lints(&[], &family("qwen4_text"), &["vLLM: it has no implementation"]);
        assert_lints(&[], &family("qwen3_moe"), &[]);
        assert_lints(&BOTH_STACKS, &family("gpt_oss"), &[]);
        for needs_options in ["qwen3_moe", "lfm2_moe", "granitemoehybrid", "qwen3_5_moe_text"] {
            let options = ["--enable-mixed-moe-lora-format"];
            assert_lints(&BOTH_STACKS, &family(needs_options), &options);
        }
        let in_two_blocks = ["layers.0.mlp.experts.gate_up_proj", "layers.1.mlp.experts.down_proj"];
        for stacks in [&BOTH_STACKS[..1], &BOTH_STACKS[1..], &in_two_blocks[..]] {
            assert_lints(stacks, &family("gpt_oss"), &["vLLM: it needs LoRA on both"]);
        }
        assert_lints(&["mixer.gate.weight"], &family("nemotron_h"), &["of Nemotron-H"]);
    }

    #[test]
    fn peft_opens_a_reward_model_only_if_transformers_has_a_classifier() {
        let config = AdapterConfig {
            task_type: Some("SEQ_CLS".into()),
            target_modules: TargetModules::Names(vec!["q_proj".into()]),
            ..AdapterConfig::default()
        };
        for (family, is_refused) in [("qwen3", false), ("apertus", true)] {
            let messages = messages_on(&config, &base(family, Value::Null));
            assert_eq!(messages.iter().any(|it| it.contains("no sequence classifier")), is_refused);
        }
    }

    #[test]
    fn the_format_of_the_base_decides_too() {
        let gptq = |mut keys: Value| {
            keys["quant_method"] = json!("gptq");
            base("llama", keys)
        };
        for (keys, setting) in [
            (json!({"sym": false}), "`sym: false`"),
            (json!({"dynamic": {".*q_proj": {"sym": false}}}), "`sym: false`"),
            (json!({"bits": 3}), "2 or 3 bits"),
            (json!({"desc_act": true}), "`desc_act: true`"),
            (json!({"desc_act": true, "static_groups": true}), "`desc_act: true`"),
        ] {
            let refused = gptq(keys);
            assert_lints(&[], &refused, &[setting]);
            assert!(refused.vllm_note().unwrap().contains(setting));
        }
        let awq = base("gpt_oss", json!({"quant_method": "awq"}));
        let scaled = base("gpt_neox", json!({"quant_method": "awq"}));
        assert_lints(&[], &scaled, &["scaled activations"]);
        for taken in
            [&gptq(json!({"bits": 8})), &gptq(json!({"desc_act": true, "group_size": -1})), &awq]
        {
            assert_lints(&[], taken, &[]);
            assert_eq!(taken.vllm_note(), None);
        }
        assert_lints(&BOTH_STACKS, &awq, &["PEFT: LoRA is not applied to the experts"]);
        assert_lints(&[], &base("llama", json!({"load_in_4bit": true})), &["bitsandbytes"]);
        assert_lints(&[], &LintBase::Gguf, &["vLLM: the base is in GGUF"]);
        assert_lints(&[], &LintBase::Unknown("gone".into()), &["were not checked: gone"]);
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
        check(AdapterConfig { rank_pattern: pattern, ..with() }, &["vLLM: rank 64: start"]);
        let (task_type, head) = (Some("SEQ_CLS".into()), Some(vec!["score".into()]));
        check(
            AdapterConfig { task_type, modules_to_save: head, ..with() },
            &["llama.cpp: modules_to_save (score)", "vLLM: start it with --convert classify"],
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
