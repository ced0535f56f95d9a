//! Held-out and test rows whose prompts or images are trained on, and which therefore flatter a score.

use std::collections::HashSet;

use fleetune_spec::Notice;

use super::dataset::{Dataset, first_rows};
use crate::Result;
use crate::encoding::prompt_id::{PromptId, PromptIds};
use crate::reading::Reading;

/// Identities of the prompts and images of some rows.
#[derive(Debug, Default)]
pub struct RowIds {
    prompts: Vec<PromptIds>,
    /// Each image after the index of its row, in the order of the rows.
    images: Vec<(usize, PromptId)>,
    /// The same for the prompts of the further turns at which rows are asked.
    turns: Vec<(usize, PromptId)>,
}

impl RowIds {
    /// Returns those of a dataset, with one row for a pair.
    #[must_use]
    pub fn of(dataset: &Dataset) -> Self {
        Self::of_stored(dataset, first_rows(dataset))
    }

    /// Returns those of all rows that were loaded with a dataset, also of those that a split or a mixture has left
    /// out of it.
    #[must_use]
    pub fn of_loaded(dataset: &Dataset) -> Self {
        Self::of_stored(dataset, (0..dataset.store.len()).step_by(dataset.rows_per_example))
    }

    fn of_stored(dataset: &Dataset, rows: impl Iterator<Item = usize>) -> Self {
        let mut all = Self::default();
        for row in rows {
            all.push(dataset.store.prompt_ids_of(row), dataset.store.image_ids_of(row));
        }
        all
    }

    /// Adds a row.
    pub fn push(
        &mut self,
        prompt: impl Into<PromptIds>,
        images: impl IntoIterator<Item = PromptId>,
    ) {
        let row = self.prompts.len();
        self.prompts.push(prompt.into());
        self.images.extend(images.into_iter().map(|image| (row, image)));
    }

    /// Adds the prompt of a turn to the row that is pushed next.
    pub fn push_turn(&mut self, prompt: PromptId) {
        self.turns.push((self.prompts.len(), prompt));
    }

    /// Returns whether each row has a prompt for which `is_trained` holds.
    fn have_prompts(&self, is_trained: impl Fn(PromptId) -> bool) -> Vec<bool> {
        let mut rows = Vec::from_iter(self.prompts.iter().map(|it| it.both().any(&is_trained)));
        for (row, prompt) in &self.turns {
            rows[*row] |= is_trained(*prompt);
        }
        rows
    }

    /// Iterates over all prompts and images. They can repeat.
    pub fn all(&self) -> impl Iterator<Item = PromptId> {
        self.prompts
            .iter()
            .copied()
            .flat_map(PromptIds::both)
            .chain(self.images.iter().chain(&self.turns).map(|it| it.1))
    }

    /// Returns their prompts and images that are among `trained`, which is not kept in memory.
    pub fn among(&self, trained: impl IntoIterator<Item = PromptId>) -> HashSet<PromptId> {
        let own: HashSet<PromptId> = self.all().collect();
        trained.into_iter().filter(|id| own.contains(id)).collect()
    }

    /// Returns whether each row has a prompt or an image for which `is_trained` holds.
    pub fn are_trained(&self, is_trained: impl Fn(PromptId) -> bool) -> Vec<bool> {
        let mut rows = self.have_prompts(&is_trained);
        for (row, image) in &self.images {
            rows[*row] |= is_trained(*image);
        }
        rows
    }
}

/// Returns the `rows`, which are not packed, that are not marked in the result of [`RowIds::are_trained`].
///
/// # Errors
/// If rows cannot be read back.
pub fn new_rows(rows: &Dataset, are_trained: &[bool]) -> Result<Dataset> {
    let new = (0..).zip(are_trained).filter(|(_, is_trained)| !**is_trained);
    rows.select(&new.map(|(row, _)| row).collect::<Vec<u32>>())
}

