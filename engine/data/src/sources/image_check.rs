//! Decoding of all images of some files, so that a damaged one stops a run before it begins.

use std::collections::HashSet;
use std::path::PathBuf;

use fleetune_images::internal::Image;
use fleetune_spec::internal::abridged;
use fleetune_spec::phase::Phase;
use rayon::prelude::*;

use super::images::file_has_images;
use crate::encoding::scan::{PROBLEMS_MAX, list_problems};
use crate::rows::Next;
use crate::rows::image_columns::image_of;
use crate::rows::options::FileOptions;
use crate::{BasicError, Result};

/// Most characters of an image's path in a message.
const PATH_CHARS_MAX: usize = 100;

/// Decodes each distinct image of the rows in `files`, in parallel.
///
/// # Errors
/// With the rows and the files of the images that are missing, too large or damaged. Also if a file with
/// images has a row that cannot be read.
pub fn check_images(files: &[PathBuf], options: &FileOptions) -> Result<()> {
    let (images, mut problems) = distinct_images(files, options)?;
    let phase = Phase::begin("checking images", images.len());
    let check = |(name, image): &(String, Image)| {
        let verdict = image.check();
        phase.advance();
        verdict.err().map(|why| format!("{name}: {why}"))
    };
    problems.par_extend(images.par_iter().filter_map(check));
    problems.truncate(PROBLEMS_MAX);
    if problems.is_empty() { Ok(()) } else { Err(BasicError::input(list_problems(&problems))) }
}

/// Images, each named by its first row and its path.
type NamedImages = Vec<(String, Image)>;

/// Returns the images whose headers are sound, and the problems of the others.
fn distinct_images(files: &[PathBuf], options: &FileOptions) -> Result<(NamedImages, Vec<String>)> {
    let phase = Phase::begin("finding images", 0);
    let mut seen = HashSet::new();
    let mut images = Vec::new();
    let mut problems = Vec::new();
    for path in files {
        if !file_has_images(path, options)? {
            continue;
        }
        options.reader()?.for_each_row(path, |row| {
            for cell in options.images.cells(&row.columns) {
                match image_of(cell) {
                    Ok(image) if seen.insert(image.hash()) => {
                        let written = cell["path"].as_str();
                        let file = written.map(|it| format!(" `{}`", abridged(it, PATH_CHARS_MAX)));
                        let name = format!("{}: image{}", row.place, file.unwrap_or_default());
                        images.push((name, image));
                    }
                    Ok(_) => {}
                    Err(why) => problems.push(format!("{}: {why}", row.place)),
                }
            }
            phase.advance();
            Ok(if problems.len() < PROBLEMS_MAX { Next::Row } else { Next::Stop })
        })?;
    }
    Ok((images, problems))
}
