//! Configuration of an adapter: `adapter_config.json` of PEFT.

use std::collections::BTreeMap;

use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Spelling, TargetError};
use crate::hub_id::is_hub_id;
use crate::recipe::{LoraBias, LoraInit, OneOrMany, OneOrManyLayers, PeftType, TargetModules};

/// Configuration of an adapter, with the key names of PEFT. Unknown keys are ignored, as in PEFT.
/// [`AdapterConfig::read`] refuses unsupported keys that change the result of the adapter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AdapterConfig {
    /// Type of adapter, which determines the keys that apply.
    pub peft_type: PeftType,
    /// `CAUSAL_LM`.
    pub task_type: Option<String>,
    /// Name or path of the base model, as given by the user.
    pub base_model_name_or_path: Option<String>,
    /// `true` in files: PEFT then loads the adapter frozen by default.
    pub inference_mode: bool,
    /// Names, a regular expression or `all-linear`.
    pub target_modules: TargetModules,
    /// Modules that get no adapter even if `target_modules` selects them.
    pub exclude_modules: Option<TargetModules>,
    /// LoRA: full names or last parts of names of weights that belong to no linear layer, such as those of
    /// experts. `exclude_modules` and `layers_to_transform` do not apply to them.
    pub target_parameters: Option<Vec<String>>,
    /// Modules trained and stored in full.
    pub modules_to_save: Option<Vec<String>>,
    /// `true` if the base's weights are stored transposed. As in PEFT, the base decides and not this key.
    pub fan_in_fan_out: bool,
    /// LoRA: rank.
    pub r: usize,
    /// LoRA: numerator of the scaling.
    pub lora_alpha: f64,
    /// LoRA: dropout probability of the adapter's input.
    pub lora_dropout: f64,
    /// LoRA: `true` if the scaling divides by `√r` (arXiv 2312.03732).
    pub use_rslora: bool,
    /// LoRA: `true` if magnitudes are trained (DoRA, arXiv 2402.09353).
    pub use_dora: bool,
    /// LoRA: biases of the base that are trained too.
    pub bias: LoraBias,
    /// LoRA: `true` if B has a bias.
    pub lora_bias: bool,
    /// LoRA: initialisation of A and B.
    pub init_lora_weights: LoraInit,
    /// LoRA: ranks by regular expressions that match the end of module names. The first match
    /// counts.
    pub rank_pattern: IndexMap<String, usize>,
    /// LoRA: alphas, selected as in `rank_pattern`.
    pub alpha_pattern: IndexMap<String, f64>,
    /// LoRA: blocks that get an adapter; `None` for all.
    pub layers_to_transform: Option<OneOrManyLayers>,
    /// LoRA: part of a module's name that precedes the number of its block.
    pub layers_pattern: Option<OneOrMany>,
    /// LoRA: `true` if a head that is tied to the embedding shares what the adapter has for the
    /// embedding. PEFT then names only the embedding; see [`Self::name_tied_head`].
    pub ensure_weight_tying: bool,
    /// IA³: target modules whose input is scaled instead of the output.
    pub feedforward_modules: Option<TargetModules>,
    /// IA³: `true` if the scales were initialised with ones.
    pub init_ia3_weights: bool,
    /// Names that all patterns are compared with. It is no key: the names of the tensors show it.
    #[serde(skip)]
    pub spelling: Spelling,
}

impl Default for AdapterConfig {
    fn default() -> Self {
        Self {
            peft_type: PeftType::Lora,
            task_type: None,
            base_model_name_or_path: None,
            inference_mode: false,
            target_modules: TargetModules::Names(Vec::new()),
            exclude_modules: None,
            target_parameters: None,
            modules_to_save: None,
            fan_in_fan_out: false,
            r: 8,
            lora_alpha: 8.0,
            lora_dropout: 0.0,
            use_rslora: false,
            use_dora: false,
            bias: LoraBias::None,
            lora_bias: false,
            init_lora_weights: LoraInit::Default,
            rank_pattern: IndexMap::new(),
            alpha_pattern: IndexMap::new(),
            layers_to_transform: None,
            layers_pattern: None,
            ensure_weight_tying: false,
            feedforward_modules: None,
            init_ia3_weights: true,
            spelling: Spelling::Text,
        }
    }
}

