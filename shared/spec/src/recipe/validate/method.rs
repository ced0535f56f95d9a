//! Validation of keys about the training method and the storage of the base.

use super::super::enums::{Dtype, OneOrManyLayers, PeftType, SwitchOrWord, TargetModules};
use super::super::{
    FourBit, Freeze, Ia3, Lora, LoraInit, Method, Quantization, RecipeError, RecipeKeys, Targets,
};
use super::range::{Rules, SMALLEST, refuse};
use crate::expression::Expression;
use crate::recipe::FinetuningTask;

pub(super) fn method(rules: Rules, file: &RecipeKeys) -> Result<Method, RecipeError> {
    let ia3 = file.peft_type == Some(PeftType::Ia3);
    let full = !file.use_peft.unwrap_or(true);
    let only_lora = [
        ("r", file.r.is_some()),
        ("lora_alpha", file.lora_alpha.is_some()),
        ("lora_dropout", file.lora_dropout.is_some()),
        ("use_rslora", file.use_rslora.is_some()),
        ("use_dora", file.use_dora.is_some()),
        ("init_lora_weights", file.init_lora_weights.is_some()),
        ("exclude_modules", file.exclude_modules.is_some()),
        ("target_parameters", file.target_parameters.is_some()),
        ("layers_to_transform", file.layers_to_transform.is_some()),
        ("rank_pattern", file.rank_pattern.is_some()),
        ("alpha_pattern", file.alpha_pattern.is_some()),
        ("bias", file.bias.is_some()),
        ("lora_bias", file.lora_bias.is_some()),
        ("loraplus_lr_ratio", file.loraplus_lr_ratio.is_some()),
    ];
    let any_adapter = [
        ("peft_type", file.peft_type.is_some()),
        ("target_modules", file.target_modules.is_some()),
        ("modules_to_save", file.modules_to_save.is_some()),
        ("init_adapter", file.init_adapter.is_some()),
        (
            "use_idle_gpus",
            file.use_idle_gpus == Some(true) && file.task != Some(FinetuningTask::Generate),
        ),
    ];
    let only_full = [
        ("freeze_trainable_layers", file.freeze_trainable_layers.is_some()),
        ("unfrozen_parameters", file.unfrozen_parameters.is_some()),
        ("optimizer_in_backward", file.optimizer_in_backward == Some(true)),
    ];
    let only_ia3 = [("feedforward_modules", file.feedforward_modules.is_some())];
    if full {
        rules.absent(&any_adapter, "where `use_peft` is false")?;
        rules.absent(&only_lora, "where `use_peft` is false")?;
        rules.absent(&only_ia3, "where `use_peft` is false")?;
        return freeze(rules, file);
    }
    rules.absent(&only_full, "unless `use_peft` is false")?;
    if ia3 {
        rules.absent(&only_lora, "where `peft_type` is IA3")?;
        return Ok(Method::Ia3(Ia3 {
            target_modules: targets(rules, "target_modules", file.target_modules.as_ref())?,
            feedforward_modules: targets(
                rules,
                "feedforward_modules",
                file.feedforward_modules.as_ref(),
            )?,
            modules_to_save: modules_to_save(rules, file)?,
        }));
    }
    rules.absent(&only_ia3, "unless `peft_type` is IA3")?;
    lora(rules, file).map(Method::Lora)
}

/// Returns the modules that are trained in full: those of the recipe, and embedding and head if
/// tokens are added.
fn modules_to_save(rules: Rules, file: &RecipeKeys) -> Result<Vec<String>, RecipeError> {
    let mut modules = names(rules, "modules_to_save", file.modules_to_save.as_ref())?;
    if file.adds_tokens() {
        for table in ["embed_tokens", "lm_head"] {
            if !modules.iter().any(|module| module == table) {
                modules.push(table.into());
            }
        }
    }
    Ok(modules)
}

fn freeze(rules: Rules, file: &RecipeKeys) -> Result<Method, RecipeError> {
    let patterns = names(rules, "unfrozen_parameters", file.unfrozen_parameters.as_ref())?;
    for pattern in &patterns {
        regex(rules, "unfrozen_parameters", pattern)?;
    }
    if let Some(layers) = file.freeze_trainable_layers
        && (layers == 0 || layers.unsigned_abs() > 4096)
    {
        let expected = "a number of blocks, negative for the first ones";
        rules.refuse("freeze_trainable_layers", layers, expected)?;
    }
    match file.freeze_trainable_layers {
        None if file.unfrozen_parameters.is_none() => Ok(Method::Full),
        layers => Ok(Method::Freeze(Freeze { layers: layers.unwrap_or(0), patterns })),
    }
}

