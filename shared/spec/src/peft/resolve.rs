//! A configuration as PEFT 0.22 understands it on one model.

use super::kinds::{is_savable, kind_of};
use super::targets::ends_with;
use super::{AdapterConfig, AdapterTargets, ModuleKind, Spelling, TargetError};
use crate::ModelSpec;
use crate::model_spec::{Features, ModuleRole, ModuleSpec};
use crate::recipe::{PeftType, TargetModules};

/// Linear layers that transformers 4 had in a Qwen3 MoE, with the parameters that took their place.
const FORMER_MODULES: [(&str, &str); 4] = [
    ("gate", "gate.weight"),
    ("gate_proj", "gate_up_proj"),
    ("up_proj", "gate_up_proj"),
    ("down_proj", "down_proj"),
];

/// Key of `rank_pattern` and `alpha_pattern` for gate and up in one matrix.
const FUSED_PATTERN: &str = r".*\.gate_up_proj";

/// Returns whether PEFT takes the names of [`FORMER_MODULES`] for parameters of `model`.
fn has_former_modules(model: &ModelSpec, kind: PeftType) -> bool {
    kind == PeftType::Lora && matches!(model.model_type.as_str(), "qwen3_moe" | "mellum")
}

/// Returns whether PEFT refuses LoRA on `module`, because Mamba's fused kernel would bypass it.
pub(super) fn is_bypassed(model: &ModelSpec, module: &str) -> bool {
    model.model_type == "nemotron_h" && ends_with(module, "out_proj")
}

/// Returns the names that `all-linear` stands for.
pub(super) fn all_linear(model: &ModelSpec, kind: PeftType) -> Vec<String> {
    let modules = model.modules().into_iter().filter(|it| kind_of(it) == Some(ModuleKind::Linear));
    let leaves = modules.map(|it| it.leaf).filter(|leaf| !is_bypassed(model, leaf));
    let former = FORMER_MODULES.into_iter().filter(|_| has_former_modules(model, kind));
    let mut names = Vec::new();
    leaves.chain(former.map(|(name, _)| name)).for_each(|name| push_new(&mut names, name.into()));
    names
}

impl ModelSpec {
    /// Divides the names that `all-linear` stands for in LoRA into those of feed-forward layers, and
    /// those of attention and all other layers.
    #[must_use]
    pub fn feed_forward_and_mixer_targets(&self) -> (Vec<String>, Vec<String>) {
        let modules = self.modules();
        // Only GGUF names the layers of all families alike.
        let is_feed_forward = |name: &String| {
            FORMER_MODULES.iter().any(|(former, _)| former == name)
                || modules.iter().any(|it| it.leaf == name && it.gguf.starts_with("ffn_"))
        };
        let (mut feed_forward, mut mixer): (Vec<_>, Vec<_>) =
            all_linear(self, PeftType::Lora).into_iter().partition(is_feed_forward);
        // GPT-2 and Muse Glimmer have such a name in both.
        for (attention, leaf) in [("attn", "c_proj"), ("self_attn", "gate_proj")] {
            let in_attention = format!("{attention}.{leaf}");
            if let Some(name) = feed_forward.iter_mut().find(|name| *name == leaf)
                && modules.iter().any(|it| ends_with(&it.name, &in_attention))
            {
                *name = format!("mlp.{leaf}");
                mixer.push(in_attention);
            }
        }
        (feed_forward, mixer)
    }
}

fn push_new(names: &mut Vec<String>, name: String) {
    if !names.contains(&name) {
        names.push(name);
    }
}

impl AdapterConfig {
    /// Returns the configuration with what PEFT derives from `model` written out. Resolving it again
    /// changes nothing.
    ///
    /// On a Qwen3 MoE or a Mellum, names of the experts' layers and of the router in `target_modules` move to
    /// `target_parameters`, and the matrix of gate and up gets twice the rank.
    ///
    /// # Errors
    /// [`TargetError`] for an invalid pattern, or if only one of the experts' gate and up is selected.
    pub fn resolved(&self, model: &ModelSpec) -> Result<Self, TargetError> {
        let mut config = self.clone();
        if model.features == Features::default() {
            return Ok(config);
        }
        // Only the embedding's tensors tell these two apart.
        if (self.spelling, Spelling::of(model)) == (Spelling::Text, Spelling::Nemotron) {
            config.spelling = Spelling::Nemotron;
        }
        if matches!(&self.target_modules, TargetModules::Word(it) if it.eq_ignore_ascii_case("all-linear"))
        {
            config.target_modules = TargetModules::Names(all_linear(model, self.peft_type));
        }
        let modules = model.modules();
        config.name_saved_modules(&modules);
        if has_former_modules(model, self.peft_type) {
            config.move_former_modules(&modules)?;
        }
        Ok(config)
    }

