//! Search for the folder with the images that a file of rows names, as a value for `image_folder`.

use std::cmp::Reverse;
use std::io::ErrorKind;
use std::path::Path;

use fleetune_images::formats::is_image_file;
use serde_json::Value;

use crate::literal::parse_literal;
use crate::rows::Next;
use crate::rows::image_cells::folder_of;
use crate::rows::image_columns::{FOLDER, HASH};
use crate::rows::options::FileOptions;
use crate::{BasicError, Result};

/// Number of the first rows that are read.
const ROWS_MAX: usize = 200;
/// Number of the first paths that are looked for.
const PATHS_MAX: usize = 20;
/// Most subfolders of a folder that is searched. One with more is not that of a single data set.
const SUBFOLDERS_MAX: usize = 64;

/// Returns [`image_folders`] for the paths in any column of a file's first rows; none if `options`
/// name a folder.
///
/// # Errors
/// If the file or a folder cannot be read.
pub fn image_folders_of(file: &Path, options: &FileOptions) -> Result<Vec<String>> {
    if options.image_folder.is_some() {
        return Ok(Vec::new());
    }
    let (mut reader, mut paths, mut rows) = (options.reader()?, Vec::new(), 0);
    reader.unopened_rows = u64::MAX;
    let read = reader.for_each_row(file, |row| {
        row.columns.values().for_each(|cell| add_paths(cell, &mut paths));
        rows += 1;
        Ok(if rows < ROWS_MAX && paths.len() < PATHS_MAX { Next::Row } else { Next::Stop })
    });
    match read {
        // The reader that uses the rows reports a defect of theirs.
        Ok(_) | Err(BasicError::Input(_)) => {
            image_folders(file, &Vec::from_iter(paths.iter().map(String::as_str)))
        }
        Err(error) => Err(error),
    }
}

fn add_paths(cell: &Value, paths: &mut Vec<String>) {
    match cell {
        Value::String(text) if is_image_file(text.trim()) && !text.contains("://") => {
            paths.push(text.trim().replace('\\', "/"));
        }
        // A list in a table is text.
        Value::String(text) if text.starts_with('[') => {
            if let Ok(list @ Value::Array(_)) = parse_literal(text) {
                add_paths(&list, paths);
            }
        }
        Value::Array(all) => all.iter().for_each(|it| add_paths(it, paths)),
        // Beside the content of an image or its folder, a path is only a name.
        Value::Object(keys) if ["bytes", HASH, FOLDER].iter().all(|key| cell[*key].is_null()) => {
            keys.values().for_each(|it| add_paths(it, paths));
        }
        _ => {}
    }
}

/// Returns the folders that have at least half of `paths`, relative to `file` and the best first; none
/// if its own folder has one of them. Two levels below that folder are searched, or else two below its
/// parent.
///
/// # Errors
/// If a folder cannot be listed, unless it is closed to the user.
pub fn image_folders(file: &Path, paths: &[&str]) -> Result<Vec<String>> {
    let own = folder_of(file);
    let paths = &paths[..paths.len().min(PATHS_MAX)];
    let count = |way: &str| paths.iter().filter(|it| own.join(way).join(it).is_file()).count();
    if paths.is_empty() || count("") > 0 {
        return Ok(Vec::new());
    }
    for start in ["", "../"] {
        let mut ways = vec![start.to_owned()];
        for child in subfolders(own, start)? {
            ways.extend(subfolders(own, &child)?);
            ways.push(child);
        }
        ways.retain(|way| 2 * count(way) >= paths.len());
        ways.sort_by_cached_key(|way| (Reverse(count(way)), way.matches('/').count()));
        if !ways.is_empty() {
            return Ok(ways.iter().map(|way| way.trim_end_matches('/').to_owned()).collect());
        }
    }
    Ok(Vec::new())
}

/// Returns the sorted ways from `base` to the visible folders in `way`. Each ends with a slash.
fn subfolders(base: &Path, way: &str) -> Result<Vec<String>> {
    let folder = base.join(way);
    let io = |error| BasicError::io(&folder, error);
    let entries = match std::fs::read_dir(&folder) {
        Err(it) if matches!(it.kind(), ErrorKind::PermissionDenied | ErrorKind::NotFound) => {
            return Ok(Vec::new());
        }
        entries => entries.map_err(io)?,
    };
    let mut ways = Vec::new();
    for entry in entries {
        let entry = entry.map_err(io)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !name.starts_with('.') && !is_image_file(&name) && entry.path().is_dir() {
            ways.push(format!("{way}{name}/"));
        }
        if ways.len() > SUBFOLDERS_MAX {
            return Ok(Vec::new());
        }
    }
    ways.sort();
    Ok(ways)
}
