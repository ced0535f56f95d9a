//! Files of the images that functions, programs and servers get with a request. Only the trainer has
//! them, so they travel in it.

use std::collections::BTreeMap;

use fleetune_images::image::Image;
use fleetune_shared::recipe::settings::scorer::Scorer;
use fleetune_shared::{BasicError, BlobHash, ByteSize, Notice, RewardRequest};
use serde_json::{Map, Value};

use crate::image_references::references_in;

/// Size of a request's files up to which all are sent as they are.
const BYTES_MAX: usize = 64 << 20;
/// Longest side of an image that is sent smaller.
const REDUCED_SIDE: usize = 1536;

/// The different images of a request.
pub(crate) struct ScoredImages(BTreeMap<BlobHash, Image>);

impl ScoredImages {
    /// Finds those that the prompts and columns of a request refer to.
    pub(crate) fn of(request: &RewardRequest) -> Self {
        let answers = request.answers.iter();
        let cells = answers.flat_map(|it| std::iter::once(&it.prompt).chain(it.columns.values()));
        Self(references_in(cells).into_iter().map(|(image, _)| (image.hash(), image)).collect())
    }

    /// Returns the size above which a file is sent smaller.
    fn file_bytes_max(&self) -> Option<usize> {
        let all: usize = self.0.values().map(Image::file_bytes).sum();
        if all > BYTES_MAX { Some(BYTES_MAX / self.0.len()) } else { None }
    }

    /// Returns warnings about what `scorers` do not see of them.
    pub(crate) fn warnings(&self, scorers: &[Scorer]) -> Vec<Notice> {
        let mut warnings = Vec::new();
        for scorer in scorers {
            if scorer.judge().is_some() && !self.0.is_empty() {
                warnings.push(Notice::warning(format!(
                    "{} does not see the images of the prompts; it grades by their text and the \
                     expected answer",
                    scorer.title()
                )));
            }
            if scorer.external().is_some() && self.file_bytes_max().is_some() {
                warnings.push(Notice::warning(format!(
                    "{} gets large images at no more than {REDUCED_SIDE} pixels a side where the \
                     files of one call exceed {}",
                    scorer.title(),
                    ByteSize(BYTES_MAX as u64)
                )));
            }
        }
        warnings
    }

    /// Returns their files as `data:` URLs by their hashes.
    pub(crate) fn files(&self) -> Result<Map<String, Value>, BasicError> {
        let bytes_max = self.file_bytes_max().unwrap_or(usize::MAX);
        let mut files = Map::new();
        for (hash, image) in &self.0 {
            let url = data_url(image, bytes_max).map_err(BasicError::Input)?;
            files.insert(hash.to_string(), url.into());
        }
        Ok(files)
    }
}

fn data_url(image: &Image, bytes_max: usize) -> Result<String, String> {
    if image.file_bytes() <= bytes_max {
        return image.to_data_url();
    }
    Image::of_bytes(image.thumbnail(REDUCED_SIDE)?)?.to_data_url()
}