impl From<LoraInit> for Value {
    fn from(init: LoraInit) -> Self {
        match init {
            LoraInit::Default => true.into(),
            LoraInit::NonZero => false.into(),
            LoraInit::Gaussian => "gaussian".into(),
            LoraInit::Orthogonal => "orthogonal".into(),
            LoraInit::Pissa { niter: None } => "pissa".into(),
            LoraInit::Pissa { niter: Some(niter) } => format!("pissa_niter_{niter}").into(),
            LoraInit::Olora => "olora".into(),
            LoraInit::Loftq => "loftq".into(),
            LoraInit::Eva => "eva".into(),
        }
    }
}

impl TryFrom<Value> for LoraInit {
    type Error = TargetError;

    fn try_from(value: Value) -> Result<Self, TargetError> {
        let word = match &value {
            Value::Null | Value::Bool(true) => return Ok(Self::Default),
            Value::Bool(false) => return Ok(Self::NonZero),
            Value::String(word) => word.to_lowercase(),
            _ => String::new(),
        };
        let niter = word.strip_prefix("pissa_niter_").and_then(|niter| niter.parse().ok());
        match (word.as_str(), niter) {
            ("gaussian", _) => Ok(Self::Gaussian),
            ("orthogonal", _) => Ok(Self::Orthogonal),
            ("pissa", _) => Ok(Self::Pissa { niter: None }),
            (_, Some(niter)) if niter <= 1024 => Ok(Self::Pissa { niter: Some(niter) }),
            ("olora", _) => Ok(Self::Olora),
            ("loftq", _) => Ok(Self::Loftq),
            ("eva", _) => Ok(Self::Eva),
            _ => Err(TargetError::new(
                "init_lora_weights",
                value.to_string(),
                "true, false, gaussian, orthogonal, pissa, pissa_niter_N, olora or loftq",
            )),
        }
    }
}

/// Keys that change the result of an adapter in ways that Fleetune does not support, with the
/// values that have no effect.
const UNSUPPORTED: [(&str, &[Value]); 9] = [
    ("alora_invocation_tokens", &[Value::Null]),
    ("arrow_config", &[Value::Null]),
    ("kasa_config", &[Value::Null]),
    ("layer_replication", &[Value::Null]),
    ("monteclora_config", &[Value::Null]),
    ("trainable_token_indices", &[Value::Null]),
    ("use_bdlora", &[Value::Null, Value::Bool(false)]),
    ("use_qalora", &[Value::Null, Value::Bool(false)]),
    ("velora_config", &[Value::Null]),
];

/// Values of `init_lora_weights` that only PEFT can start from. They set A and B and leave the base
/// alone, so the trained adapter is a plain LoRA.
const PLAIN_INITS: [&str; 2] = ["mica", "nora"];

const HEAD: &str = "lm_head";

impl AdapterConfig {
    /// Reads the text of an `adapter_config.json`.
    ///
    /// # Errors
    /// A message with the key, the value found and the values allowed, if the text is invalid or
    /// the adapter would give other results than in PEFT.
    pub fn read(text: &str) -> Result<Self, String> {
        let mut keys: serde_json::Map<String, Value> =
            serde_json::from_str(text).map_err(|e| e.to_string())?;
        let shown = |value: &Value| value.to_string().chars().take(80).collect::<String>();
        let kind = keys.get("peft_type").unwrap_or(&Value::Null);
        if !["LORA", "IA3"].iter().any(|known| kind == known) {
            return Err(format!("`peft_type` is {}, expected \"LORA\" or \"IA3\"", shown(kind)));
        }
        for (key, defaults) in UNSUPPORTED {
            let value = keys.get(key).unwrap_or(&Value::Null);
            // Axolotl writes empty lists and objects where PEFT writes null.
            let is_empty = value.as_array().is_some_and(Vec::is_empty)
                || value.as_object().is_some_and(serde_json::Map::is_empty);
            if !is_empty && !defaults.contains(value) {
                return Err(format!(
                    "`{key}` is {}, which this engine does not support",
                    shown(value)
                ));
            }
        }
        // PEFT treats an absent key and `null` alike.
        keys.retain(|_, value| !value.is_null());
        if let Some(Value::String(revision)) = keys.get("revision").cloned()
            && let Some(Value::String(name)) = keys.get_mut("base_model_name_or_path")
            && is_hub_id(name)
            && !["", "main", "unsloth"].contains(&&*revision)
        {
            // Unsloth wrote its own name there, which is no revision.
            *name = format!("{name}@{revision}");
        }
        keys.retain(|key, value| key != "target_parameters" || *value != json!([]));
        if keys.contains_key("target_parameters") {
            keys.entry("target_modules").or_insert(json!([]));
        }
        if !keys.contains_key("target_modules") {
            return Err("`target_modules` is missing, expected names of modules".into());
        }
        if let Some(init) = keys.get_mut("init_lora_weights") {
            if PLAIN_INITS
                .iter()
                .any(|plain| init.as_str().is_some_and(|word| word.eq_ignore_ascii_case(plain)))
            {
                *init = true.into();
            }
            LoraInit::try_from(init.clone()).map_err(|error| error.to_string())?;
        }
        for (key, value) in &keys {
            let one = Value::Object([(key.clone(), value.clone())].into_iter().collect());
            serde_json::from_value::<Self>(one)
                .map_err(|e| format!("`{key}` is {}: {e}", shown(value)))?;
        }
        let config: Self =
            serde_json::from_value(Value::Object(keys)).map_err(|e| e.to_string())?;
        match config.first_error() {
            None => Ok(config),
            Some(why) => Err(why),
        }
    }

