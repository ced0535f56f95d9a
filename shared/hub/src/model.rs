//! Choice of the files of a model, an adapter or a GGUF file.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use fleetune_spec::Notice;
use fleetune_spec::hub_name::is_gguf;
use fleetune_spec::model_files::{TOKENIZER_CONFIG, companions};
use fleetune_spec::model_spec::original_model::{
    MODEL_CARD, has_unreadable_quantization, original_model_advice,
};
use fleetune_spec::recipe::settings::encoder_score::ENCODER_FILES;
use serde::Deserialize;

use crate::snapshot::not_cached;
use crate::{Hub, HubError, Name, Observer, RemoteFile, Result, Snapshot};

const CONFIG: &str = "config.json";
/// Names the format of some quantised weights, in place of `config.json`.
const QUANT_CONFIG: &str = "hf_quant_config.json";
const SINGLE: &str = "model.safetensors";
const INDEX: &str = "model.safetensors.index.json";
const ADAPTER: [&str; 2] = ["adapter_config.json", "adapter_model.safetensors"];
/// Files that are fetched besides templates and the [`companions`] of weights.
const EXTRAS: [&str; 2] = [QUANT_CONFIG, "vocab.json"];
/// Maximum size of a file that is read into memory.
const TEXT_BYTES_MAX: u64 = 64 << 20;

/// Files of a repository to download. A named GGUF file is always downloaded whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModelFiles {
    /// Only the configuration, which is enough for estimates.
    Configuration,
    /// The configuration and the tokenizer.
    Tokenizer,
    /// The configuration and the tokenizer. The weights must exist, and are only listed.
    ListedWeights,
    /// Everything that is needed to train or to generate.
    All,
    /// An adapter in PEFT's format.
    Adapter,
    /// A model, or else an adapter.
    Either,
}

/// A model or an adapter in the cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HubModel {
    /// Folder of the snapshot, or a GGUF file. A snapshot can also hold files that other programs
    /// downloaded, such as an index without its shards.
    pub path: PathBuf,
    pub commit: String,
    /// Names of the files that were asked for and are there.
    pub present: Vec<String>,
    /// Index and weights, for [`ModelFiles::ListedWeights`]. Empty if they are `present`.
    pub weights: Vec<RemoteFile>,
}

impl Hub {
    /// Returns a model or an adapter, and downloads those of `files` that are missing. `accept` gets
    /// the text of `config.json` before any weights are downloaded, and can refuse the model.
    ///
    /// # Errors
    /// Those of [`Hub::read`], and if the repository or the cache lacks any of the files.
    pub fn model(
        &self,
        name: &Name,
        files: ModelFiles,
        accept: &dyn Fn(&str) -> Result<(), String>,
        observer: &mut dyn Observer,
    ) -> Result<HubModel> {
        self.announced_model(name, files, accept, &|_| {}, observer)
    }

    fn announced_model(
        &self,
        name: &Name,
        files: ModelFiles,
        accept: &dyn Fn(&str) -> Result<(), String>,
        announce: &dyn Fn(u64),
        observer: &mut dyn Observer,
    ) -> Result<HubModel> {
        self.read(name, observer, |snapshot| {
            let mut model = HubModel {
                path: snapshot.folder(),
                commit: snapshot.commit.clone(),
                present: Vec::new(),
                weights: Vec::new(),
            };
            snapshot.is_partial = name.gguf.is_none()
                && !matches!(files, ModelFiles::All | ModelFiles::Adapter | ModelFiles::Either);
            let is_adapter = is_adapter(snapshot);
            model.present = match (&name.gguf, files) {
                (Some(file), _) => {
                    model.path.push(file);
                    gguf_parts(file)
                }
                (None, ModelFiles::Adapter) => adapter(snapshot)?,
                (None, ModelFiles::Either) if is_adapter => adapter(snapshot)?,
                (None, _) if !snapshot.has(CONFIG) => return Err(without(snapshot, CONFIG)),
                (None, ModelFiles::Configuration) if snapshot.has(QUANT_CONFIG) => {
                    vec![CONFIG.to_owned(), QUANT_CONFIG.to_owned()]
                }
                (None, ModelFiles::Configuration) => vec![CONFIG.to_owned()],
                (None, ModelFiles::Tokenizer) => described(snapshot, &[CONFIG]),
                (None, _) if !has_weights(snapshot) => return Err(without(snapshot, SINGLE)),
                (None, _) => {
                    if let Err(why) = accept(&text(&snapshot.file(CONFIG)?)?) {
                        return Err(refusal(snapshot, &why));
                    }
                    let mut names = described(snapshot, &[CONFIG]);
                    for name in weights(snapshot)? {
                        match snapshot.listed(&name)? {
                            Some(file) if files == ModelFiles::ListedWeights => {
                                model.weights.push(file);
                            }
                            _ => names.push(name),
                        }
                    }
                    names
                }
            };
            if name.gguf.is_none()
                && !matches!(files, ModelFiles::Configuration | ModelFiles::Adapter)
                && !is_adapter
            {
                check_unlisted(snapshot)?;
            }
            // A missing file is reported before the others are downloaded.
            let bytes = snapshot.bytes_to_download(&model.present)?;
            snapshot.warn_of_little_space(bytes);
            announce(bytes);
            model.present.iter().try_for_each(|name| snapshot.file(name).map(drop))?;
            // The reader of the configuration will refuse it, and then looks for the card.
            if matches!(files, ModelFiles::Configuration | ModelFiles::Tokenizer)
                && name.gguf.is_none()
            {
                model.present.extend(card_of_unreadable(snapshot).map(|_| MODEL_CARD.to_owned()));
            }
            Ok(model)
        })
    }

