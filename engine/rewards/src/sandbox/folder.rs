//! Folder in which a Python file runs, in a job and on the user's machine: `code`, which it reads,
//! and the working folder `tmp`, which it writes.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use fleetune_spec::python_part::PythonPart;
use tempfile::TempDir;

/// Folder that is removed when it is dropped.
pub(crate) struct Folder(TempDir);

impl Folder {
    /// Creates it in `parent`, closed to other accounts and with a name that begins with `prefix`.
    pub(crate) fn new(parent: &Path, prefix: &str) -> io::Result<Self> {
        let mut builder = tempfile::Builder::new();
        builder.prefix(prefix).permissions(Permissions::from_mode(0o700));
        let folder = Self(builder.tempdir_in(parent.canonicalize()?)?);
        fs::create_dir(folder.scratch())?;
        Ok(folder)
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(super) fn code(&self) -> PathBuf {
        self.path().join("code")
    }

    pub(crate) fn scratch(&self) -> PathBuf {
        self.path().join("tmp")
    }

    /// Writes a file below `code`, and returns its path.
    pub(super) fn write_code(&self, name: &str, content: &[u8]) -> io::Result<PathBuf> {
        let path = self.code().join(name);
        create(&path)?.write_all(content).map(|()| path)
    }

    /// Copies a Python file and its `parts`, and returns the path of the file's copy. The code must
    /// never get the sources, which are the user's own files or hard links into an agent's cache.
    pub(crate) fn lay_out(
        &self,
        (name, content): (&str, &[u8]),
        parts: &[(PythonPart, PathBuf)],
    ) -> io::Result<PathBuf> {
        for (part, source) in parts {
            // `fs::copy` would keep the mode of a read-only input.
            let copy = || {
                io::copy(&mut File::open(source)?, &mut create(&self.scratch().join(&part.place))?)
            };
            copy().map_err(|error| {
                io::Error::new(error.kind(), format!("{}: {error}", part.place))
            })?;
        }
        match parts.iter().find(|(part, _)| part.is_main) {
            Some((main, _)) => Ok(self.scratch().join(&main.place)),
            None => self.write_code(&format!("job/{name}"), content),
        }
    }
}

/// Creates a new file, with the folders above it.
fn create(path: &Path) -> io::Result<File> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    File::create_new(path)
}
