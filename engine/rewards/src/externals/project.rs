//! A user's Python file with all that travels with it: the modules that it imports, and its `files`.
//!
//! In a job and in a local run, the working folder stands for the recipe's folder, and each file keeps
//! its path from there. A Python file outside the recipe's folder brings its own folder to the same place.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fmt::Display;
use std::fs;
use std::io::ErrorKind::{InvalidFilename, NotFound};
use std::path::{Component, Path, PathBuf};

use fleetune_spec::abridge::abridged;
use fleetune_spec::python_part::PythonPart;
use fleetune_spec::recipe::reward::PythonFunction;
use fleetune_spec::recipe::settings::user_code::named_files;
use fleetune_spec::{BasicError, ByteSize, Notice};

use super::python::PythonFile;
use super::source::{Import, Source};
use crate::sandbox::parts::{Parts, excess};

const PACKAGE_FILE: &str = "__init__.py";
/// Ends of the names of the files in which SQLite keeps a part of a database's state.
const JOURNALS: [&str; 2] = ["-wal", "-journal"];

/// Python file of rewards, scorers or tools, as this machine has it. Its paths are absolute.
#[derive(Clone, Debug)]
pub struct PythonProject {
    /// Path as the recipe has it.
    file: String,
    main: PathBuf,
    /// Folders that the working folder of a job stands for.
    roots: Vec<PathBuf>,
    functions: BTreeSet<String>,
    /// Python code, with the main file.
    modules: BTreeMap<PathBuf, Source>,
    /// Files that `files` names.
    data: BTreeSet<PathBuf>,
}

/// String in a module that names a file.
struct Mention {
    module: String,
    /// Path that the file would have in the working folder.
    place: String,
    is_absolute: bool,
    travels: bool,
}