    /// Returns whether [`ModelFiles::Either`] would give an adapter. Downloads no file.
    ///
    /// # Errors
    /// Those of [`Hub::read`].
    pub fn is_adapter(&self, name: &Name, observer: &mut dyn Observer) -> Result<bool> {
        self.read(name, observer, |snapshot| {
            snapshot.is_partial = true;
            Ok(name.gguf.is_none() && is_adapter(snapshot))
        })
    }
}

/// Runs [`Hub::model`], and gives `announce` the bytes that the cache lacks before it downloads them.
///
/// # Errors
/// As [`Hub::model`].
pub fn download_model(
    hub: &Hub,
    name: &Name,
    files: ModelFiles,
    accept: &dyn Fn(&str) -> Result<(), String>,
    announce: &dyn Fn(u64),
    observer: &mut dyn Observer,
) -> Result<HubModel> {
    hub.announced_model(name, files, accept, announce, observer)
}

/// Returns the folder of a text encoder, and downloads those of its files that are missing.
///
/// # Errors
/// As [`Hub::model`], which also describes `accept`.
pub fn download_encoder(
    hub: &Hub,
    name: &Name,
    accept: &dyn Fn(&str) -> Result<(), String>,
    observer: &mut dyn Observer,
) -> Result<PathBuf> {
    hub.read(name, observer, |snapshot| {
        let files = encoder_files(snapshot)?;
        accept(&text(&snapshot.file(CONFIG)?)?)
            .map_err(|why| HubError::invalid(format!("{}: {why}", name.repo)))?;
        for file in files {
            snapshot.file(&file)?;
        }
        Ok(snapshot.folder())
    })
}

/// Returns the bytes of each file of [`download_encoder`]. Downloads no weights.
///
/// # Errors
/// As [`Hub::model`].
pub fn encoder_file_sizes(hub: &Hub, name: &Name, observer: &mut dyn Observer) -> Result<Vec<u64>> {
    hub.read(name, observer, |snapshot| {
        snapshot.is_partial = true;
        let mut sizes = Vec::new();
        for file in encoder_files(snapshot)? {
            let cached = snapshot.folder().join(&file);
            sizes.push(match snapshot.listed(&file)? {
                Some(listed) => listed.bytes,
                None => fs::metadata(&cached).map_err(HubError::io(&cached))?.len(),
            });
        }
        Ok(sizes)
    })
}

/// Returns the error that a model is refused for the reason `why`, with its original if that helps.
fn refusal(snapshot: &mut Snapshot<'_>, why: &str) -> HubError {
    let error = HubError::invalid(format!("{}: {why}", snapshot.repo));
    HubError {
        hint: card_of_unreadable(snapshot).and_then(|it| original_model_advice(&it)),
        ..error
    }
}

/// Downloads and returns the card of a model whose quantisation cannot be read. A failure only costs the
/// advice that the card would add to the refusal.
fn card_of_unreadable(snapshot: &mut Snapshot<'_>) -> Option<String> {
    let has_card = snapshot.has(MODEL_CARD);
    let mut read = |name| text(&snapshot.file(name).ok()?).ok();
    (has_card && has_unreadable_quantization(&read(CONFIG)?)).then(|| read(MODEL_CARD))?
}

fn encoder_files(snapshot: &mut Snapshot<'_>) -> Result<Vec<String>> {
    if !has_weights(snapshot) {
        return Err(without(snapshot, SINGLE));
    }
    let shards = weights(snapshot)?;
    let others = ENCODER_FILES.into_iter().filter(|file| snapshot.has(file));
    Ok(others.chain([CONFIG]).map(str::to_owned).chain(shards).collect())
}

fn has_weights(snapshot: &Snapshot<'_>) -> bool {
    snapshot.has(SINGLE) || snapshot.has(INDEX)
}

fn is_adapter(snapshot: &Snapshot<'_>) -> bool {
    !has_weights(snapshot) && snapshot.has(ADAPTER[0])
}

