//! Programs that a sandbox may run from a folder that it must not read as a whole.
//!
//! Owners export tokens in an environment's `bin/activate`, and keep their own scripts in `~/bin` and
//! `/usr/local/bin`. So only compiled programs and the scripts of the interpreter's packages count.

use std::fs::{self, DirEntry, File};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Bytes at the start of a file that name its interpreter.
const HEAD_BYTES: u64 = 1024;
/// Start of the scripts that pip and uv write if a path does not fit into a `#!` line.
const THROUGH_SHELL: &str = "#!/bin/sh\n'''exec' ";

/// Returns the folders of programs that come with Python's `prefixes` or the machine, without links.
/// All of `/usr/bin` is readable, so it is not among them.
pub(super) fn folders(prefixes: &[PathBuf]) -> Vec<PathBuf> {
    let all = prefixes.iter().map(|it| it.join("bin")).chain(["/usr/local/bin".into()]);
    let mut folders = Vec::from_iter(all.filter_map(|it| it.canonicalize().ok()));
    folders.retain(|it| it != Path::new("/usr/bin"));
    folders.sort();
    folders.dedup();
    folders
}

/// Returns the programs in `folder`. A file that cannot be examined stays closed, and a job that tries
/// it gets a warning. A link works if its target is readable.
pub(super) fn all_in(folder: &Path, interpreter: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter(|it| is_program(it, interpreter).unwrap_or(false)).map(|it| it.path()).collect()
}

fn is_program(entry: &DirEntry, interpreter: &Path) -> io::Result<bool> {
    let (meta, mut head) = (entry.metadata()?, Vec::new());
    if !meta.is_file() || meta.permissions().mode() & 0o111 == 0 {
        return Ok(false);
    }
    File::open(entry.path())?.take(HEAD_BYTES).read_to_end(&mut head)?;
    let text = String::from_utf8_lossy(&head);
    if text.starts_with("\x7fELF") || text.starts_with(THROUGH_SHELL) {
        return Ok(true);
    }
    let named = text.strip_prefix("#!").and_then(|it| it.split_whitespace().next());
    let Some((folder, name)) = named.and_then(|it| it.rsplit_once('/')) else { return Ok(false) };
    let own = interpreter.parent().unwrap_or(interpreter);
    Ok(name.starts_with("python") && fs::canonicalize(folder)? == own.canonicalize()?)
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn the_owners_scripts_and_links_are_no_programs() {
        let folder = tempfile::tempdir().unwrap();
        let bin = folder.path();
        let script = format!("#!{}/python3.12 -s\n", bin.display());
        for (name, content, mode) in [
            ("compiled", "\x7fELF", 0o755),
            ("long", "#!/bin/sh\n'''exec' '/a b/python' \"$0\"", 0o755),
            ("pytest", script.as_str(), 0o755),
            ("notes.py", script.as_str(), 0o644),
            ("activate", "export TOKEN=1", 0o644),
            ("postactivate", "#!/bin/sh\nexport TOKEN=1", 0o755),
            ("upload", "#!/usr/bin/env python3\n", 0o755),
            ("backup", "#!/usr/bin/python3\n", 0o755),
        ] {
            fs::write(bin.join(name), content).unwrap();
            fs::set_permissions(bin.join(name), Permissions::from_mode(mode)).unwrap();
        }
        symlink("compiled", bin.join("link")).unwrap();
        let mut found = all_in(bin, &bin.join("python"));
        found.sort();
        assert_eq!(found, ["compiled", "long", "pytest"].map(|name| bin.join(name)));
    }
}
