//! vLLM's rules for LoRA and for the formats of bases.
//!
//! They follow the source of vLLM 0.36: `lora/model_manager.py`, `lora/peft_helper.py`,
//! `quantization/auto_gptq.py`, and the class of each family in `models/registry.py`.

use std::collections::BTreeSet;

use super::copies::is_classifier;
use super::{AdapterConfig, LintBase};
use crate::ModelSpec;
use crate::model_spec::packed::PackedLayout;

/// Way out for an adapter that a server does not take.
pub(super) const MERGE: &str = "merge it into its base and serve that";

/// Values allowed for `--max-lora-rank`, from the default on.
const RANKS: [usize; 7] = [16, 32, 64, 128, 256, 320, 512];

impl LintBase {
    /// Returns the format of a packed checkpoint, if vLLM refuses it.
    fn format_refused_by_vllm(&self) -> Option<&'static str> {
        let (model, packed, is_gptq) = (self.model()?, self.packed()?, self.is_gptq());
        let is_compressed = packed.layout == PackedLayout::CompressedTensors;
        let formats = [
            (is_gptq && packed.has_scheme(|it| it.bits < 4), "GPTQ with 2 or 3 bits"),
            (is_gptq && packed.has_scheme(|it| !it.symmetric), "GPTQ with `sym: false`"),
            (is_gptq && packed.has_ordered_groups, "GPTQ with `desc_act: true` and groups"),
            (packed.has_scheme(|it| it.bits == 1), "compressed-tensors with 1 bit"),
            (
                is_compressed && packed.has_scheme(|it| it.is_permuted),
                "compressed-tensors with `actorder: group`",
            ),
            (packed.scales_activations(model), "AWQ with scaled activations"),
        ];
        formats.into_iter().find_map(|(is, format)| is.then_some(format))
    }

    /// Returns a note for the time before training, if vLLM refuses the settings of this checkpoint.
    #[must_use]
    pub fn vllm_note(&self) -> Option<String> {
        self.format_refused_by_vllm().map(|format| {
            format!(
                "vLLM does not load this base, which is {format}; to serve the adapter there \
                 without a merge, train on symmetric GPTQ in 4 or 8 bits without `desc_act`"
            )
        })
    }
}

/// Returns why vLLM does not load the base itself.
pub(super) fn of_base(base: &LintBase) -> Option<String> {
    let unread = |format: &str| {
        format!("the base is in {format}, for which it has no loader of its own; {MERGE}")
    };
    match base {
        LintBase::Unknown(why) => {
            Some(format!("the family and the format of the base were not checked: {why}"))
        }
        LintBase::Gguf => Some(unread("GGUF")),
        LintBase::Folder { .. } if base.is_bitsandbytes() => Some(unread("bitsandbytes' format")),
        LintBase::Folder { model, .. } if lacks_class(model) => Some(format!(
            "it has no implementation of its own for `{}`, so it may not load the base",
            model.model_type
        )),
        LintBase::Folder { .. } => base.format_refused_by_vllm().map(|format| {
            format!("it does not load the base, which is {format}; {MERGE}, as floats")
        }),
    }
}

/// Returns vLLM's limitations with a LoRA adapter, and the options that it needs.
pub(super) fn of_lora(config: &AdapterConfig, base: &LintBase) -> Vec<String> {
    let model = base.model();
    if model.is_some_and(|it| it.model_type == "gpt2") {
        return vec![format!("it has no LoRA for GPT-2; {MERGE}")];
    }
    let classifier = is_classifier(config)
        .then(|| "start it with --convert classify, so that it takes the score head".to_owned());
    [rank(config), experts(config, model), classifier].into_iter().flatten().collect()
}

fn rank(config: &AdapterConfig) -> Option<String> {
    let rank = config.rank_pattern.values().copied().fold(config.r, usize::max);
    match RANKS.into_iter().find(|max| rank <= *max) {
        None => Some(format!(
            "rank {rank} is more than the 512 it can take; combine it by svd to a lower one"
        )),
        Some(max) if max == RANKS[0] => None,
        Some(max) => {
            Some(format!("rank {rank}: start it with --max-lora-rank {max}, the default is 16"))
        }
    }
}

/// Returns the blocks in which `target_parameters` has the experts' stack with this ending. `None`
/// stands for all blocks.
fn blocks_with_stack(config: &AdapterConfig, ending: &str) -> BTreeSet<Option<usize>> {
    let names = config.target_parameters.iter().flatten().filter(|name| name.ends_with(ending));
    names.map(|name| name.split('.').find_map(|part| part.parse::<usize>().ok())).collect()
}

/// Returns whether `target_parameters` has a stack of experts.
pub(super) fn adapts_experts(config: &AdapterConfig) -> bool {
    ["up_proj", "down_proj"].into_iter().any(|it| !blocks_with_stack(config, it).is_empty())
}

fn experts(config: &AdapterConfig, model: Option<&ModelSpec>) -> Option<String> {
    // It would split the one matrix of Nemotron's experts into a gate and an up projection.
    let is_ungated = model.is_some_and(|it| it.model_type == "nemotron_h");
    let adapts_router =
        config.target_parameters.iter().flatten().any(|name| name.ends_with("gate.weight"));
    if is_ungated && (adapts_router || adapts_experts(config)) {
        return Some(format!(
            "it does not apply PEFT's LoRA of the experts or the router of Nemotron-H; {MERGE}"
        ));
    }
    if blocks_with_stack(config, "up_proj") != blocks_with_stack(config, "down_proj") {
        return Some(format!(
            "it needs LoRA on both `gate_up_proj` and `down_proj` of a block's experts; {MERGE}"
        ));
    }
    (adapts_experts(config) && !model.is_some_and(takes_stacks)).then(|| {
        "LoRA of experts: start it with --enable-mixed-moe-lora-format, and load the adapter with \
         `is_3d_lora_weight: true`"
            .to_owned()
    })
}

/// Returns whether vLLM's class for `model` takes PEFT's stacked LoRA of experts by default.
fn takes_stacks(model: &ModelSpec) -> bool {
    match model.model_type.as_str() {
        "gpt_oss" | "gemma4_text" | "gemma4_unified_text" | "qwen3_vl_moe_text" => true,
        "qwen3_5_moe_text" => model.features.wrapper.is_some(),
        _ => false,
    }
}

fn lacks_class(model: &ModelSpec) -> bool {
    match model.model_type.as_str() {
        "qwen4_text" | "mellum" | "apertus1p5_text" => true,
        "qwen4_moe_text" | "gemma4_unified_text" => model.features.wrapper.is_none(),
        _ => false,
    }
}
