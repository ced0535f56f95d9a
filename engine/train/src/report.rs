//! Report of a run, and the publication of its result, which the report completes.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::Path;

use fleetune_data::FORMAT_FILES;
use fleetune_shared::compat;
use serde::Serialize;

use crate::{EngineError, Result};

pub(super) const REPORT: &str = "report.json";
const UNFINISHED: &str = ".result.tmp";

/// Writes `summary` as the report into `folder`.
pub(super) fn save(folder: &Path, summary: &impl Serialize) -> Result<()> {
    let path = folder.join(REPORT);
    let report = serde_json::to_value(summary).and_then(|mut report| {
        compat::add_old_keys(compat::SUMMARY, &mut report);
        serde_json::to_vec_pretty(&report)
    });
    let written = report.map_err(std::io::Error::other).and_then(|text| fs::write(&path, text));
    written.map_err(|e| EngineError::io(&path, e))
}

/// Publishes a result: `fill` writes it into a temporary folder, and the files are moved into `out`
/// when they are on disk.
///
/// The report is moved last, so its presence means that the result is complete.
pub fn publish<S: Serialize>(out: &Path, fill: impl FnOnce(&Path) -> Result<S>) -> Result<S> {
    let unfinished = out.join(UNFINISHED);
    if unfinished.exists() {
        fs::remove_dir_all(&unfinished).map_err(|e| EngineError::io(&unfinished, e))?;
    }
    fs::create_dir_all(&unfinished).map_err(|e| EngineError::io(&unfinished, e))?;
    // The error of `fill` matters more, and the next call removes what is left.
    let summary = fill(&unfinished).inspect_err(|_| drop(fs::remove_dir_all(&unfinished)))?;
    save(&unfinished, &summary)?;
    let move_files = || {
        let mut files = fs::read_dir(&unfinished)?
            .map(|entry| Ok(entry?.file_name()))
            .collect::<std::io::Result<Vec<_>>>()?;
        files.sort_by_key(|name| name == REPORT);
        remove_replaced_format(out, &files)?;
        for name in files {
            File::open(unfinished.join(&name))?.sync_all()?;
            fs::rename(unfinished.join(&name), out.join(&name))?;
        }
        fs::remove_dir(&unfinished)?;
        File::open(out)?.sync_all()
    };
    move_files().map_err(|e| EngineError::io(out, e))?;
    Ok(summary)
}

/// Removes the format of an earlier result in `out` if the `new` files replace all its weights.
/// Otherwise its tokenizer or its prompt would apply to the new ones.
fn remove_replaced_format(out: &Path, new: &[OsString]) -> std::io::Result<()> {
    let old = fs::read_dir(out)?.map(|entry| Ok(entry?.file_name()));
    let old = old.collect::<std::io::Result<Vec<_>>>()?;
    let is_weights = |name: &&OsString| {
        name.to_str().is_some_and(|it| it.contains("model") && it.ends_with(".safetensors"))
    };
    let weights = Vec::from_iter(old.iter().filter(is_weights));
    let is_result = old.iter().any(|name| name == REPORT) && !weights.is_empty();
    // A model that stays owns the tokenizer, whatever the names of its weights.
    let keeps_model = old.iter().any(|name| name == "config.json" && !new.contains(name));
    if !is_result || keeps_model || !weights.iter().all(|name| new.contains(name)) {
        return Ok(());
    }
    let is_stale =
        |name: &&OsString| !new.contains(name) && FORMAT_FILES.iter().any(|it| name == it);
    old.iter().filter(is_stale).try_for_each(|name| fs::remove_file(out.join(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tokenizer_is_removed_only_with_its_weights() {
        const ADAPTER: &str = "adapter_model.safetensors";
        for (others, stays) in [
            ("report.json", false),
            ("notes.txt", true),
            ("report.json model.safetensors", true),
            ("report.json config.json layers-0.safetensors", true),
        ] {
            let out = tempfile::tempdir().unwrap();
            for name in others.split(' ').chain([ADAPTER, "tokenizer.json"]) {
                fs::write(out.path().join(name), "").unwrap();
            }
            remove_replaced_format(out.path(), &[ADAPTER.into(), REPORT.into()]).unwrap();
            assert_eq!(out.path().join("tokenizer.json").exists(), stays, "{others}");
        }
    }
}
