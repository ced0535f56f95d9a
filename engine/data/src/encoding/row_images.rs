//! Images of stored rows. Their places among the tokens are in a temporary file, and their bytes stay
//! where the data has them. Memory has only an offset for each row with images, and their ids.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fleetune_images::known;
use fleetune_spec::vision::ImageProcessor;

use super::prompt_id::PromptId;
use crate::batch::TokenRow;
use crate::stored_tokens::StoredImages;
use crate::tokens::Tokens;
use crate::{BasicError, Result};

/// One JSON entry for each row with images: its place in the data, and its [`StoredImages`].
#[derive(Debug)]
pub(super) struct RowImages {
    file: File,
    /// Folder of the file, which has no name.
    folder: PathBuf,
    processor: Arc<ImageProcessor>,
    /// Index of each row with images and the end of its entry, in ascending order.
    ends: Vec<(usize, u64)>,
    /// Index of its row and identity of each image, in the order of the rows.
    ids: Vec<(usize, PromptId)>,
}

impl RowImages {
    /// Creates an empty store for images that `processor` sees.
    pub(super) fn new(folder: &Path, processor: Arc<ImageProcessor>) -> Result<Self> {
        let file = tempfile::tempfile_in(folder).map_err(|e| BasicError::io(folder, e))?;
        Ok(Self { file, folder: folder.to_owned(), processor, ends: Vec::new(), ids: Vec::new() })
    }

    /// Adds the images of the row with this `index`, which is the highest so far.
    pub(super) fn push(&mut self, index: usize, row: &TokenRow, place: &str) -> Result<()> {
        // An image of a `data:` URL may be only in memory so far.
        for image in row.images().map(|it| it.image()) {
            if known::get(&image.hash()).is_none() {
                let added = image.bytes().and_then(|bytes| known::add_bytes(&bytes));
                added.map_err(BasicError::Machine)?;
            }
        }
        let start = self.ends.last().map_or(0, |(_, end)| *end);
        let entry = serde_json::to_vec(&(place, StoredImages::of(row)));
        let entry = entry.map_err(|e| self.to_error(e.into()))?;
        self.file.write_all_at(&entry, start).map_err(|e| self.to_error(e))?;
        self.ends.push((index, start + entry.len() as u64));
        self.ids.extend(row.images().map(|it| (index, PromptId::of_image(it.image()))));
        Ok(())
    }

    pub(super) fn ids_of(&self, row: usize) -> impl Iterator<Item = PromptId> {
        let first = self.ids.partition_point(|it| it.0 < row);
        self.ids[first..].iter().take_while(move |it| it.0 == row).map(|it| it.1)
    }

    pub(super) fn has(&self, row: usize) -> bool {
        self.entry_of(row).is_some()
    }

    /// Reads the place and the images of a row, if it has any.
    pub(super) fn read(&self, row: usize) -> Result<Option<(String, Tokens<()>)>> {
        let Some(bytes) = self.entry_of(row) else { return Ok(None) };
        let mut entry = vec![0; (bytes.end - bytes.start) as usize];
        self.file.read_exact_at(&mut entry, bytes.start).map_err(|e| self.to_error(e))?;
        let (place, images): (String, StoredImages) =
            serde_json::from_slice(&entry).map_err(|e| self.to_error(e.into()))?;
        let images = images.restore(&self.processor);
        let images = images.map_err(|why| BasicError::machine(format!("{place}: {why}")))?;
        Ok(Some((place, images)))
    }

    fn entry_of(&self, row: usize) -> Option<Range<u64>> {
        let at = self.ends.binary_search_by_key(&row, |(row, _)| *row).ok()?;
        Some(at.checked_sub(1).map_or(0, |before| self.ends[before].1)..self.ends[at].1)
    }

    fn to_error(&self, error: io::Error) -> BasicError {
        BasicError::io(&self.folder, error)
    }
}
