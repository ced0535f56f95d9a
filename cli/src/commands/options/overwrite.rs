//! The one rule for a command that writes a file or a folder which the user names.
//!
//! ```text
//!   path + inputs ──look──▶ Found ──decide──▶ a refusal, before the work begins, or
//!                                             an output, which keeps what it replaces in .earlier
//! ```

mod contents;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use clap::Args;
use fleetune_shared::Artifact;
use fleetune_shared::result_files::RESULTS_FILE;

use self::contents::{Contents, LOGS, Weights};
use super::earlier::{Earlier, unshare};
use crate::Failure;
use crate::fleet::{PulledFolder, if_present};
use crate::output::Output;

/// Inputs of a command that reads no file.
pub(crate) const NO_INPUTS: [&Path; 0] = [];

#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct OverwriteArgs {
    /// Replace what the output's path holds, and keep no copy in .earlier
    ///
    /// Without this flag, the command keeps the files that it changes in `.earlier/1`, `.earlier/2`
    /// and so on, and says so. It refuses to write into a folder that it reads, or over a model that
    /// Fleetune did not write. Even with this flag, it replaces no file that you name as an input,
    /// such as its rows.
    ///
    /// `.earlier` is within an output that is a folder, and beside one that is a file. Only you
    /// remove it, so give this flag in a script that writes large models in a loop. From 1 GiB on,
    /// its size is printed with `--output quiet` too. A folder `.earlier/partial-…` is an
    /// interrupted copy, which you can remove.
    #[arg(long, aliases = ["force", "overwrite-output-dir", "overwrite_output_dir"])]
    pub(crate) overwrite: bool,
}

/// Kind of content that an output would replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    /// Nothing, or files of which a copy is enough.
    Replaceable,
    /// A file that the command reads.
    InputFile,
    /// A model or an adapter that the command reads.
    InputFolder,
    /// A file of any model.
    ModelFile,
    ForeignModel,
    ForeignCheckpoints,
    /// A file that is written once, and that the user then edits.
    Edited,
}

/// Returns whether an output keeps a copy of what it has found, or refuses the output.
fn decide(found: Found, overwrite: bool, flag: &str, path: &Path) -> Result<bool, Failure> {
    let path = path.display();
    let why = match found {
        Found::InputFile => {
            let why = "the command also reads that file, and would overwrite it";
            return Err(Failure::usage(&format!("{flag} {path}: {why}")).hint("name another path"));
        }
        _ if overwrite => return Ok(false),
        Found::Replaceable => return Ok(true),
        Found::InputFolder => "holds a model or an adapter that the command also reads",
        Found::ModelFile => "is a file of a model",
        Found::ForeignModel => "holds a model that Fleetune did not write",
        Found::ForeignCheckpoints => "holds checkpoints that Fleetune did not write",
        Found::Edited => "exists",
    };
    Err(Failure::new("refused", format!("{path} {why}"))
        .hint(format!("name another path with {flag}, or replace it with --overwrite")))
}

impl OverwriteArgs {
    /// Returns the file `path`, which `flag` names, as the output of a command that reads `inputs`.
    pub(crate) fn file(
        self,
        flag: &str,
        path: &Path,
        inputs: impl IntoIterator<Item = impl AsRef<Path>>,
    ) -> Result<FileOutput, Failure> {
        self.file_with(flag, path, &Inputs::of(inputs), Found::Replaceable)
    }

    /// Returns the output for a file that users edit, such as a recipe. The file must not exist yet.
    pub(crate) fn new_file(
        self,
        flag: &str,
        path: &Path,
        inputs: impl IntoIterator<Item = impl AsRef<Path>>,
    ) -> Result<FileOutput, Failure> {
        self.file_with(flag, path, &Inputs::of(inputs), Found::Edited)
    }

    fn file_with(
        self,
        flag: &str,
        path: &Path,
        inputs: &Inputs,
        existing: Found,
    ) -> Result<FileOutput, Failure> {
        let target = followed(path);
        let found = if inputs.has(&target) {
            Found::InputFile
        } else if if_present(path, target.symlink_metadata())?.is_none() {
            Found::Replaceable
        } else if is_model_file(path)? || is_model_file(&target)? {
            Found::ModelFile
        } else {
            existing
        };
        let keeps = decide(found, self.overwrite, flag, path)?;
        Ok(FileOutput { target: (!is_stream(path)).then_some(target), keeps })
    }

