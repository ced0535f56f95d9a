//! Text of a recipe or a pipeline, from a file or from standard input.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::{Path, PathBuf};

use crate::Failure;

/// Maximum size of a text, which the parser of recipes has too.
const BYTES_MAX: u64 = 1 << 20;

/// Text with its origin.
pub(crate) struct RecipeText {
    pub(crate) text: String,
    /// Origin, for messages.
    pub(crate) title: String,
    /// Folder that paths in the text are relative to.
    pub(crate) folder: PathBuf,
    /// Name of the file without its extension; `None` for standard input.
    pub(crate) stem: Option<String>,
}

impl RecipeText {
    /// Reads a file, or standard input if `path` is `-`.
    pub(crate) fn read(path: &Path) -> Result<Self, Failure> {
        if path == Path::new("-") {
            return Self::from_stdin();
        }
        let title = path.display().to_string();
        let file = File::open(path).map_err(|error| Failure::io(path, &error))?;
        Ok(Self {
            text: read_limited(file, &title)?,
            title,
            folder: path.parent().unwrap_or(Path::new("")).to_owned(),
            stem: path.file_stem().map(|stem| stem.to_string_lossy().into_owned()),
        })
    }

    fn from_stdin() -> Result<Self, Failure> {
        const HINT: &str = "send the recipe through a pipe or with `< FILE`, or name its file";
        // This process is not in the terminal's foreground group, so a read would suspend it.
        if io::stdin().is_terminal() {
            return Err(Failure::usage("`-` reads standard input, which is a terminal").hint(HINT));
        }
        let title = "standard input".to_owned();
        let text = read_limited(io::stdin().lock(), &title)?;
        if text.trim().is_empty() {
            return Err(Failure::new("recipe", "standard input: is empty").hint(HINT));
        }
        Ok(Self { text, title, folder: PathBuf::new(), stem: None })
    }
}

fn read_limited(source: impl Read, title: &str) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let read = source.take(BYTES_MAX + 1).read_to_end(&mut bytes);
    if read.map_err(|error| Failure::io(Path::new(title), &error))? as u64 > BYTES_MAX {
        let message = format!("{title}: is too long for a recipe, expected at most 1024 KiB");
        return Err(Failure::new("recipe", message));
    }
    String::from_utf8(bytes)
        .map_err(|_| Failure::new("recipe", format!("{title}: is not UTF-8 text")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_input_is_refused() {
        let refused = format!("{:?}", read_limited(io::repeat(b'#'), "input"));
        assert!(refused.contains("input: is too long"), "{refused}");
        let longest = read_limited(io::repeat(b'#').take(BYTES_MAX), "input");
        assert_eq!(longest.unwrap().len() as u64, BYTES_MAX);
    }
}
