//! Report of a run, and the publication of its result, which the report completes.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::path::Path;

use fleetune_data::FORMAT_FILES;
use fleetune_shared::result_files::{
    TRAINED_PROMPTS_FILE, TRAINING_ANSWERS_FILE, VALIDATION_ROWS_FILE,
};
use fleetune_shared::score_marks::ScoreMarks;
use fleetune_shared::score_rules::ScoreRules;
use fleetune_shared::trained_rows::TrainedRows;
use serde::Serialize;

use crate::{EngineError, Result, transfer};

pub(super) const REPORT: &str = "report.json";
const UNFINISHED: &str = ".result.tmp";
/// Start of the name that a file of the result has in the output folder until all have arrived.
const ARRIVED: &str = ".fleetune-new.";

/// Writes `summary` as the report into `folder`.
pub(super) fn save(folder: &Path, summary: &impl Serialize) -> Result<()> {
    let path = folder.join(REPORT);
    let report =
        serde_json::to_value(summary).and_then(|report| serde_json::to_vec_pretty(&report));
    let written = report.map_err(io::Error::other).and_then(|text| fs::write(&path, text));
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
    install(&unfinished, out).map_err(|e| EngineError::io(out, e))?;
    Ok(summary)
}

/// Moves the files of `unfinished` into `out`. A move may be a copy, which takes long and can fill the
/// disk, so no file gets its name before all have arrived.
fn install(unfinished: &Path, out: &Path) -> io::Result<()> {
    for name in names_in(out)? {
        if has_just_arrived(&name) {
            fs::remove_file(out.join(name))?;
        }
    }
    let arrived = |name: &OsString| out.join(OsString::from_iter([ARRIVED.as_ref(), &**name]));
    let mut files = names_in(unfinished)?;
    files.sort_by_key(|name| name == REPORT);
    for name in &files {
        transfer::move_file(&unfinished.join(name), &arrived(name))?;
        File::open(arrived(name))?.sync_all()?;
    }
    remove_replaced_format(out, &files)?;
    for name in &files {
        fs::rename(arrived(name), out.join(name))?;
    }
    fs::remove_dir(unfinished)?;
    File::open(out)?.sync_all()
}

fn has_just_arrived(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(ARRIVED.as_bytes())
}

fn names_in(folder: &Path) -> io::Result<Vec<OsString>> {
    fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name())).collect()
}

/// Removes the format of an earlier result in `out` if the `new` files replace all its weights.
/// Otherwise its tokenizer or its prompt would apply to the new ones.
fn remove_replaced_format(out: &Path, new: &[OsString]) -> io::Result<()> {
    let mut old = names_in(out)?;
    old.retain(|name| !has_just_arrived(name));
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
    let is_stale = |name: &&OsString| {
        !new.contains(name)
            && FORMAT_FILES
                .iter()
                .chain(&[
                    TRAINED_PROMPTS_FILE,
                    TRAINING_ANSWERS_FILE,
                    VALIDATION_ROWS_FILE,
                    ScoreMarks::FILE,
                    ScoreRules::FILE,
                    TrainedRows::FILE,
                ])
                .any(|it| name == it)
    };
    old.iter().filter(is_stale).try_for_each(|name| fs::remove_file(out.join(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_replaces_an_earlier_one_and_what_an_interrupted_one_has_left() {
        let out = tempfile::tempdir().unwrap();
        let left = format!("{ARRIVED}adapter_model.safetensors");
        for name in [REPORT, "model.safetensors", "tokenizer.json", TRAINED_PROMPTS_FILE, &left] {
            fs::write(out.path().join(name), "old").unwrap();
        }
        let fill = |folder: &Path| {
            fs::write(folder.join("model.safetensors"), "new").unwrap();
            Ok(7)
        };
        publish(out.path(), fill).unwrap();
        let mut names = names_in(out.path()).unwrap();
        names.sort();
        assert_eq!(names, ["model.safetensors", REPORT]);
        let contents = names.iter().map(|name| fs::read_to_string(out.path().join(name)).unwrap());
        assert_eq!(Vec::from_iter(contents), ["new", "7"]);
    }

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