/// Iterates over all prompts and images of a dataset. They can repeat.
pub fn trained_ids(dataset: &Dataset) -> impl Iterator<Item = PromptId> {
    let images = dataset.rows_with_images().flat_map(move |row| dataset.store.image_ids_of(row));
    dataset.prompt_ids().chain(images)
}

/// Numbers of the rows that training has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overlap {
    /// Rows whose prompt is trained on.
    pub found: usize,
    /// Other rows with an image that is trained on.
    pub by_image: usize,
    /// Number of all rows.
    pub rows: usize,
    /// Whether some prompts were not compared, so that there can be more.
    pub is_partial: bool,
}

impl Overlap {
    /// Counts the `rows` that are among `trained`. Only the former are kept in memory.
    pub fn of(rows: &RowIds, trained: impl IntoIterator<Item = PromptId>) -> Self {
        let seen = rows.among(trained);
        Self::by(rows, |id| seen.contains(&id))
    }

    /// Counts the `rows` with a prompt or an image for which `is_trained` holds.
    pub fn by(rows: &RowIds, is_trained: impl Fn(PromptId) -> bool) -> Self {
        let (RowIds { prompts, images, .. }, have_prompts) = (rows, rows.have_prompts(&is_trained));
        let found = have_prompts.iter().filter(|it| **it).count();
        let others = images.chunk_by(|a, b| a.0 == b.0).filter(|it| !have_prompts[it[0].0]);
        let by_image = others.filter(|own| own.iter().any(|it| is_trained(it.1))).count();
        Self { found, by_image, rows: prompts.len(), is_partial: false }
    }

    /// Returns whether some rows were found, and others remain to be measured without them.
    #[must_use]
    pub fn leaves_new_rows(self) -> bool {
        (1..self.rows).contains(&(self.found + self.by_image))
    }

    /// Describes it for rows of a `kind`; `None` if no row was found. It is a warning unless they `are_left_out`.
    #[must_use]
    pub fn notice(self, kind: &str, are_left_out: bool) -> Option<Notice> {
        let count = self.count(kind)?;
        Some(if are_left_out {
            Notice::note(format!("{count}, and are left out of the scores"))
        } else {
            Notice::warning(format!("{count}, so the scores are better than those of new rows"))
        })
    }

    /// Describes it for rows of a `kind` that give a `measure`; `None` if no row was found.
    #[must_use]
    pub fn text(self, kind: &str, measure: &str) -> Option<String> {
        let count = self.count(kind)?;
        Some(format!(
            "{count}, so {measure} may be too good; remove these rows from one of the two sets"
        ))
    }

    fn count(self, kind: &str) -> Option<String> {
        let Self { found, by_image, rows, is_partial } = self;
        let bound = if is_partial { "at least " } else { "" };
        let by = match (found, by_image) {
            (0, 0) => return None,
            (_, 0) => "by their prompts".to_owned(),
            (0, _) => "by an image under another prompt".to_owned(),
            _ => format!("{found} by their prompts and {by_image} by an image"),
        };
        Some(format!(
            "{bound}{} of {rows} {kind} also occur in the training rows, {by}",
            found + by_image
        ))
    }
}

/// Returns a note with the number of rows of `held_out`, which is not packed, whose prompt or image
/// `train` has too; `None` if there is none.
pub(crate) fn note(train: &Dataset, held_out: &Dataset, reading: Reading) -> Option<String> {
    held_out_text(Overlap::of(&RowIds::of(held_out), trained_ids(train)), reading)
}

/// Returns the same for the images alone, where the split has said that its sides share prompts.
pub(crate) fn image_note(train: &Dataset, held_out: &Dataset, reading: Reading) -> Option<String> {
    let overlap = Overlap::of(&RowIds::of(held_out), trained_ids(train));
    held_out_text(Overlap { found: 0, ..overlap }, reading)
}

fn held_out_text(overlap: Overlap, reading: Reading) -> Option<String> {
    let measure =
        if reading.is_prompts() { "the validation reward" } else { "the validation loss" };
    overlap.text("validation rows", measure)
}
