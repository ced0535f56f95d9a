//! The card in a result's folder. It replaces only a `README.md` that is still as Fleetune wrote it.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use fleetune_card::publishing::ADAPTER_CONFIG;
use fleetune_card::{GITIGNORE, IGNORED, ModelCard, README, Source};
use fleetune_shared::BlobHash;
use fleetune_shared::result_files::TRAINED_PROMPTS_FILE;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::Failure;
use crate::fleet::{CARD_RECORD, hash_of, if_present};
use crate::output::{Output, sanitize_line};

const ADAPTER: &str = "adapter_model.safetensors";

/// Content of [`CARD_RECORD`].
#[derive(Serialize, Deserialize)]
struct Record {
    card: ModelCard,
    /// Hash of the card's text.
    readme: BlobHash,
    /// Hash of the adapter in the folder, which another program may replace.
    adapter: Option<BlobHash>,
}

impl Record {
    fn read(folder: &Path) -> Result<Option<Self>, Failure> {
        let path = folder.join(CARD_RECORD);
        let text = if_present(&path, fs::read(&path))?;
        text.map(|text| serde_json::from_slice(&text)).transpose().map_err(|error| {
            Failure::new("input", format!("{}: {error}; remove this file", path.display()))
        })
    }
}

/// Returns the card that was written for the weights in a folder.
pub(crate) fn read_card(folder: &Path) -> Result<Option<ModelCard>, Failure> {
    let Some(record) = Record::read(folder)? else { return Ok(None) };
    Ok((record.adapter == hash_of(&folder.join(ADAPTER))?).then_some(record.card))
}

/// Returns that card unless the folder has a `README.md` with the user's text.
pub(crate) fn unedited_card(folder: &Path) -> Result<Option<ModelCard>, Failure> {
    let own = [None, Record::read(folder)?.map(|record| record.readme)];
    if own.contains(&hash_of(&folder.join(README))?) { read_card(folder) } else { Ok(None) }
}

/// Describes the base that an adapter's configuration names. Only its card tells the folder
/// `dir/name` from a repository of the hub.
pub(super) fn base_named(written: &str, card: Option<&ModelCard>) -> Source {
    let local = Source::path(written);
    let is_local = card.is_some_and(|card| card.bases() == std::slice::from_ref(&local));
    if is_local { local } else { Source::model(written) }
}

/// Names the base in an adapter's configuration, and leaves the other keys as they are.
pub(crate) fn rename_base(folder: &Path, base: &Source) -> Result<(), Failure> {
    let (path, new) = (folder.join(ADAPTER_CONFIG), folder.join(".fleetune-config.tmp"));
    let rename = || -> std::io::Result<()> {
        let mut keys: Map<String, Value> = serde_json::from_slice(&fs::read(&path)?)?;
        let (name, revision) = base.name_and_revision();
        keys.insert("base_model_name_or_path".into(), name.into());
        keys.insert("revision".into(), revision.into());
        fs::write(&new, format!("{:#}\n", Value::Object(keys)))?;
        fs::rename(&new, &path)
    };
    rename().map_err(|error| Failure::io(&path, &error))
}

/// Writes the card of a result that is complete. A failure is a warning, as the weights are usable.
pub(crate) fn add_card(folder: &Path, card: Result<ModelCard, Failure>, output: &Output) {
    let saved = ignore_private_files(folder).and(card).and_then(|it| save_card(folder, it, output));
    if let Err(Failure::Error(why)) = saved {
        output.warn(&sanitize_line(&format!("the model card is not written: {}", why.message)));
    }
}

/// Writes a card and its record.
pub(crate) fn save_card(folder: &Path, card: ModelCard, output: &Output) -> Result<(), Failure> {
    let write = |name: &str, text: String| {
        let path = folder.join(name);
        fs::write(&path, text).map_err(|error| Failure::io(&path, &error))
    };
    let (text, shown) = (card.markdown(), sanitize_line(&folder.to_string_lossy()));
    let readme = BlobHash(blake3::hash(text.as_bytes()).into());
    let own = [None, Some(readme), Record::read(folder)?.map(|record| record.readme)];
    if own.contains(&hash_of(&folder.join(README))?) {
        write(README, text)?;
    } else {
        output.warn(&format!(
            "{shown}/{README} has your text, so it stays as it is; \
             `fleetune adapters card {shown}` prints the card of these weights"
        ));
    }
    let record = Record { card, readme, adapter: hash_of(&folder.join(ADAPTER))? };
    write(CARD_RECORD, json!(record).to_string())
}

/// Adds the rules to the folder's `.gitignore` once, so that the user may edit them.
fn ignore_private_files(folder: &Path) -> Result<(), Failure> {
    let path = folder.join(GITIGNORE);
    let present = if_present(&path, fs::read(&path))?.unwrap_or_default();
    let text = String::from_utf8_lossy(&present);
    let rules = if !text.lines().any(|line| IGNORED.lines().next() == Some(line)) {
        IGNORED.to_owned()
    } else if folder.join(TRAINED_PROMPTS_FILE).exists() && !text.contains(TRAINED_PROMPTS_FILE) {
        // The rules of version 0.4.0 lack it.
        format!("/{TRAINED_PROMPTS_FILE}\n")
    } else {
        return Ok(());
    };
    let gap = if present.is_empty() { "" } else { "\n" };
    let file = File::options().create(true).append(true).open(&path);
    file.and_then(|mut file| write!(file, "{gap}{rules}")).map_err(|it| Failure::io(&path, &it))
}