fn lora(rules: Rules, file: &RecipeKeys) -> Result<Lora, RecipeError> {
    let rank_pattern = file.rank_pattern.clone().unwrap_or_default();
    for (module, r) in &rank_pattern {
        rules.count(&format!("rank_pattern.{module}"), Some(*r), 1, 1, 65_536)?;
        regex(rules, "rank_pattern", module)?;
    }
    let alpha_pattern = file.alpha_pattern.clone().unwrap_or_default();
    for (module, alpha) in &alpha_pattern {
        rules.number(&format!("alpha_pattern.{module}"), Some(*alpha), 1.0, SMALLEST, 1e6)?;
        regex(rules, "alpha_pattern", module)?;
    }
    let target_parameters = names(rules, "target_parameters", file.target_parameters.as_ref())?;
    let target_modules = match &file.target_modules {
        Some(TargetModules::Names(list)) if list.is_empty() && !target_parameters.is_empty() => {
            Targets::Names(Vec::new())
        }
        modules => targets(rules, "target_modules", modules.as_ref())?.unwrap_or_default(),
    };
    Ok(Lora {
        r: rules.count("r", file.r, 8, 1, 65_536)?,
        lora_alpha: rules.number("lora_alpha", file.lora_alpha, 8.0, SMALLEST, 1e6)?,
        dropout: rules.number("lora_dropout", file.lora_dropout, 0.0, 0.0, 0.999)?,
        use_rslora: file.use_rslora.unwrap_or(false),
        use_dora: file.use_dora.unwrap_or(false),
        init: init(file.init_lora_weights.as_ref())?,
        target_modules,
        target_parameters,
        exclude_modules: targets(rules, "exclude_modules", file.exclude_modules.as_ref())?,
        layers_to_transform: file.layers_to_transform.as_ref().map(OneOrManyLayers::to_vec),
        rank_pattern,
        alpha_pattern,
        modules_to_save: modules_to_save(rules, file)?,
        bias: file.bias.unwrap_or_default(),
        lora_bias: file.lora_bias.unwrap_or(false),
    })
}

fn init(value: Option<&SwitchOrWord>) -> Result<LoraInit, RecipeError> {
    let word = match value {
        None | Some(SwitchOrWord::Switch(true)) => return Ok(LoraInit::Default),
        Some(SwitchOrWord::Switch(false)) => return Ok(LoraInit::NonZero),
        Some(SwitchOrWord::Word(word)) => word.as_str(),
    };
    let niter = word.strip_prefix("pissa_niter_").and_then(|n| n.parse::<usize>().ok());
    match (word, niter) {
        ("gaussian", _) => Ok(LoraInit::Gaussian),
        ("orthogonal", _) => Ok(LoraInit::Orthogonal),
        ("pissa", _) => Ok(LoraInit::Pissa { niter: None }),
        (_, Some(niter)) if niter <= 1024 => Ok(LoraInit::Pissa { niter: Some(niter) }),
        ("olora", _) => Ok(LoraInit::Olora),
        ("loftq", _) => Ok(LoraInit::Loftq),
        _ => refuse(
            "init_lora_weights",
            word,
            "true, false, gaussian, orthogonal, pissa, pissa_niter_N, olora or loftq",
        ),
    }
}

fn targets(
    rules: Rules,
    key: &'static str,
    value: Option<&TargetModules>,
) -> Result<Option<Targets>, RecipeError> {
    Ok(match value {
        None => None,
        Some(TargetModules::Word(word)) if word == "all-linear" => Some(Targets::AllLinear),
        Some(TargetModules::Word(pattern)) => {
            regex(rules, key, pattern)?;
            Some(Targets::Regex(pattern.clone()))
        }
        Some(TargetModules::Names(names)) if names.is_empty() => {
            rules.refuse(key, "an empty list", "`all-linear`, names or a regular expression")?;
            Some(Targets::Names(Vec::new()))
        }
        Some(TargetModules::Names(list)) => Some(Targets::Names(names(rules, key, Some(list))?)),
    })
}

fn names(rules: Rules, key: &str, value: Option<&Vec<String>>) -> Result<Vec<String>, RecipeError> {
    let names = value.cloned().unwrap_or_default();
    match names.iter().find(|name| name.trim().is_empty() || name.contains('\0')) {
        Some(name) => rules.refuse(key, format!("{name:?}"), "names").map(|()| names),
        None => Ok(names),
    }
}

fn regex(rules: Rules, key: &'static str, pattern: &str) -> Result<(), RecipeError> {
    match Expression::new(key, pattern) {
        Ok(_) => Ok(()),
        Err(error) => rules.refuse(key, pattern, error.expected),
    }
}

pub(super) fn quantization(
    rules: Rules,
    file: &RecipeKeys,
    method: &Method,
) -> Result<Quantization, RecipeError> {
    let (four, eight) = (file.load_in_4bit == Some(true), file.load_in_8bit == Some(true));
    if !method.makes_adapter() {
        let keys = [("load_in_4bit", four), ("load_in_8bit", eight)];
        rules.absent(&keys, "where `use_peft` is false: quantised weights cannot be trained")?;
    }
    if four || eight || file.dtype.is_some() || !method.makes_adapter() {
        let why =
            "beside `dtype`, `load_in_4bit`, `load_in_8bit` or `use_peft: false`; set `dtype`";
        rules.absent(&[("compute_dtype", file.compute_dtype.is_some())], why)?;
    }
    let bfloat16 = file.dtype.or(file.compute_dtype) == Some(Dtype::Bfloat16);
    if four {
        rules.absent(&[("load_in_8bit", eight)], "where `load_in_4bit` is true")?;
        return Ok(Quantization::FourBit(FourBit {
            kind: file.bnb_4bit_quant_type.unwrap_or_default(),
            double: file.bnb_4bit_use_double_quant.unwrap_or(false),
            bfloat16,
        }));
    }
    let keys = [
        ("bnb_4bit_quant_type", file.bnb_4bit_quant_type.is_some()),
        ("bnb_4bit_use_double_quant", file.bnb_4bit_use_double_quant.is_some()),
    ];
    rules.absent(&keys, "unless `load_in_4bit` is true")?;
    Ok(match file.dtype {
        _ if eight => Quantization::EightBit { bfloat16 },
        Some(Dtype::Bfloat16) => Quantization::Bfloat16,
        None if method.makes_adapter() => Quantization::AsStored { bfloat16 },
        Some(Dtype::Float32) | None => Quantization::Float32,
    })
}