/// Without the hub's listing, a file that is not cached may still exist. Refuses a model without
/// the file that nearly all have, and notes others that would change its prompts or its ends.
fn check_unlisted(snapshot: &mut Snapshot<'_>) -> Result<()> {
    // The releases of Fleetune stored all these files at once, and not as links.
    if snapshot.is_listed() || !snapshot.folder().join(CONFIG).is_symlink() {
        return Ok(());
    }
    for name in [TOKENIZER_CONFIG, "chat_template.jinja", "generation_config.json"] {
        if snapshot.has(name) || snapshot.is_known_absent(name)? {
            continue;
        }
        if name == TOKENIZER_CONFIG {
            return Err(not_cached(snapshot.repo, name));
        }
        let repo = snapshot.repo;
        let text = format!("{repo}: {name} is not downloaded, if the model has one");
        snapshot.note(&Notice::warning(text).to_string());
    }
    Ok(())
}

fn adapter(snapshot: &Snapshot<'_>) -> Result<Vec<String>> {
    match ADAPTER.iter().find(|name| !snapshot.has(name)) {
        Some(name) => Err(without(snapshot, name)),
        None => Ok(described(snapshot, &ADAPTER)),
    }
}

/// Returns `first` and the files of the tokenizer.
fn described(snapshot: &Snapshot<'_>, first: &[&str]) -> Vec<String> {
    let is_companion = |name: &&str| {
        let template = name.strip_prefix("additional_chat_templates/").unwrap_or(name);
        companions().chain(EXTRAS).any(|known| known == *name)
            || (template.ends_with(".jinja") && !template.contains('/'))
    };
    let companions = snapshot.names().iter().map(String::as_str).filter(is_companion);
    first.iter().copied().chain(companions).map(str::to_owned).collect()
}

/// Returns the names of the weights, in the order of a model's files. Other safetensors files of
/// the repository are copies for other programs.
fn weights(snapshot: &mut Snapshot<'_>) -> Result<Vec<String>> {
    #[derive(Deserialize)]
    struct Index {
        weight_map: BTreeMap<String, String>,
    }
    if snapshot.has(SINGLE) {
        return Ok(vec![SINGLE.to_owned()]);
    }
    let repo = snapshot.repo;
    let invalid = |why: String| HubError::invalid(format!("{repo}: {INDEX} {why}"));
    let index: Index = serde_json::from_str(&text(&snapshot.file(INDEX)?)?)
        .map_err(|error| invalid(format!("is no index: {error}")))?;
    let shards: BTreeSet<String> = index.weight_map.into_values().collect();
    if shards.is_empty() {
        return Err(invalid("names no weights".into()));
    }
    Ok([INDEX.to_owned()].into_iter().chain(shards).collect())
}

fn text(path: &Path) -> Result<String> {
    if fs::metadata(path).map_err(HubError::io(path))?.len() > TEXT_BYTES_MAX {
        return Err(HubError::invalid(format!("{}: more than 64 MiB", path.display())));
    }
    fs::read_to_string(path).map_err(HubError::io(path))
}

/// Returns the error for a file that a model needs, with what the repository has instead.
fn without(snapshot: &Snapshot<'_>, name: &str) -> HubError {
    let repo = snapshot.repo;
    if !snapshot.is_listed() {
        return not_cached(repo, name);
    }
    let error = HubError::invalid(format!("{repo}: the repository has no {name}"));
    let gguf: Vec<&str> =
        snapshot.names().iter().map(String::as_str).filter(|it| is_gguf(it)).collect();
    if ADAPTER.contains(&name) {
        error.hint("expected an adapter in PEFT's format, with safetensors")
    } else if let Some(first) = gguf.first() {
        let some = gguf[..gguf.len().min(8)].join(", ");
        error.hint(format!("name one of its GGUF files, as in {repo}/{first}: {some}"))
    } else if snapshot.has(ADAPTER[0]) {
        error.hint(
            "it is an adapter; name its base as the model, and it as the adapter (`init_adapter`)",
        )
    } else {
        error.hint("weights in other formats cannot be read; look for a converted copy")
    }
}

/// Returns a GGUF file, or all parts of one that is named `…-00001-of-00003.gguf`.
fn gguf_parts(file: &str) -> Vec<String> {
    let parts = || {
        let (front, count) = file.strip_suffix(".gguf")?.rsplit_once("-of-")?;
        let (stem, number) = front.rsplit_once('-')?;
        let last: u16 = count.parse().ok().filter(|last| *last > 0 && count.len() == 5)?;
        let part = |part| format!("{stem}-{part:05}-of-{count}.gguf");
        (number.len() == 5).then(|| (1..=last).map(part).collect())
    };
    parts().unwrap_or_else(|| vec![file.to_owned()])
}