    /// Replaces entries of `modules_to_save` by full names where PEFT would find other modules: it also
    /// searches towers, and matches only whole parts of names.
    fn name_saved_modules(&mut self, modules: &[ModuleSpec]) {
        let Some(entries) = &mut self.modules_to_save else { return };
        let savable = modules.iter().filter(|it| is_savable(it));
        let names: Vec<_> = savable.map(|it| self.spelling.spell(&it.name)).collect();
        let mut exact = Vec::new();
        for entry in entries.drain(..) {
            let loose: Vec<_> = names.iter().filter(|name| name.ends_with(&entry)).collect();
            let whole: Vec<_> = names.iter().filter(|name| ends_with(name, &entry)).collect();
            let in_towers =
                self.spelling.is_multimodal() && !["embed_tokens", "lm_head"].contains(&&*entry);
            if loose.is_empty() || (loose == whole && !in_towers) {
                push_new(&mut exact, entry);
            } else {
                let found = if whole.is_empty() { loose } else { whole };
                found.into_iter().for_each(|name| push_new(&mut exact, name.clone()));
            }
        }
        *entries = exact;
    }

    /// Moves the names of [`FORMER_MODULES`] to `target_parameters`. Those of dense blocks also stay.
    fn move_former_modules(&mut self, modules: &[ModuleSpec]) -> Result<(), TargetError> {
        let names = match &self.target_modules {
            TargetModules::Names(names) => names.clone(),
            TargetModules::Word(_) => self.matched_names(modules)?,
        };
        let (mut kept, mut halves) = (Vec::new(), [false; 2]);
        for name in names {
            let former = FORMER_MODULES.into_iter().find(|(former, _)| ends_with(&name, former));
            let Some((former, stacked)) = former else {
                kept.push(name);
                continue;
            };
            let parameter = format!("{}{stacked}", &name[..name.len() - former.len()]);
            let (linears, others): (Vec<_>, Vec<_>) =
                modules.iter().partition(|it| it.role == ModuleRole::Linear);
            let is_stacked = others.iter().any(|it| ends_with(&it.weight_name(), &parameter));
            if is_stacked {
                halves[0] |= former == "gate_proj";
                halves[1] |= former == "up_proj";
                push_new(self.target_parameters.get_or_insert_default(), parameter);
            }
            if !is_stacked || linears.iter().any(|it| ends_with(&it.name, &name)) {
                kept.push(name);
            }
        }
        if halves[0] != halves[1] {
            let found = format!("only {}", if halves[0] { "gate_proj" } else { "up_proj" });
            let expected = "both gate_proj and up_proj or neither, because the experts have them in one matrix";
            return Err(TargetError::new("target_modules", found, expected));
        }
        if halves[0] {
            self.rank_pattern.insert(FUSED_PATTERN.into(), 2 * self.r);
            self.alpha_pattern.insert(FUSED_PATTERN.into(), 2.0 * self.lora_alpha);
        }
        // An expression that matches nothing stays, for the error that names it.
        if !kept.is_empty() || self.target_parameters.is_some() {
            self.target_modules = TargetModules::Names(kept);
        }
        Ok(())
    }

    /// Returns the full names of the present and former modules that an expression selects. PEFT would keep
    /// only their last parts, and thereby select them in all blocks.
    fn matched_names(&self, modules: &[ModuleSpec]) -> Result<Vec<String>, TargetError> {
        let (targets, mut names) = (AdapterTargets::of(self)?, Vec::new());
        for module in modules {
            let own = match module.role {
                ModuleRole::Experts(_) => {
                    let (parent, leaf) = module.name.rsplit_once('.').unwrap_or_default();
                    let former = FORMER_MODULES.into_iter().filter(|(_, stacked)| *stacked == leaf);
                    former.map(|(former, _)| format!("{parent}.{former}")).collect()
                }
                ModuleRole::Router => vec![module.name.clone()],
                _ => Vec::from_iter(kind_of(module).map(|_| module.name.clone())),
            };
            for name in own {
                if targets.matches(&name, ModuleKind::Linear)? {
                    names.push(name);
                }
            }
        }
        Ok(names)
    }
}
