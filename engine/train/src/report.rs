//! Report of a run, and the publication of its result, which the report completes.

use std::fs::{self, File};
use std::path::Path;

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