    /// Returns whether `module`, a name of the model's table, is trained and stored in full. Any suffix
    /// of its spelling matches, even a part of a word.
    #[must_use]
    pub fn saves_module(&self, module: &str) -> bool {
        self.modules_to_save
            .iter()
            .flatten()
            .any(|name| self.spelling.spell(module).ends_with(name))
    }

    /// Names the head where [`Self::ensure_weight_tying`] implies it. `is_adapted` and `is_saved`
    /// tell whether the adapter's file has LoRA tensors for the head, and a whole weight.
    pub fn name_tied_head(&mut self, is_adapted: bool, is_saved: bool) {
        if !self.ensure_weight_tying {
            return;
        }
        if is_adapted {
            match &mut self.target_modules {
                TargetModules::Names(names) if names.iter().any(|name| name == HEAD) => {}
                TargetModules::Names(names) => names.push(HEAD.into()),
                TargetModules::Word(word) => *word = format!("(?:{word})|{HEAD}"),
            }
        } else if is_saved && self.saves_module("model.embed_tokens") {
            if !self.saves_module(HEAD) {
                self.modules_to_save.get_or_insert_default().push(HEAD.into());
            }
        } else {
            return;
        }
        self.ensure_weight_tying = false;
    }

    /// Returns the configuration with twice the rank, the same scaling and the default
    /// initialisation.
    #[must_use]
    pub fn with_doubled_rank(&self) -> Self {
        let alpha = |alpha: f64| alpha * if self.use_rslora { f64::sqrt(2.0) } else { 2.0 };
        let alphas = self.alpha_pattern.iter().map(|(key, value)| (key.clone(), alpha(*value)));
        Self {
            r: 2 * self.r,
            lora_alpha: alpha(self.lora_alpha),
            rank_pattern: self.rank_pattern.iter().map(|(key, r)| (key.clone(), 2 * r)).collect(),
            alpha_pattern: alphas.collect(),
            init_lora_weights: LoraInit::Default,
            ..self.clone()
        }
    }

    /// Returns the first invalid value or combination, if any.
    fn first_error(&self) -> Option<String> {
        let ranks = self.rank_pattern.values().chain([&self.r]);
        if ranks.into_iter().any(|r| *r == 0 || *r > 1 << 20) {
            return Some("`r` is 0 or too large, expected a positive rank".into());
        }
        let mut alphas = self.alpha_pattern.values().chain([&self.lora_alpha]);
        if let Some(alpha) = alphas.find(|alpha| !alpha.is_finite()) {
            return Some(format!("`lora_alpha` is {alpha}, expected a number"));
        }
        if !(0.0..1.0).contains(&self.lora_dropout) {
            return Some(format!(
                "`lora_dropout` is {}, expected 0 up to, but not including, 1",
                self.lora_dropout
            ));
        }
        if self.use_dora && self.lora_bias {
            return Some("`lora_bias` is true, expected false where `use_dora` is true".into());
        }
        None
    }

