//! The finished parts of a job with `use_idle_gpus`, as the files of a checkpoint.
//!
//! ```text
//!   part-00000.json, part-00007.json   totals, which mark a part as finished
//!   rows-00000.jsonl                   rows of a part before the first gap
//!   part-00007.jsonl                   rows of a part after a gap, which no reader takes for a result
//!   state.json                         state of one trainer, against which a resumed job is checked
//! ```

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{PARTS_MAX, PartSize, Tally};
use crate::{Artifact, ArtifactFile, ArtifactKind, FileName, TrainSummary};

const PREFIX: &str = "part-";
const STATE: &str = "state.json";

/// Content of the file that marks a part as finished.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PartTotals {
    /// Sums over the part alone.
    pub tally: Tally,
    /// Totals of the trainer that wrote it.
    pub summary: TrainSummary,
}

impl PartTotals {
    /// Returns the name of the file for a part.
    #[must_use]
    pub fn file_name(part: u64) -> FileName {
        name(part, "json")
    }
}

fn name(part: u64, extension: &str) -> FileName {
    format!("{PREFIX}{part:05}.{extension}").try_into().expect("the name is plain")
}

/// Returns the part that a file is named after.
fn number_in(file: &ArtifactFile, extension: &str) -> Option<u64> {
    let (number, own) = file.name.as_str().strip_prefix(PREFIX)?.split_once('.')?;
    number.parse().ok().filter(|part| own == extension && *part < PARTS_MAX)
}

/// Returns whether a file of a checkpoint belongs to a part, and not to the rows without a gap.
pub(crate) fn is_part_file(name: &FileName) -> bool {
    name.as_str().starts_with(PREFIX)
}

/// The parts that a checkpoint has whole.
#[derive(Clone, Debug, Default)]
pub struct FinishedParts<'a> {
    /// The totals of each, and its rows unless it has kept none.
    parts: BTreeMap<u64, (&'a ArtifactFile, Option<&'a ArtifactFile>)>,
    state: Option<&'a ArtifactFile>,
}

impl<'a> FinishedParts<'a> {
    /// Reads the names of the checkpoint of a job, or of one of its trainers.
    #[must_use]
    pub fn of(checkpoint: Option<&'a Artifact>) -> Self {
        let files = || checkpoint.into_iter().flat_map(|it| &it.files);
        let totals = files().filter_map(|it| Some((number_in(it, "json")?, (it, None))));
        let mut parts = BTreeMap::from_iter(totals);
        for file in files() {
            let part = file.name.part_of_rows().or_else(|| number_in(file, "jsonl"));
            if let Some((_, rows)) = part.and_then(|part| parts.get_mut(&part)) {
                *rows = Some(file);
            }
        }
        Self { parts, state: checkpoint.and_then(|it| it.file(STATE)) }
    }

    /// Adds the parts of `other` that it lacks. Returns whether there were any.
    pub fn add(&mut self, other: Self) -> bool {
        let before = self.parts.len();
        for (part, files) in other.parts {
            self.parts.entry(part).or_insert(files);
        }
        self.state = self.state.or(other.state);
        self.parts.len() > before
    }

    /// Returns whether a part is finished.
    #[must_use]
    pub fn has(&self, part: u64) -> bool {
        self.parts.contains_key(&part)
    }

    /// Returns the first of `parts` that is not finished.
    #[must_use]
    pub fn first_missing(&self, mut parts: Range<u64>) -> Option<u64> {
        parts.find(|part| !self.has(*part))
    }

    /// Returns the number of parts before the first gap.
    fn leading(&self) -> u64 {
        self.first_missing(0..PARTS_MAX).unwrap_or(PARTS_MAX)
    }

    /// Iterates over the files with the [`PartTotals`] of the parts before the first gap.
    pub fn leading_totals(&self) -> impl Iterator<Item = &'a ArtifactFile> {
        self.parts.range(..self.leading()).map(|(_, (totals, _))| *totals)
    }

    /// Returns the number of prompts in all finished parts.
    #[must_use]
    pub fn prompts(&self, size: PartSize) -> u64 {
        self.parts.keys().map(|part| size.prompts_in(*part..part + 1)).sum()
    }

    /// Returns the checkpoint of the job. Its step counts the prompts before the first gap.
    #[must_use]
    pub fn to_checkpoint(&self, size: PartSize) -> Artifact {
        let (leading, mut files) = (self.leading(), Vec::from_iter(self.state.cloned()));
        for (part, (totals, rows)) in &self.parts {
            let name =
                if *part < leading { FileName::of_rows(*part) } else { name(*part, "jsonl") };
            files.push((*totals).clone());
            files.extend(rows.map(|rows| ArtifactFile { name, ..rows.clone() }));
        }
        files.sort_by(|a, b| a.name.cmp(&b.name));
        Artifact { kind: ArtifactKind::Checkpoint, step: size.start(leading), files }
    }
}
