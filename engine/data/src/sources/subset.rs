//! A file, a folder or the matches of a pattern within a repository.

use std::path::PathBuf;

use super::DataFolder;
use super::card::matching;
use crate::{BasicError, Result};

/// Part of another [`DataFolder`], as `data_dir` and `data_files` of `load_dataset` choose it.
#[derive(Debug)]
pub struct Subset<F> {
    whole: F,
    /// Folder that the names are relative to, with its slash.
    prefix: String,
    names: Vec<String>,
    is_one_split: bool,
}

impl<F: DataFolder> Subset<F> {
    /// Chooses `path` within `whole`; all of it if the path is empty.
    ///
    /// # Errors
    /// If the path is neither a folder nor a pattern that matches a file of rows.
    pub fn new(whole: F, path: &str, title: &str) -> Result<Self> {
        let prefix = if path.is_empty() { String::new() } else { format!("{path}/") };
        let within = whole.names().iter().filter_map(|name| name.strip_prefix(&prefix));
        let names: Vec<String> = within.map(str::to_owned).collect();
        if path.is_empty() || !names.is_empty() {
            return Ok(Self { whole, prefix, names, is_one_split: false });
        }
        let refuse = |why: String| BasicError::input(format!("{title}: {why}"));
        let names = match whole.names().iter().find(|name| *name == path) {
            Some(name) => vec![name.clone()],
            None => matching(whole.names(), path).map_err(refuse)?,
        };
        if names.is_empty() {
            return Err(refuse("the repository has no such folder or file of rows".into()));
        }
        Ok(Self { whole, prefix: String::new(), names, is_one_split: true })
    }
}

impl<F: DataFolder> DataFolder for Subset<F> {
    type Error = F::Error;

    fn names(&self) -> &[String] {
        &self.names
    }

    fn path(&mut self, name: &str) -> Result<PathBuf, F::Error> {
        self.whole.path(&format!("{}{name}", self.prefix))
    }

    fn is_one_split(&self) -> bool {
        self.is_one_split
    }
}
