//! Decoding of all images of some files, so that a damaged one stops a run before it begins.

use std::collections::{BTreeMap, HashSet};
use std::path::PathBuf;

use fleetune_images::image::Image;
use fleetune_images::loss::Loss;
use fleetune_spec::BlobHash;
use fleetune_spec::abridge::abridged;
use fleetune_spec::phase::Phase;
use rayon::prelude::*;
use serde_json::Value;

use super::images::file_has_images;
use crate::encoding::scan::{PROBLEMS_MAX, list_problems};
use crate::rows::Next;
use crate::rows::image_columns::image_of;
use crate::rows::options::FileOptions;
use crate::{BasicError, Result};

/// Most characters of an image's path in a message.
const PATH_CHARS_MAX: usize = 100;

/// Distinct images that wait to be decoded.
#[derive(Debug, Default)]
pub struct ImageCheck {
    seen: HashSet<BlobHash>,
    /// Each image is named by its first row and its path.
    images: Vec<(String, Image)>,
    problems: Vec<String>,
}

impl ImageCheck {
    /// Adds the image that `cell` refers to in the row at `place`.
    pub fn add(&mut self, place: &str, image: Image, cell: &Value) {
        if self.seen.insert(image.hash()) {
            let name = match cell["path"].as_str() {
                // In a folder of images, the file is the row.
                Some(path) if path == place => place.to_owned(),
                Some(path) => format!("{place}: image `{}`", abridged(path, PATH_CHARS_MAX)),
                None => format!("{place}: image"),
            };
            self.images.push((name, image));
        }
    }

    /// Decodes the images in parallel, and returns a warning for each kind of content that they lose.
    ///
    /// # Errors
    /// With the rows and the files of those that cannot be used.
    pub fn finish(self) -> Result<Vec<String>> {
        let Self { images, mut problems, .. } = self;
        let phase = Phase::begin("checking images", images.len());
        let check = |(name, image): &(String, Image)| {
            let verdict = image.check();
            phase.advance();
            verdict.map_err(|why| format!("{name}: {why}"))
        };
        let verdicts: Vec<Result<Vec<Loss>, String>> = images.par_iter().map(check).collect();
        let mut lost: BTreeMap<Loss, (&str, usize)> = BTreeMap::new();
        for ((name, _), verdict) in images.iter().zip(verdicts) {
            match verdict {
                Ok(losses) => {
                    for loss in losses {
                        lost.entry(loss).or_insert((name.as_str(), 0)).1 += 1;
                    }
                }
                Err(problem) => problems.push(problem),
            }
        }
        problems.truncate(PROBLEMS_MAX);
        if !problems.is_empty() {
            return Err(BasicError::input(list_problems(&problems)));
        }
        Ok(lost.into_iter().map(|(loss, (first, count))| warning(loss, first, count)).collect())
    }
}

fn warning(loss: Loss, first: &str, count: usize) -> String {
    let (effect, remedy) = loss.effect_and_remedy();
    let noun = if count == 1 { "image" } else { "images" };
    format!("in {count} {noun}, {effect} (first: {first}); {remedy}")
}

/// Decodes each distinct image of the rows in `files`, and returns the warnings about them.
///
/// # Errors
/// With the rows and the files of the images that are missing, too large or damaged. Also if a file with
/// images has a row that cannot be read.
pub fn check_images(files: &[PathBuf], options: &FileOptions) -> Result<Vec<String>> {
    distinct_images(files, options)?.finish()
}

/// Returns the images whose headers are sound, with the problems of the others.
fn distinct_images(files: &[PathBuf], options: &FileOptions) -> Result<ImageCheck> {
    let phase = Phase::begin("finding images", 0);
    let mut check = ImageCheck::default();
    for path in files {
        if !file_has_images(path, options)? {
            continue;
        }
        options.reader()?.for_each_row(path, |row| {
            for cell in options.images.cells(&row.columns) {
                match image_of(cell) {
                    Ok(image) => check.add(&row.place, image, cell),
                    Err(why) => check.problems.push(format!("{}: {why}", row.place)),
                }
            }
            phase.advance();
            Ok(if check.problems.len() < PROBLEMS_MAX { Next::Row } else { Next::Stop })
        })?;
    }
    Ok(check)
}
