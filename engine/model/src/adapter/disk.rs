//! Adapters in PEFT's format: `adapter_config.json` and `adapter_model.safetensors`.

use std::collections::BTreeMap;
use std::path::Path;

use fleetune_compute::tensor::Tensor;
use fleetune_spec::AdapterConfig;
use fleetune_spec::peft::{AdapterShape, AdapterTargets, ModuleKind, Spelling};

use super::file_layout::{self, Tensors, is_experts};
use super::keys::{PREFIX, ParsedKey, TensorKind, key, parse_key, saved_module_key};
use super::{Adapter, Layer, LoraLayer, ScaleLayer};
use crate::weights::save::write_tensors;
use crate::weights::shards::{Shards, metadata};
use crate::{EngineError, Result};
use crate::{HEAD, ModelFingerprint, read_all};

const CONFIG: &str = "adapter_config.json";
const TENSORS: &str = "adapter_model.safetensors";
/// Metadata key of the base's identity, stored as JSON.
const BASE: &str = "fleetune.base";
const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// Writes an adapter that is not attached to a model to the existing folder `dir`.
pub fn write(dir: &Path, adapter: &Adapter) -> Result<()> {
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
    write_files(dir, tensors.into_iter().collect(), &config, adapter.base())
}

/// Writes `config` and the tensors, with the identity of their base in the file's metadata.
pub(crate) fn write_files(
    dir: &Path,
    tensors: Tensors,
    config: &AdapterConfig,
    base: Option<&ModelFingerprint>,
) -> Result<()> {
    let path = dir.join(TENSORS);
    let text = base.map(serde_json::to_string).transpose().map_err(std::io::Error::other);
    let text = text.map_err(|e| EngineError::io(&path, e))?;
    let tensors = file_layout::to_file(tensors, config.spelling)?;
    let named = tensors.iter().map(|(key, tensor)| (key.as_str(), tensor));
    write_tensors(&path, named, text.map(|text| (BASE, text)))?;

    let path = dir.join(CONFIG);
    let text = format!("{:#}\n", config.to_json());
    std::fs::write(&path, text).map_err(|e| EngineError::io(&path, e))
}