    /// Returns the folder of `--out` as the place for the result of a command that reads `inputs`.
    pub(crate) fn folder(
        self,
        path: &Path,
        inputs: impl IntoIterator<Item = impl AsRef<Path>>,
    ) -> Result<FolderOutput, Failure> {
        self.folder_with(path, &Inputs::of(inputs), false)
    }

    /// Returns the output folder of a training, which also writes and removes checkpoints there.
    pub(crate) fn folder_of_run(
        self,
        path: &Path,
        inputs: impl IntoIterator<Item = impl AsRef<Path>>,
    ) -> Result<FolderOutput, Failure> {
        self.folder_with(path, &Inputs::of(inputs), true)
    }

    fn folder_with(
        self,
        path: &Path,
        inputs: &Inputs,
        has_checkpoints: bool,
    ) -> Result<FolderOutput, Failure> {
        let target = followed(path);
        if target.is_file() {
            let message = format!("--out {}: is a file, expected a folder", path.display());
            return Err(Failure::usage(&message).hint("name another path"));
        }
        let contents = Contents::read(&target)?;
        // Only a pull writes these two, and it reads no file.
        let is_pulled =
            |name: &Path| [Artifact::ANSWERS, RESULTS_FILE].map(Path::new).contains(&name);
        let read = contents.replaceable().into_iter().filter(|name| !is_pulled(name));
        let read = read.map(|name| target.join(name)).find(|file| inputs.has(file));
        let reads_checkpoint = has_checkpoints && contents.checkpoints().any(|it| inputs.has(&it));
        let found = if read.is_some() {
            Found::InputFile
        } else if inputs.has(&target) || reads_checkpoint {
            Found::InputFolder
        } else if contents.has_foreign_model()? {
            Found::ForeignModel
        } else if has_checkpoints && contents.has_foreign_checkpoint()? {
            Found::ForeignCheckpoints
        } else {
            Found::Replaceable
        };
        let keeps = decide(found, self.overwrite, "--out", read.as_deref().unwrap_or(path))?;
        Ok(FolderOutput { is_input: inputs.has(&target), target, keeps })
    }
}

/// File that a command may write.
pub(crate) struct FileOutput {
    /// `None` for a stream.
    target: Option<PathBuf>,
    keeps: bool,
}

