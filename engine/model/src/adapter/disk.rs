//! Adapters in PEFT's format: `adapter_config.json` and `adapter_model.safetensors`.

use std::collections::BTreeMap;
use std::path::Path;

use fleetune_compute::tensor::Tensor;
use fleetune_spec::AdapterConfig;
use fleetune_spec::peft::text_name::TextName;
use fleetune_spec::peft::{AdapterTargets, ModuleKind, Spelling};
use serde_json::{Map, Value, json};

use super::file_layout::{self, Tensors, is_experts, weight_of};
use super::keys::{CONFIG, PREFIX, ParsedKey, TensorKind, key, parse_key, saved_module_key};
use super::parts::{Parts, check};
use super::placeholder::placeholder;
use super::token_rows::{self, TokenIds, TokenRows};
use super::{Adapter, InputDivisors, Layer, Towers};
use crate::weights::files::invalid_file;
use crate::weights::save::write_tensors;
use crate::weights::shards::{Shards, metadata};
use crate::{EngineError, Result};
use crate::{HEAD, ModelFingerprint, read_all};

pub(super) const TENSORS: &str = "adapter_model.safetensors";
/// Metadata key of the base's identity, stored as JSON.
const BASE: &str = "fleetune.base";
/// Maximum size of `adapter_config.json`.
pub const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// Writes an adapter that is not attached to a model to the existing folder `dir`.
pub fn write(dir: &Path, adapter: &Adapter) -> Result<()> {
    if adapter.has_token_rows() {
        return Err(EngineError::internal("the adapter's rows of tokens are not expanded"));
    }
    let mut tensors = Vec::new();
    for (module, layer) in adapter.layers() {
        let mut add = |half, tensor: &Tensor| tensors.push((key(module, half), tensor.clone()));
        match layer {
            Layer::Scale(layer) => add(TensorKind::Scale, &layer.scale),
            Layer::Lora(layer) => {
                let embedding = layer.embedding;
                add(if embedding { TensorKind::EmbeddingA } else { TensorKind::A }, &layer.a);
                add(if embedding { TensorKind::EmbeddingB } else { TensorKind::B }, &layer.b);
                if let Some(bias) = &layer.bias {
                    add(TensorKind::BBias, bias);
                }
                if let Some(magnitude) = &layer.magnitude {
                    add(TensorKind::Magnitude, magnitude);
                }
            }
        }
    }
    let tables = adapter.tables().iter().map(|(name, table)| (name.as_str(), table));
    for (name, tensor) in adapter.saved_modules().chain(tables) {
        let module = name.rsplit_once('.').map_or(name, |(module, _)| module);
        tensors.push((saved_module_key(name, adapter.layer(module).is_some()), tensor.clone()));
    }
    let mut config = adapter.config().clone();
    if config.spelling.is_multimodal() {
        config.exclude_passed_over();
    }
    let base = (adapter.base(), adapter.base_class.as_deref(), adapter.text_name);
    let tensors = (tensors.into_iter().collect(), adapter.towers(), &adapter.input_divisors);
    write_files(dir, tensors, config, base)
}

/// Writes `config` and the tensors, with the identity of their base in the file's metadata. `class` is
/// that of [`AdapterConfig::base_class`].
pub(crate) fn write_files(
    dir: &Path,
    (mut tensors, towers, input_divisors): (Tensors, &Towers, &InputDivisors),
    mut config: AdapterConfig,
    (base, class, text_name): (Option<&ModelFingerprint>, Option<&str>, TextName),
) -> Result<()> {
    let path = dir.join(TENSORS);
    let text = base.map(serde_json::to_string).transpose().map_err(std::io::Error::other);
    let text = text.map_err(|e| EngineError::io(&path, e))?;
    towers.include(&mut config, &tensors)?;
    input_divisors.write_into(&mut tensors)?;
    let tensors = file_layout::to_file(tensors, config.spelling, text_name)?;
    let named = tensors.iter().chain(&towers.0).map(|(key, tensor)| (key.as_str(), tensor));
    write_tensors(&path, named, text.map(|text| (BASE, text)))?;

    let path = dir.join(CONFIG);
    text_name.write_config(&mut config);
    // The key describes the base's weights. The adapter's tensors are the same with either value.
    config.fan_in_fan_out = text_name == TextName::Gpt2;
    let mut keys = config.to_json();
    if let Some(class) = class {
        // PEFT's auto classes read the mapping only if there is no task.
        keys["task_type"] = Value::Null;
        keys["auto_mapping"] = json!({"base_model_class": class, "parent_library": "transformers"});
    }
    let text = format!("{keys:#}\n");
    std::fs::write(&path, text).map_err(|e| EngineError::io(&path, e))
}