/// Reads the adapter in `dir`, written by PEFT or by Fleetune. Tensors of vision and audio towers and of
/// Qwen4's indexer are passed over.
///
/// # Errors
/// [`EngineError::input`] naming the file, key or tensor if the folder is incomplete, damaged, of
/// an unsupported kind, or if tensors and configuration do not match.
pub fn load(dir: &Path) -> Result<Adapter> {
    let mut config = config_of(dir)?;
    let path = dir.join(TENSORS);
    if !path.is_file() {
        let why = if dir.join("adapter_model.bin").exists() {
            "has only adapter_model.bin, a pickle, which runs code when read; save it as safetensors"
        } else {
            "has no adapter_model.safetensors"
        };
        return Err(invalid_file(dir, why));
    }
    let tensors = read_tensors(&path, &config)?;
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
                let weight =
                    if is_experts(module) { module.to_owned() } else { format!("{module}.weight") };
                let shape = match targets.parameter_shape(&weight) {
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
    Ok(Adapter::of(config, layers, Some(whole)).with_tables(tables).with_base(base))
}

/// Reads the tensors of the adapter in `dir`, by the names and in the layouts of
/// [`Model::trainables`](crate::Model::trainables).
///
/// # Errors
/// If a file is missing or damaged.
pub fn trained_tensors(dir: &Path) -> Result<BTreeMap<String, Tensor>> {
    read_tensors(&dir.join(TENSORS), &config_of(dir)?)
}

fn read_tensors(path: &Path, config: &AdapterConfig) -> Result<Tensors> {
    let mut tensors = file_layout::with_canonical_names(read_all(path)?, config.spelling);
    file_layout::unwrap_experts(&mut tensors, config).map_err(|why| invalid_file(path, &why))?;
    Ok(tensors)
}

/// Tensors of one module.
struct Parts {
    shape: AdapterShape,
    tensors: Vec<(TensorKind, Tensor)>,
}

impl Parts {
    fn of(shape: AdapterShape) -> Self {
        Self { shape, tensors: Vec::new() }
    }

    fn take(&mut self, half: TensorKind) -> Option<Tensor> {
        let at = self.tensors.iter().position(|(other, _)| *other == half)?;
        Some(self.tensors.swap_remove(at).1)
    }

    fn layer(mut self, config: &AdapterConfig) -> Result<Layer, String> {
        let layer = match self.shape {
            AdapterShape::Scale { feedforward } => {
                let scale = self.take(TensorKind::Scale).ok_or("has no ia3_l")?;
                Layer::Scale(ScaleLayer { scale, feedforward })
            }
            AdapterShape::Lora { scaling, .. } => {
                let embedding =
                    self.tensors.iter().any(|(half, _)| *half == TensorKind::EmbeddingA);
                let (a, b) = if embedding {
                    (self.take(TensorKind::EmbeddingA), self.take(TensorKind::EmbeddingB))
                } else {
                    (self.take(TensorKind::A), self.take(TensorKind::B))
                };
                let (Some(a), Some(b)) = (a, b) else {
                    return Err("has only one of lora_A and lora_B".into());
                };
                let bias = self.take(TensorKind::BBias);
                let magnitude = self.take(TensorKind::Magnitude);
                for (key, asked, tensor, name) in [
                    ("use_dora", config.use_dora, &magnitude, "lora_magnitude_vector"),
                    ("lora_bias", config.lora_bias, &bias, "lora_B.bias"),
                ] {
                    if asked && tensor.is_none() {
                        return Err(format!("has no {name}, but `{key}` is true in {CONFIG}"));
                    }
                    if let Some(tensor) = tensor {
                        if !asked {
                            return Err(format!("has a {name}, but `{key}` is false in {CONFIG}"));
                        }
                        let (found, expected) = (tensor.dims(), [b.dims()[0]]);
                        if found != expected {
                            return Err(format!(
                                "has a {name} of {found:?}, expected {expected:?}"
                            ));
                        }
                    }
                }
                Layer::Lora(LoraLayer { a, b, bias, magnitude, scaling, embedding })
            }
        };
        match self.tensors.first() {
            None => Ok(layer),
            Some((half, _)) => Err(format!("has a tensor ({half:?}) that does not belong there")),
        }
    }
}

/// Checks the shape of a tensor. If `is_stacked`, A has the ranks of all experts.
fn check(
    half: TensorKind,
    tensor: &Tensor,
    shape: AdapterShape,
    is_stacked: bool,
) -> Result<(), String> {
    let dims = tensor.dims();
    match (half, shape) {
        (TensorKind::Scale, AdapterShape::Scale { feedforward }) => {
            let one = dims.get(usize::from(!feedforward));
            let side = if feedforward { "[1, in]" } else { "[out, 1]" };
            if dims.len() == 2 && one == Some(&1) {
                Ok(())
            } else {
                Err(format!("is {dims:?}, expected {side}"))
            }
        }
        (TensorKind::BBias | TensorKind::Magnitude, AdapterShape::Lora { .. }) => Ok(()),
        (_, AdapterShape::Lora { r, .. }) if half != TensorKind::Scale => {
            let is_a = matches!(half, TensorKind::A | TensorKind::EmbeddingA);
            let fits =
                |size: usize| size == r || is_a && is_stacked && size > r && size.is_multiple_of(r);
            if dims.len() == 2 && fits(dims[usize::from(!is_a)]) {
                Ok(())
            } else {
                Err(format!("is {dims:?}, which is not of rank {r} as {CONFIG} says"))
            }
        }
        _ => Err(format!("does not belong to the `peft_type` of {CONFIG}")),
    }
}

/// Reads the configuration of the adapter in `dir`. If its tensors are there, their names give
/// the spelling, and modules of towers leave `modules_to_save`.
///
/// # Errors
/// If the file is missing or invalid.
pub fn config_of(dir: &Path) -> Result<AdapterConfig> {
    let (mut config, path) = (read_config(&dir.join(CONFIG))?, dir.join(TENSORS));
    if !path.try_exists().map_err(|e| EngineError::io(&path, e))? {
        return Ok(config);
    }
    let file = Shards::open_file(&path)?;
    let names = file.shapes().filter_map(|(key, ..)| key.strip_prefix(PREFIX));
    let (passed_over, own): (Vec<_>, Vec<_>) = names.partition(|name| Spelling::passes_over(name));
    let has = |names: &[&str], module: &str| {
        names.iter().any(|name| format!(".{name}").contains(&format!(".{module}.")))
    };
    if let Some(modules) = &mut config.modules_to_save {
        modules.retain(|module| has(&own, module) || !has(&passed_over, module));
    }
    config.spelling = Spelling::of_names(own);
    Ok(config)
}

fn read_config(path: &Path) -> Result<AdapterConfig> {
    let io = |e| EngineError::io(path, e);
    let bytes = std::fs::metadata(path).map_err(io)?.len();
    if bytes > CONFIG_BYTES_MAX {
        return Err(invalid_file(path, &format!("has {bytes} bytes, expected at most 1 MiB")));
    }
    let text = std::fs::read_to_string(path).map_err(io)?;
    AdapterConfig::read(&text).map_err(|why| invalid_file(path, &why))
}

fn invalid_file(path: &Path, why: &str) -> EngineError {
    EngineError::input(format!("{}: {why}", path.display()))
}