impl PythonProject {
    /// Finds what belongs to the `file` of some of `functions`, whose recipe is in `folder`.
    ///
    /// # Errors
    /// [`BasicError::Input`] if `file` is missing, or an entry of `files` cannot travel.
    pub fn find<'a>(
        file: &str,
        functions: impl IntoIterator<Item = &'a PythonFunction>,
        folder: &Path,
    ) -> Result<Self, BasicError> {
        let functions = Vec::from_iter(functions.into_iter().filter(|it| it.file == file));
        PythonFile::read(file, &folder.join(file))?;
        let real = |path: PathBuf| path.canonicalize().map_err(|it| BasicError::io(&path, it));
        // As for a script, Python looks for modules beside the target of a link.
        let main = real(folder.join(file))?;
        let mut roots = vec![real(Path::new(".").join(folder))?];
        if !main.starts_with(&roots[0]) {
            roots.push(parent(&main).into());
        }
        let mut project = Self {
            file: file.into(),
            main,
            roots,
            functions: functions.iter().map(|it| it.name.clone()).collect(),
            modules: BTreeMap::new(),
            data: BTreeSet::new(),
        };
        project.add_data(&named_files(functions, file))?;
        project.add_modules()?;
        Ok(project)
    }

    /// Returns the path of its file as the recipe has it.
    #[must_use]
    pub fn script(&self) -> &str {
        &self.file
    }

    /// Returns the path of its file on this machine.
    #[must_use]
    pub fn main(&self) -> &Path {
        &self.main
    }

    /// Returns its folders and the real paths of its data, as `on_copies.py` reads them.
    pub(super) fn plan(&self) -> std::io::Result<serde_json::Value> {
        let text = |path: &Path| path.to_string_lossy().into_owned();
        let originals = self.data.iter().map(|path| Ok(text(&path.canonicalize()?)));
        let originals = originals.collect::<std::io::Result<Vec<_>>>()?;
        let roots = Vec::from_iter(self.roots.iter().map(|root| text(root)));
        Ok(serde_json::json!({"roots": roots, "originals": originals}))
    }

    /// Iterates over all its files on this machine.
    fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.data.iter().chain(self.modules.keys().filter(|it| !self.data.contains(*it)))
    }

    /// Refuses a function that the file cannot have.
    ///
    /// # Errors
    /// [`BasicError::Input`] with its name.
    pub fn check_functions(&self) -> Result<(), BasicError> {
        match self.functions.iter().find(|it| !self.modules[&self.main].may_define(it)) {
            Some(name) => Err(BasicError::input(format!("{} has no function `{name}`", self.file))),
            None => Ok(()),
        }
    }

    /// Returns the working folder of a job in the order of its paths; nothing if the file is alone.
    ///
    /// # Errors
    /// [`BasicError::Input`] if two files would have the same path there; [`BasicError::Io`] if one
    /// cannot be read.
    pub fn parts(&self) -> Result<Parts, BasicError> {
        if self.data.is_empty() && self.modules.len() == 1 {
            return Ok(Parts::new());
        }
        let mut by_place = BTreeMap::new();
        for path in self.paths() {
            for place in self.places(path) {
                let place = place.to_string_lossy().into_owned();
                if let Some(other) = by_place.insert(place, path.clone()) {
                    let why = format!("and {} have one path in a job; rename one", other.display());
                    return Err(self.refusal(path, why));
                }
            }
        }
        for path in &self.data {
            for (end, journal) in journals_of(path)? {
                for place in self.places(path) {
                    let place = format!("{}{end}", place.display());
                    by_place.entry(place).or_insert_with(|| journal.clone());
                }
            }
        }
        let part = |(place, path): (String, PathBuf)| {
            (PythonPart { place, is_main: path == self.main }, path)
        };
        Ok(by_place.into_iter().map(part).collect())
    }

    /// Returns what a submission says: the files that travel, and those that may be forgotten.
    ///
    /// # Errors
    /// [`BasicError::Input`] if a job cannot take them.
    pub fn submission_notices(&self) -> Result<Vec<Notice>, BasicError> {
        let parts = self.parts()?;
        let bytes = parts.iter().map(|(_, path)| size_of_file(path));
        let bytes = bytes.sum::<Result<u64, BasicError>>()?;
        if let Some(excess) = excess(parts.len(), bytes) {
            return Err(BasicError::input(format!(
                "{} has {excess} with its modules and `files`; have the agent's owner install \
                 large packages",
                self.file
            )));
        }
        let mut notices = Vec::new();
        let others = parts.iter().filter(|(part, _)| !part.is_main);
        let others = Vec::from_iter(others.map(|(part, _)| part.place.as_str()));
        if !others.is_empty() {
            let list = abridged(&others.join(", "), 400);
            let size = format!("{} files, {}", parts.len(), ByteSize(bytes));
            notices.push(Notice::note(format!("{} travels with {list} ({size})", self.file)));
        }
        let doubts = self.absolute_paths().into_iter().chain(self.forgotten_files());
        notices.extend(doubts.map(Notice::warning));
        Ok(notices)
    }

    /// Describes the files that the code seems to read, and that its working folder lacks.
    pub(super) fn forgotten_files(&self) -> BTreeSet<String> {
        let is_forgotten = |it: &Mention| !it.is_absolute && !it.travels;
        let text = |Mention { module, place, .. }| {
            format!(
                "{module} names `{place}`, which its working folder lacks; if it reads that file, \
                 add it to `files` beside `python`"
            )
        };
        self.mentions().into_iter().filter(is_forgotten).map(text).collect()
    }

    /// Describes the files that the code finds only on this machine.
    fn absolute_paths(&self) -> BTreeSet<String> {
        let text = |Mention { module, place, .. }| {
            format!(
                "{module} has an absolute path to `{place}`, which is wrong in a job; write a \
                 relative one"
            )
        };
        self.mentions().into_iter().filter(|it| it.is_absolute).map(text).collect()
    }

    /// Returns the strings of the code that name a file in the project's folders.
    fn mentions(&self) -> Vec<Mention> {
        let mut mentions = Vec::new();
        for (module, source) in &self.modules {
            let name = module.file_name().unwrap_or_default().to_string_lossy();
            for text in &source.texts {
                // SQLite also takes a URI.
                let written = text.strip_prefix("file:").and_then(|it| it.split('?').next());
                let written = Path::new(written.unwrap_or(text));
                for folder in [self.roots[0].as_path(), parent(module)] {
                    let path = normalized(&folder.join(written));
                    let Some(place) = self.places(&path).next() else { continue };
                    // A pattern such as `lib/*.py` names files too.
                    let is_pattern =
                        || written.to_string_lossy().contains("/*") && parent(&path).is_dir();
                    if place.iter().any(is_left_out) || !(path.is_file() || is_pattern()) {
                        continue;
                    }
                    mentions.push(Mention {
                        module: name.to_string(),
                        place: place.display().to_string(),
                        is_absolute: written.is_absolute(),
                        travels: match path.is_file() {
                            true => self.paths().any(|it| *it == path),
                            false => self.paths().any(|it| it.starts_with(parent(&path))),
                        },
                    });
                }
            }
        }
        mentions
    }

    /// Iterates over the paths that a file has in the working folder of a job.
    fn places<'a>(&'a self, path: &'a Path) -> impl Iterator<Item = &'a Path> {
        self.roots.iter().filter_map(move |root| path.strip_prefix(root).ok())
    }

    fn refusal(&self, path: &Path, why: impl Display) -> BasicError {
        BasicError::input(format!("`files` of {}: {} {why}", self.file, path.display()))
    }

    /// Adds the files and folders that are named. Ends as soon as they exceed a limit.
    fn add_data(&mut self, names: &BTreeSet<&str>) -> Result<(), BasicError> {
        let named = BTreeSet::from_iter(names.iter().map(|it| normalized(&self.roots[0].join(it))));
        let mut bytes = 0;
        for top in &named {
            let Some(place) = self.places(top).next() else {
                let why = "is outside the recipe's folder; put it there, or a link to it";
                return Err(self.refusal(top, why));
            };
            if place.iter().any(is_left_out) {
                return Err(self.refusal(top, "is hidden or a cache, and never travels; rename it"));
            }
            let mut left = vec![top.clone()];
            while let Some(path) = left.pop() {
                let meta = fs::metadata(&path)
                    .map_err(|error| self.refusal(&path, format!("cannot be read: {error}")))?;
                if meta.is_dir() {
                    left.extend(self.entries(&path, &named)?);
                } else if !meta.is_file() || path.to_str().is_none() {
                    return Err(self.refusal(&path, "is no regular file with a name in UTF-8"));
                } else if self.data.insert(path) {
                    bytes += meta.len();
                }
                if let Some(excess) = excess(self.data.len(), bytes) {
                    return Err(self.refusal(top, format!("makes {excess}; name less")));
                }
            }
            if !self.data.iter().any(|it| it.starts_with(top)) {
                return Err(self.refusal(top, "has no files, and an empty folder does not travel"));
            }
        }
        Ok(())
    }

    /// Returns what travels of a folder. A link must be among the paths that are `named`.
    fn entries(
        &self,
        folder: &Path,
        named: &BTreeSet<PathBuf>,
    ) -> Result<Vec<PathBuf>, BasicError> {
        let failed = |error| BasicError::io(folder, error);
        let mut paths = Vec::new();
        for entry in fs::read_dir(folder).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            if is_left_out(&entry.file_name()) {
                continue;
            }
            let path = entry.path();
            if entry.file_type().map_err(failed)?.is_symlink() && !named.contains(&path) {
                return Err(self.refusal(&path, "is a link; name it too, to send its target"));
            }
            paths.push(path);
        }
        Ok(paths)
    }

    /// Adds the main file, the code among the data, and all that they import from its folder.
    fn add_modules(&mut self) -> Result<(), BasicError> {
        let home = parent(&self.main).to_owned();
        let code = self.data.iter().filter(|it| it.extension().is_some_and(|it| it == "py"));
        let mut left = Vec::from_iter(code.chain([&self.main]).cloned());
        while let Some(path) = left.pop() {
            if self.modules.contains_key(&path) {
                continue;
            }
            let bytes = fs::read(&path).map_err(|error| BasicError::io(&path, error))?;
            let mut source = Source::read(&String::from_utf8_lossy(&bytes));
            // `from package import *` imports the submodules that this lists.
            if path.ends_with(PACKAGE_FILE) && source.names.contains("__all__") {
                let names = source.texts.iter().cloned().collect();
                source.imports.push(Import { level: 1, module: Vec::new(), names });
            }
            for import in &source.imports {
                let start = match import.level {
                    0 => Some(home.as_path()),
                    level => path.ancestors().nth(level),
                };
                if let Some(start) = start.filter(|it| it.starts_with(&home)) {
                    add_imported(start, import, &mut left);
                }
            }
            self.modules.insert(path, source);
        }
        Ok(())
    }
}