    /// Returns all keys that PEFT 0.19 writes for this type of adapter. Keys of later versions are
    /// left out, because older versions refuse them.
    #[must_use]
    pub fn to_json(&self) -> Value {
        // PEFT takes the revision of `ORG/NAME@REVISION` from a key of its own.
        let name = self.base_model_name_or_path.as_deref();
        let (id, revision) =
            name.and_then(|it| it.split_once('@')).filter(|it| is_hub_id(it.0)).unzip();
        let common = json!({
            "auto_mapping": null,
            "base_model_name_or_path": id.or(name),
            "exclude_modules": self.exclude_modules,
            "fan_in_fan_out": self.fan_in_fan_out,
            "inference_mode": self.inference_mode,
            "modules_to_save": self.modules_to_save,
            "peft_type": self.peft_type,
            "peft_version": null,
            "revision": revision,
            "target_modules": self.target_modules,
            "task_type": self.task_type,
        });
        let own = match self.peft_type {
            PeftType::Ia3 => json!({
                "feedforward_modules": self.feedforward_modules,
                "init_ia3_weights": self.init_ia3_weights,
            }),
            PeftType::Lora => json!({
                "alora_invocation_tokens": null,
                "alpha_pattern": alphas(&self.alpha_pattern),
                "arrow_config": null,
                "bias": self.bias,
                "corda_config": null,
                "ensure_weight_tying": self.ensure_weight_tying,
                "eva_config": null,
                "init_lora_weights": self.init_lora_weights,
                "layer_replication": null,
                "layers_pattern": self.layers_pattern,
                "layers_to_transform": self.layers_to_transform,
                "loftq_config": {},
                "lora_alpha": alpha_to_json(self.lora_alpha),
                "lora_bias": self.lora_bias,
                "lora_dropout": self.lora_dropout,
                "lora_ga_config": null,
                "megatron_config": null,
                "megatron_core": "megatron.core",
                "monteclora_config": null,
                "qalora_group_size": 16,
                "r": self.r,
                "rank_pattern": self.rank_pattern,
                "target_parameters": self.target_parameters,
                "trainable_token_indices": null,
                "use_bdlora": null,
                "use_dora": self.use_dora,
                "use_qalora": false,
                "use_rslora": self.use_rslora,
                "velora_config": null,
            }),
        };
        // Keys are sorted, as in PEFT's files. Nested maps keep their order.
        let keys: BTreeMap<String, Value> =
            [common, own].into_iter().filter_map(object).flatten().collect();
        Value::Object(keys.into_iter().collect())
    }
}

fn object(value: Value) -> Option<serde_json::Map<String, Value>> {
    if let Value::Object(keys) = value { Some(keys) } else { None }
}

/// Writes an integral alpha as an integer, the type that PEFT uses.
fn alpha_to_json(alpha: f64) -> Value {
    let is_whole = alpha.fract() == 0.0 && alpha.abs() < 1e15;
    if is_whole { json!(alpha as i64) } else { json!(alpha) }
}