/// Reads the adapter in `dir`, written by PEFT or by Fleetune.
///
/// # Errors
/// [`EngineError::input`] naming the file, key or tensor if the folder is incomplete, damaged, of
/// an unsupported kind, or if tensors and configuration do not match.
pub fn load(dir: &Path) -> Result<Adapter> {
    load_with(dir, read_all)
}

/// Reads the adapter in `dir` like [`load`], but of its tensors only the shapes. It serves checks,
/// and cannot compute.
///
/// # Errors
/// As [`load`], except for values that are not finite.
pub fn load_shapes(dir: &Path) -> Result<Adapter> {
    load_with(dir, |path| {
        let file = Shards::open_file(path)?;
        let each = file.shapes().map(|(name, shape, _)| {
            file.unread(name)?;
            Ok((name.to_owned(), placeholder(shape)?))
        });
        each.collect()
    })
}

/// Reader of all tensors of a file.
type Reader = fn(&Path) -> Result<Tensors>;

fn load_with(dir: &Path, read: Reader) -> Result<Adapter> {
    let Settings { mut config, tokens, base_class, text_name } = settings_of(dir)?;
    let path = dir.join(TENSORS);
    if !path.is_file() {
        let why = if dir.join("adapter_model.bin").exists() {
            "has only adapter_model.bin, a pickle, which runs code when read; save it as safetensors"
        } else {
            "has no adapter_model.safetensors"
        };
        return Err(invalid_file(dir, why));
    }
    let (mut tensors, towers, input_divisors) = read_tensors(&path, &config, text_name, read)?;
    let rows = TokenRows::take(&mut tensors, &tokens).map_err(|why| invalid_file(&path, &why))?;
    let [adapted, saved] = [key("lm_head", TensorKind::A), saved_module_key(HEAD, false)];
    config.name_tied_head(tensors.contains_key(&adapted), tensors.contains_key(&saved));
    let targets =
        AdapterTargets::of(&config).map_err(|e| invalid_file(&dir.join(CONFIG), &e.to_string()))?;
    let mut parts: BTreeMap<String, Parts> = BTreeMap::new();
    let (mut whole, mut tables) = (BTreeMap::new(), BTreeMap::new());
    for (key, tensor) in tensors {
        let fail =
            |why: &str| Err(invalid_file(&path, &format!("tensor `{}` {why}", key.escape_debug())));
        match parse_key(&key, &config) {
            ParsedKey::Adapter(module, half) => {
                let kind = match half {
                    TensorKind::EmbeddingA | TensorKind::EmbeddingB => ModuleKind::Embedding,
                    _ if module.ends_with("lm_head") => ModuleKind::Head,
                    _ => ModuleKind::Linear,
                };
                let shape = match targets.parameter_shape(&weight_of(module)) {
                    Ok(None) => targets.shape(module, kind),
                    shape => shape,
                };
                let shape = shape.map_err(|e| invalid_file(&dir.join(CONFIG), &e.to_string()))?;
                let Some(shape) = shape else {
                    return fail("is of a module that target_modules does not name");
                };
                if let Err(why) = check(half, &tensor, shape, is_experts(module)) {
                    return fail(&why);
                }
                let parts = parts.entry(module.to_owned()).or_insert_with(|| Parts::of(shape));
                parts.tensors.push((half, tensor));
            }
            ParsedKey::SavedModule(name) => drop(whole.insert(name, tensor)),
            ParsedKey::Copy(name) => drop(tables.insert(name, tensor)),
            ParsedKey::Foreign => {
                return fail("does not begin with `base_model.model.`, is this PEFT's format?");
            }
            ParsedKey::Unknown => return fail("is of a kind that is not supported"),
        }
    }
    if parts.is_empty() && whole.is_empty() {
        return Err(invalid_file(&path, "holds no tensors of a text model"));
    }
    let mut layers = BTreeMap::new();
    for (module, parts) in parts {
        let layer = parts.layer(&config);
        let layer = layer
            .map_err(|why| invalid_file(&path, &format!("`{}` {why}", module.escape_debug())))?;
        layers.insert(module, layer);
    }
    // An identity in the format of another version is ignored.
    let base = metadata(&path, BASE)?.and_then(|text| serde_json::from_str(&text).ok());
    let mut adapter = Adapter::of(config, layers, Some(whole)).with_tables(tables).with_base(base);
    (adapter.token_rows, adapter.base_class) = (rows, base_class);
    (adapter.text_name, adapter.folder) = (text_name, Some(dir.to_owned()));
    adapter.input_divisors = input_divisors;
    Ok(adapter.with_towers(towers))
}