/// Returns the journals of a database, each with the end of its name. Without its journals, a copy would lack
/// committed rows or have half a transaction. SQLite puts them beside the target of a link.
fn journals_of(database: &Path) -> Result<Vec<(&'static str, PathBuf)>, BasicError> {
    let target = database.canonicalize().map_err(|error| BasicError::io(database, error))?;
    let mut journals = Vec::new();
    for end in JOURNALS {
        let mut journal = target.clone();
        journal.as_mut_os_string().push(end);
        match fs::metadata(&journal) {
            Ok(meta) if meta.is_file() && meta.len() > 0 => journals.push((end, journal)),
            Err(error) if !matches!(error.kind(), NotFound | InvalidFilename) => {
                return Err(BasicError::io(&journal, error));
            }
            _ => {}
        }
    }
    Ok(journals)
}

/// Adds the files below `start` that an import runs.
fn add_imported(start: &Path, import: &Import, files: &mut Vec<PathBuf>) {
    let mut package = start.to_owned();
    for name in &import.module {
        let Some(inner) = add_module(&package, name, files) else { return };
        package = inner;
    }
    for name in &import.names {
        add_module(&package, name, files);
    }
}

/// Adds the file of the module `name` in `folder`, and returns its folder if it is a package. As in
/// Python, a package hides a module, and a module hides a folder without `__init__.py`.
fn add_module(folder: &Path, name: &str, files: &mut Vec<PathBuf>) -> Option<PathBuf> {
    if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '-')) {
        return None;
    }
    let package = folder.join(name);
    let module = package.with_extension("py");
    if package.join(PACKAGE_FILE).is_file() {
        files.push(package.join(PACKAGE_FILE));
    } else if module.is_file() {
        files.push(module);
        return None;
    }
    package.is_dir().then_some(package)
}

pub(super) fn is_left_out(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b".") || name == "__pycache__"
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn size_of_file(path: &Path) -> Result<u64, BasicError> {
    fs::metadata(path).map(|it| it.len()).map_err(|error| BasicError::io(path, error))
}

/// Removes `.` and `..` from an absolute path, without following links.
fn normalized(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for component in path.components() {
        match component {
            Component::ParentDir => _ = plain.pop(),
            other => plain.push(other),
        }
    }
    plain
}