impl FileOutput {
    /// Calls `write`, which renames a new file to this one. Keeps the earlier one if it differs.
    pub(crate) fn write_by_rename<T, E: Into<Failure>>(
        &self,
        output: &Output,
        write: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, Failure> {
        let copied = self.copy()?;
        let written = write().map_err(Into::into);
        if let Some((earlier, names)) = copied {
            earlier.settle(names.iter(), output);
        }
        written
    }

    /// The same for a `write` that opens this file.
    pub(crate) fn write_in_place<T, E: Into<Failure>>(
        &self,
        output: &Output,
        write: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, Failure> {
        self.write_by_rename(output, || {
            self.target.as_deref().map_or(Ok(()), unshare)?;
            write().map_err(Into::<Failure>::into)
        })
    }

    /// Keeps the earlier file now, for a command that writes in place for as long as it runs.
    pub(crate) fn release(self, output: &Output) -> Result<(), Failure> {
        if let Some((earlier, _)) = self.copy()? {
            earlier.report(output);
        }
        self.target.as_deref().map_or(Ok(()), unshare)
    }

    fn copy(&self) -> Result<Option<(Earlier<'_>, BTreeSet<PathBuf>)>, Failure> {
        let Some(target) = self.target.as_deref().filter(|_| self.keeps) else { return Ok(None) };
        // A pipe and an empty file of mktemp hold nothing.
        let has_content =
            if_present(target, target.metadata())?.is_some_and(|it| it.is_file() && it.len() > 0);
        let names =
            BTreeSet::from_iter(target.file_name().filter(|_| has_content).map(PathBuf::from));
        let earlier = Earlier::copy(target.parent().unwrap_or(target), &names, |_| true)?;
        Ok(earlier.map(|earlier| (earlier, names)))
    }
}

/// Folder that a command may write a result into.
pub(crate) struct FolderOutput {
    target: PathBuf,
    keeps: bool,
    is_input: bool,
}

impl FolderOutput {
    /// Calls `write`, and keeps the earlier result, or any files with its names, if that changes them.
    pub(crate) fn write<T, E: Into<Failure>>(
        &self,
        output: &Output,
        write: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, Failure> {
        self.write_over(&[], output, write)
    }

    /// The same for a `write` that is known to replace the files `replaced`, whatever their names.
    pub(crate) fn write_over<T, E: Into<Failure>>(
        &self,
        replaced: &[String],
        output: &Output,
        write: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, Failure> {
        let before = Contents::read(&self.target)?;
        let mut names = before.replaceable();
        names.extend(replaced.iter().map(PathBuf::from));
        // Runs with equal results differ in the files that describe them.
        let counts = |name: &Path| {
            !before.has_result() || !PulledFolder::RUN_FILES.map(Path::new).contains(&name)
        };
        let earlier = if self.keeps { Earlier::copy(&self.target, &names, counts)? } else { None };
        for name in PulledFolder::RUN_FILES.into_iter().chain(LOGS) {
            unshare(&self.target.join(name))?;
        }
        let weights = before.weights()?;
        let is_missing = |path: &&Path| matches!(path.try_exists(), Ok(false));
        let new_folders = Vec::from_iter(self.target.ancestors().take_while(is_missing));
        let written: Result<T, Failure> = write().map_err(Into::into);
        if written.is_err() {
            for folder in new_folders {
                // This fails for one with content, such as a checkpoint.
                let _ = std::fs::remove_dir(folder);
            }
        }
        let written = written.and_then(|it| self.remove_other_kind(&weights, output).map(|()| it));
        if let Some(earlier) = earlier {
            match Contents::read(&self.target) {
                Ok(now) => {
                    // A result also changes by a file that it gains.
                    names.extend(now.replaceable().into_iter().filter(|_| before.has_result()));
                    let counted = names.iter().filter(|name| written.is_err() || counts(name));
                    earlier.settle(counted, output);
                }
                Err(_) => earlier.report(output),
            }
        }
        written
    }

    /// Removes an earlier adapter beside a new model, or the reverse, because commands would disagree on
    /// which of them the folder is. A model that is an input stays, as the base of the new adapter.
    fn remove_other_kind(&self, before: &Weights, output: &Output) -> Result<(), Failure> {
        let now = Contents::read(&self.target)?.weights()?;
        let is_adapter = |name: &str| name.starts_with("adapter_");
        let new = now.iter().find(|(name, stamp)| before.get(*name) != Some(stamp));
        let Some(writes_adapter) = new.map(|(name, _)| is_adapter(name)) else { return Ok(()) };
        let stale = Vec::from_iter(now.keys().filter(|name| is_adapter(name) != writes_adapter));
        if stale.is_empty() || (writes_adapter && self.is_input) {
            return Ok(());
        }
        let config = if writes_adapter { "config.json" } else { "adapter_config.json" };
        for name in stale.into_iter().map(String::as_str).chain([config]) {
            let path = self.target.join(name);
            if_present(&path, std::fs::remove_file(&path))?;
        }
        let earlier = if writes_adapter { "model" } else { "adapter" };
        output.note(&format!("the new weights take the place of the {earlier} in this folder"));
        Ok(())
    }
}

/// Files and folders that a command reads.
struct Inputs(Vec<PathBuf>);

impl Inputs {
    fn of(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> Self {
        Self(paths.into_iter().map(|path| followed(path.as_ref())).collect())
    }

    /// Returns whether `target` is one of them, under whatever name.
    fn has(&self, target: &Path) -> bool {
        // A name without metadata, such as job:7, is nothing that the command can open.
        let id = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
        let own = id(target);
        self.0.iter().any(|input| input == target || (own.is_some() && id(input) == own))
    }
}

/// Returns where a write to `path` arrives: after its links, and after a `..` that follows a folder
/// which the command would create.
fn followed(path: &Path) -> PathBuf {
    if path.symlink_metadata().is_ok_and(|it| !it.is_symlink()) {
        return path.to_owned();
    }
    let mut real = Path::new(".").canonicalize().unwrap_or_default();
    for part in path.components() {
        let next = real.join(part);
        match next.canonicalize() {
            Ok(found) => real = found,
            Err(_) if part == Component::ParentDir => _ = real.pop(),
            Err(_) => real = next,
        }
    }
    real
}

/// Returns whether a path such as /dev/stdout names an open stream, wherever that leads.
pub(crate) fn is_stream(path: &Path) -> bool {
    ["/dev/fd", "/proc"].iter().any(|it| path.starts_with(it))
        || path.parent() == Some("/dev".as_ref())
}

fn is_model_file(file: &Path) -> Result<bool, Failure> {
    let (Some(folder), Some(name), true) = (file.parent(), file.file_name(), file.is_file()) else {
        return Ok(false);
    };
    Ok(Contents::read(folder)?.is_part_of_model(&name.to_string_lossy()))
}
