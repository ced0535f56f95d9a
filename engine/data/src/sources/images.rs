//! Files whose rows have images, and the form in which a job gets them: a copy of the rows with content
//! references, and packs with the images beside it.

use std::path::{Path, PathBuf};

use fleetune_spec::recipe::Prompting;
use fleetune_spec::recipe::asking::prompting_of_recipe;
use fleetune_spec::{BlobHash, Recipe, progress};
use serde_json::Value;

use super::folder::DataFolder;
use super::slice;
use crate::chat::tokenizer::saved_prompting;
use crate::encoding::scan::Extent;
use crate::rows::options::FileOptions;
use crate::rows::{self, Next, RowFiles, image_keys};
use crate::stored::RowRules;
use crate::{BasicError, Result};

/// Returns the options by which a run reads its files, with the layout that it inherits from the
/// folders of its model and its adapter.
///
/// # Errors
/// If one of them has a damaged prompt format.
pub fn options_of_run(
    recipe: &Recipe,
    model: &Path,
    adapter: Option<&Path>,
) -> Result<FileOptions> {
    let prompting = prompting_over(prompting_of_recipe(recipe), model, adapter)?;
    Ok(FileOptions::of_recipe(recipe).for_layout(&prompting.layout))
}

/// Completes a way of asking by those that the folders of an adapter and of its model have saved.
///
/// # Errors
/// As [`options_of_run`].
pub fn prompting_over(own: Prompting, model: &Path, adapter: Option<&Path>) -> Result<Prompting> {
    let mut folders = adapter.into_iter().chain([model]).filter(|it| it.is_dir());
    folders.try_fold(own, |prompting, folder| Ok(prompting.over(&saved_prompting(folder)?)))
}

/// Returns whether a row of a file has an image, and opens none. A large file is parsed beyond its
/// first rows only if these have a column for images, or if a later row can have one or such a part.
///
/// # Errors
/// If the file cannot be opened.
pub fn file_has_images(path: &Path, options: &FileOptions) -> Result<bool> {
    has_images(&mut options.reader()?, path)
}

fn has_images(reader: &mut RowFiles, path: &Path) -> Result<bool> {
    let Some(columns) = reader.images.clone() else { return Ok(false) };
    let decoding = reader.with_same_encoding();
    let first_rows = Extent::FirstRows.rows_max([&path.to_owned()])?;
    let (mut count, mut has_any, mut is_expected, mut has_parts) = (0, false, false, false);
    reader.unopened_rows = u64::MAX;
    let read = rows::read(reader, path, RowRules::Current, &mut |row| {
        count += 1;
        progress::advance();
        if let Ok(row) = row {
            has_any = !columns.cells(&row.columns).is_empty();
            is_expected = is_expected || columns.are_expected(&row.columns);
            has_parts = has_parts || columns.can_have_parts(&row.columns);
        }
        // Outside files of text, all rows have the form of the first.
        let is_known = has_any
            || (first_rows == Some(count)
                && !is_expected
                && !image_keys::are_in(path, &decoding)?.unwrap_or(has_parts));
        Ok(if is_known { Next::Stop } else { Next::Row })
    });
    match read {
        // The reader that uses the rows comes to the same defect, and reports it with all others.
        Ok(_) | Err(BasicError::Input(_)) => Ok(has_any),
        Err(error) => Err(error),
    }
}

/// Returns the files that a job gets for a file of rows: the file itself, or, if it has images, a copy
/// in `folder` followed by its packs. They must keep their names, and stay in one folder.
///
/// # Errors
/// With the first row whose image cannot be used.
pub fn files_for_job(path: &Path, options: &FileOptions, folder: &Path) -> Result<Vec<PathBuf>> {
    if !file_has_images(path, options)? {
        return Ok(vec![path.to_owned()]);
    }
    let copy = slice::write(&mut options.reader()?, &[path.to_owned()], 0..u64::MAX, None, folder)?;
    match copy.fault {
        Some(error) => Err(error),
        None => Ok([vec![copy.path], copy.packs].concat()),
    }
}

/// Returns a hash of the rows of a file and of the content of their images; `None` if it has no image.
/// It is the same for the copy of [`files_for_job`].
///
/// # Errors
/// If a row cannot be read.
pub fn hash_with_images(path: &Path, options: &FileOptions) -> Result<Option<BlobHash>> {
    if !file_has_images(path, options)? {
        return Ok(None);
    }
    let mut hasher = blake3::Hasher::new();
    options.reader()?.for_each_row(path, |row| {
        hasher.update(Value::from(row.columns).to_string().as_bytes());
        progress::advance();
        Ok(Next::Row)
    })?;
    Ok(Some(BlobHash(*hasher.finalize().as_bytes())))
}

/// Fetches the file of rows `name`. If it has images, also fetches those `images` that are in
/// the folder of its paths, or below.
pub(super) fn fetch<F: DataFolder>(
    reader: &mut RowFiles,
    folder: &mut F,
    name: &str,
    images: &[String],
) -> Result<PathBuf, F::Error> {
    let path = folder.path(name)?;
    let way = reader.image_folder.clone().unwrap_or_default();
    let Some(prefix) = prefix_of(name, &way) else { return Ok(path) };
    let is_missing = |image: &&String| {
        let within = image.strip_prefix(prefix.as_str());
        within.is_some_and(|it| !path.with_file_name(&way).join(it).exists())
    };
    let missing = Vec::from_iter(images.iter().filter(is_missing));
    if !missing.is_empty() && has_images(reader, &path)? {
        for image in missing {
            folder.path(image)?;
            progress::advance();
        }
    }
    Ok(path)
}

/// Returns the beginning of the names in the folder that `way` leads to from the file `name`; `None` if
/// that is outside the data set.
fn prefix_of(name: &str, way: &str) -> Option<String> {
    let mut parts = Vec::from_iter(name.split('/'));
    parts.pop();
    for part in way.split('/') {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop()?,
            folder => parts.push(folder),
        }
    }
    parts.push("");
    (!way.starts_with('/')).then(|| parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_images_within_the_data_set_are_fetched() {
        for (way, prefix) in [
            ("", Some("train/")),
            ("./png/", Some("train/png/")),
            ("../images", Some("images/")),
            ("..", Some("")),
            ("../..", None),
            ("/images", None),
        ] {
            assert_eq!(prefix_of("train/rows.json", way).as_deref(), prefix, "{way}");
        }
    }
}