/// Reads the tensors of the adapter in `dir`, by the names and in the layouts of
/// [`Model::trainables`](crate::Model::trainables). Those for a vision tower are among them.
///
/// # Errors
/// If a file is missing or damaged.
pub fn trained_tensors(dir: &Path) -> Result<BTreeMap<String, Tensor>> {
    let Settings { config, text_name, .. } = settings_of(dir)?;
    let (mut tensors, towers, _) = read_tensors(&dir.join(TENSORS), &config, text_name, read_all)?;
    tensors.extend(towers.for_images().0);
    Ok(tensors)
}

fn read_tensors(
    path: &Path,
    config: &AdapterConfig,
    text_name: TextName,
    read: Reader,
) -> Result<(Tensors, Towers, InputDivisors)> {
    let (mut tensors, others) = file_layout::from_file(read(path)?, config.spelling, text_name);
    file_layout::unwrap_experts(&mut tensors, config).map_err(|why| invalid_file(path, &why))?;
    let input_divisors = InputDivisors::take_from(&mut tensors)?;
    Ok((tensors, Towers(others), input_divisors))
}

/// Reads the configuration of the adapter in `dir`. If its tensors are there, their names give
/// the spelling, and modules of towers leave `modules_to_save`. Tables with `trainable_token_indices`
/// join it.
///
/// # Errors
/// If the file is missing or invalid.
pub fn config_of(dir: &Path) -> Result<AdapterConfig> {
    Ok(settings_of(dir)?.config)
}

/// Content of `adapter_config.json`.
struct Settings {
    config: AdapterConfig,
    tokens: TokenIds,
    base_class: Option<String>,
    text_name: TextName,
}

fn settings_of(dir: &Path) -> Result<Settings> {
    let (path, tensors) = (dir.join(CONFIG), dir.join(TENSORS));
    let invalid = |why: String| invalid_file(&path, &why);
    let mut keys = read_keys(&path)?;
    let tokens = keys.remove(token_rows::KEY).unwrap_or_default();
    let keys = Value::Object(keys);
    let mut config = AdapterConfig::read(&keys.to_string()).map_err(invalid)?;
    let text_name = if tensors.try_exists().map_err(|e| EngineError::io(&tensors, e))? {
        follow_names(&mut config, &Shards::open_file(&tensors)?)
    } else {
        TextName::Usual
    };
    let tokens = match tokens {
        Value::Object(tables) => {
            Value::Object(tables.into_iter().map(|(it, ids)| (text_name.read(&it), ids)).collect())
        }
        other => other,
    };
    let tokens = token_rows::ids(&tokens, config.spelling).map_err(invalid)?;
    for table in tokens.keys() {
        config.modules_to_save.get_or_insert_default().push(config.spelling.spell(table));
    }
    let class = keys["auto_mapping"]["base_model_class"].as_str();
    let class = class.filter(|_| config.task_type.is_none());
    Ok(Settings { base_class: class.map(str::to_owned), config, tokens, text_name })
}

/// Sets what only the names of the tensors in `file` tell, and returns their name for the text part.
fn follow_names(config: &mut AdapterConfig, file: &Shards) -> TextName {
    let names = file.shapes().filter_map(|(key, ..)| key.strip_prefix(PREFIX));
    let (passed_over, own): (Vec<_>, Vec<_>) = names.partition(|name| Spelling::passes_over(name));
    let has = |names: &[&str], module: &str| {
        names.iter().any(|name| format!(".{name}").contains(&format!(".{module}.")))
    };
    if let Some(modules) = &mut config.modules_to_save {
        modules.retain(|module| has(&own, module) || !has(&passed_over, module));
    }
    let text_name = TextName::of_names(own.iter().copied());
    text_name.read_config(config);
    config.spelling = Spelling::of_names(own);
    text_name
}

fn read_keys(path: &Path) -> Result<Map<String, Value>> {
    let io = |e| EngineError::io(path, e);
    let bytes = std::fs::metadata(path).map_err(io)?.len();
    if bytes > CONFIG_BYTES_MAX {
        return Err(invalid_file(path, &format!("has {bytes} bytes, expected at most 1 MiB")));
    }
    let text = std::fs::read_to_string(path).map_err(io)?;
    serde_json::from_str(&text).map_err(|error| invalid_file(path, &error.to_string()))
}
