//! Text of a recipe, sweep, pipeline, merge or another tool's config, from a file or standard input.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::{Path, PathBuf};

use fleetune_shared::limits::RECIPE_BYTES_MAX;
use fleetune_shared::recipe::read_values;
use fleetune_shared::text::decode_text;

use crate::Failure;

/// Text with its origin.
pub(crate) struct RecipeText {
    text: String,
    /// Origin, for messages.
    title: String,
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
        let text = read_limited(file, &title)?;
        Ok(Self {
            text,
            title,
            folder: path.parent().unwrap_or(Path::new("")).to_owned(),
            stem: path.file_stem().map(|stem| stem.to_string_lossy().into_owned()),
        })
    }

    /// Parses the text with `parse`, whose errors then begin with the origin.
    pub(crate) fn parse<T, E: Into<Failure>>(
        &self,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<T, Failure> {
        parse(&self.text).map_err(|error| {
            self.explained(error.into()).reworded(|message| {
                format!("{}: {}", self.title, message.strip_prefix("recipe: ").unwrap_or(message))
            })
        })
    }

    /// Points to a no-break space, which text copied from a web page has and no editor shows.
    fn explained(&self, failure: Failure) -> Failure {
        let is_unreadable = read_values(&self.text).is_err();
        let is_suspect = |line: &str| {
            line.split_once('\u{a0}').is_some_and(|(before, _)| {
                is_unreadable || !(before.contains(": ") || before.contains('#'))
            })
        };
        match self.text.lines().position(is_suspect) {
            Some(index) => failure
                .hint(format!("line {} has a no-break space; replace it by a space", index + 1)),
            None => failure,
        }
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
    let read = source.take(RECIPE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes);
    if read.map_err(|error| Failure::io(Path::new(title), &error))? > RECIPE_BYTES_MAX {
        let limit = RECIPE_BYTES_MAX >> 10;
        let message = format!("{title}: is too long for a recipe, expected at most {limit} KiB");
        return Err(Failure::new("recipe", message));
    }
    decode_text(&bytes, title).map_err(|error| Failure::new("recipe", error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unicode_is_read() {
        let utf16: Vec<u8> = "\u{FEFF}name: é".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(read_limited(&utf16[..], "a").unwrap(), "name: é");
        let western = format!("{:?}", read_limited(&b"r: 4\nname: \xE9"[..], "a"));
        assert!(western.contains("a: line 2 is not UTF-8"), "{western}");
    }

    #[test]
    fn an_endless_input_is_refused() {
        let refused = format!("{:?}", read_limited(io::repeat(b'#'), "input"));
        assert!(refused.contains("input: is too long"), "{refused}");
        let longest = read_limited(io::repeat(b'#').take(RECIPE_BYTES_MAX as u64), "input");
        assert_eq!(longest.unwrap().len(), RECIPE_BYTES_MAX);
    }
}