fn alphas(pattern: &IndexMap<String, f64>) -> Value {
    pattern.iter().map(|(key, alpha)| (key.clone(), alpha_to_json(*alpha))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(key: &str, value: Value) -> Result<AdapterConfig, String> {
        let mut config = json!({"peft_type": "LORA", "target_modules": ["q_proj"]});
        config[key] = value;
        AdapterConfig::read(&config.to_string())
    }

    #[test]
    fn two_keys_are_enough_and_unknown_ones_are_ignored() {
        let config = with("from_the_future", json!({"a": [1]})).unwrap();
        assert_eq!(
            (config.r, config.lora_alpha, config.init_lora_weights),
            (8, 8.0, LoraInit::Default)
        );
        assert_eq!(with("r", Value::Null).unwrap(), config);
    }

    #[test]
    fn config_round_trips() {
        let lora = AdapterConfig {
            target_modules: TargetModules::Word(".*q_proj".into()),
            rank_pattern: [("up_proj".to_owned(), 4), ("k_proj".to_owned(), 2)].into(),
            alpha_pattern: [("up_proj".to_owned(), 2.5), ("k_proj".to_owned(), 1.0)].into(),
            layers_to_transform: Some(OneOrManyLayers::Many(vec![1, 2])),
            init_lora_weights: LoraInit::Pissa { niter: Some(16) },
            bias: LoraBias::LoraOnly,
            target_parameters: Some(vec!["experts.down_proj".into()]),
            ..AdapterConfig::default()
        };
        let ia3 = AdapterConfig {
            peft_type: PeftType::Ia3,
            target_modules: TargetModules::Names(vec!["k_proj".into(), "down_proj".into()]),
            feedforward_modules: Some(TargetModules::Names(vec!["down_proj".into()])),
            ..AdapterConfig::default()
        };
        for config in [lora, ia3] {
            let read = AdapterConfig::read(&config.to_json().to_string()).unwrap();
            assert_eq!(read, config);
            // Maps compare equal in any order, so their text is compared.
            assert_eq!(read.to_json().to_string(), config.to_json().to_string());
            assert!(read.rank_pattern.keys().eq(config.rank_pattern.keys()));
        }
    }

    #[test]
    fn inits_that_leave_the_base_alone_give_a_plain_adapter() {
        for init in ["nora", "mica", "MiCA"] {
            assert_eq!(with("init_lora_weights", json!(init)), with("r", json!(8)));
        }
    }

    #[test]
    fn a_tied_head_is_named_if_the_file_has_it() {
        let named = |keys: Value, is_adapted, is_saved| {
            let mut config: AdapterConfig = serde_json::from_value(keys).unwrap();
            config.name_tied_head(is_adapted, is_saved);
            json!([config.target_modules, config.modules_to_save])
        };
        let whole =
            |tying| json!({"ensure_weight_tying": tying, "modules_to_save": ["embed_tokens"]});
        assert_eq!(named(whole(true), false, true), json!([[], ["embed_tokens", "lm_head"]]));
        assert_eq!(named(whole(true), false, false), json!([[], ["embed_tokens"]]));
        assert_eq!(named(whole(false), false, true), json!([[], ["embed_tokens"]]));
        let lora = |targets| json!({"ensure_weight_tying": true, "target_modules": targets});
        assert_eq!(named(lora(json!(["a"])), true, false), json!([["a", "lm_head"], null]));
        assert_eq!(named(lora(json!("a|b")), true, false), json!(["(?:a|b)|lm_head", null]));
    }

    #[test]
    fn the_revision_of_the_base_is_read_as_it_is_written() {
        let mut config = with("r", json!(8)).unwrap();
        for (name, id, revision) in [
            ("lab/tiny@12fd", "lab/tiny", Some("12fd")),
            ("gpt2@12fd", "gpt2", Some("12fd")),
            ("folder@2", "folder@2", None),
        ] {
            config.base_model_name_or_path = Some(name.into());
            let keys = config.to_json();
            assert_eq!(keys["base_model_name_or_path"], id);
            assert_eq!(keys["revision"].as_str(), revision);
            let read = AdapterConfig::read(&keys.to_string()).unwrap();
            assert_eq!(read.base_model_name_or_path, config.base_model_name_or_path);
        }
    }

    #[test]
    fn unsupported_options_are_refused_by_name() {
        for (key, value, part) in [
            ("peft_type", json!("LOHA"), "`peft_type` is \"LOHA\", expected \"LORA\" or \"IA3\""),
            ("target_modules", Value::Null, "`target_modules` is missing"),
            ("trainable_token_indices", json!([1]), "`trainable_token_indices` is [1]"),
            ("layer_replication", json!([[0, 1]]), "`layer_replication`"),
            ("init_lora_weights", json!("corda"), "`init_lora_weights` is \"corda\""),
            ("init_lora_weights", json!("pissa_niter_"), "`init_lora_weights`"),
            ("r", json!(0), "`r` is 0"),
            ("r", json!("8"), "`r` is \"8\""),
            ("rank_pattern", json!({"q_proj": 0}), "`r` is 0"),
            ("lora_dropout", json!(1), "`lora_dropout` is 1"),
            ("bias", json!("some"), "`bias` is \"some\""),
        ] {
            let message = with(key, value).unwrap_err();
            assert!(message.contains(part), "{key}: {message}");
            assert!(message.matches(&format!("`{key}`")).count() <= 1, "{message}");
        }
        assert!(AdapterConfig::read("[]").is_err());
    }
}
