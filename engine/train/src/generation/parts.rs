//! Files of the rows. A complete part never changes, so checkpoints and the result share its blob.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use fleetune_shared::FileName;
use fleetune_shared::generation::{PartSize, PartTotals};
use serde_json::json;

use crate::transfer::{copy, link};
use crate::{EngineError, Result};

/// Folder with the parts so far. A part without a row has no file.
pub(super) struct Parts {
    folder: PathBuf,
    pub(super) size: PartSize,
}

impl Parts {
    /// Creates an empty folder in `out` for the rows.
    pub(super) fn create(out: &Path, size: PartSize) -> Result<Self> {
        let folder = out.join(".rows");
        let removed = if folder.exists() { fs::remove_dir_all(&folder) } else { Ok(()) };
        removed.and_then(|()| fs::create_dir(&folder)).map_err(|e| EngineError::io(&folder, e))?;
        Ok(Self { folder, size })
    }

    /// Appends a row of the prompt with this index.
    pub(super) fn append(&self, prompt: u64, line: &str) -> Result<()> {
        let path = self.folder.join(FileName::of_rows(self.size.part_of(prompt)).as_str());
        let file = File::options().create(true).append(true).open(&path);
        file.and_then(|mut file| file.write_all(line.as_bytes()))
            .map_err(|e| EngineError::io(&path, e))
    }

    /// Marks a part as finished.
    pub(super) fn finish(&self, part: u64, totals: &PartTotals) -> Result<()> {
        let path = self.folder.join(PartTotals::file_name(part).as_str());
        fs::write(&path, json!(totals).to_string()).map_err(|e| EngineError::io(&path, e))
    }

    /// Puts the rows of all prompts so far, which are `done`, into `folder`.
    pub(super) fn save(&self, folder: &Path, done: u64) -> Result<()> {
        self.transfer(&self.folder, folder, done)
    }

    /// Takes the rows that [`Self::save`] has put into `folder`.
    pub(super) fn restore(&self, folder: &Path, done: u64) -> Result<()> {
        self.transfer(folder, &self.folder, done)
    }

    /// Links the complete parts, and copies the one that will grow.
    fn transfer(&self, from: &Path, to: &Path, done: u64) -> Result<()> {
        let begun = (0..self.size.count()).take_while(|part| self.size.start(*part) < done);
        let names =
            |part| [FileName::of_rows(part), PartTotals::file_name(part)].map(|it| (part, it));
        begun.flat_map(names).try_for_each(|(part, name)| {
            let [from, to] = [from, to].map(|folder| folder.join(name.as_str()));
            let moved = from.try_exists().and_then(|exists| match exists {
                false => Ok(()),
                true if part < self.size.part_of(done) => link(&from, &to),
                true => copy(&from, &to),
            });
            moved.map_err(|e| EngineError::io(&to, e))
        })
    }
}
