//! Declarations of serialised types, read from source text that rustfmt has formatted.

use std::fs;
use std::path::{Path, PathBuf};

/// Folders with all types in entries and snapshots, relative to this crate.
const FOLDERS: [&str; 4] =
    ["src", "../../shared/src", "../../shared/spec/src", "../../shared/basics/src"];

/// Source file without comments and tests.
pub(super) struct File {
    pub(super) path: String,
    pub(super) text: String,
}

pub(super) fn files() -> Vec<File> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut paths: Vec<PathBuf> = FOLDERS.iter().map(|folder| root.join(folder)).collect();
    let mut files = Vec::new();
    while let Some(path) = paths.pop() {
        // The commands of a loop go to its trainer, and never into the log.
        if path.file_stem().is_some_and(|stem| stem == "tests" || stem == "loop_commands") {
            continue;
        }
        if path.is_dir() {
            paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            let lines = text.lines().take_while(|line| *line != "mod tests {");
            let code: Vec<_> = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
            let path = path.strip_prefix(root).unwrap().display().to_string();
            files.push(File { path, text: code.join("\n") });
        }
    }
    files
}

impl File {
    /// Returns the aliases of types, and the types that derive a trait of serde.
    pub(super) fn types(&self) -> Vec<Declaration<'_>> {
        let (mut types, mut start, mut end) = (Vec::new(), 0, 0);
        for line in self.text.split_inclusive('\n') {
            end += line.len();
            if !line.starts_with(' ') && line.trim_end().ends_with(['}', ';']) {
                let item = Declaration::read(&self.text[start..end]);
                types.extend((item.keyword == "type" || !item.derives.is_empty()).then_some(item));
                start = end;
            }
        }
        types
    }
}

/// Type, variant or field.
#[derive(Default)]
pub(super) struct Declaration<'a> {
    /// `Serialize` and `Deserialize`, if it derives them.
    pub(super) derives: Vec<&'a str>,
    /// Options in its `serde` attributes.
    pub(super) options: Vec<&'a str>,
    /// Whether it has `skip_serializing_none`, which applies to each field with an `Option`.
    pub(super) skips_none: bool,
    /// `struct`, `enum`, `type` or nothing.
    pub(super) keyword: &'a str,
    pub(super) name: &'a str,
    /// Text after the name.
    pub(super) body: &'a str,
}

impl<'a> Declaration<'a> {
    pub(super) fn read(text: &'a str) -> Self {
        let (mut it, mut text) = (Self::default(), text.trim());
        while text.starts_with('#') {
            let (attribute, rest) = list(text);
            match attribute[0].split('(').next() {
                Some("serde") => it.options.extend(list(attribute[0]).0),
                Some("derive") => it.derives.extend(list(attribute[0]).0),
                Some(other) => it.skips_none |= other.ends_with("skip_serializing_none"),
                None => {}
            }
            text = rest;
        }
        it.derives.retain(|name| name.ends_with("erialize"));
        text = without_visibility(text);
        if let Some((keyword @ ("struct" | "enum" | "type"), rest)) = text.split_once(' ') {
            (it.keyword, text) = (keyword, rest);
        }
        let end = text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len());
        let (name, body) = text.split_at(end);
        let has_parameters = !it.keyword.is_empty() && body.starts_with('<');
        Self { name, body: if has_parameters { list(body).1 } else { body.trim() }, ..it }
    }

    /// Returns the values of an option. That of a flag is empty.
    pub(super) fn values(&self, name: &str) -> impl Iterator<Item = &'a str> {
        let options = self.options.iter().map(|it| it.split_once(" = ").unwrap_or((it, "")));
        options.filter(move |(key, _)| *key == name).map(|(_, value)| value.trim_matches('"'))
    }

    pub(super) fn option(&self, name: &str) -> Option<&'a str> {
        self.values(name).next()
    }
}

pub(super) fn without_visibility(text: &str) -> &str {
    if text.starts_with("pub(") { list(text).1 } else { text.trim_start_matches("pub ") }
}

/// Returns the items between the first bracket and its match, and the text after them.
pub(super) fn list(text: &str) -> (Vec<&str>, &str) {
    let (mut items, mut start, mut depth, mut is_quoted) = (Vec::new(), 0, 0, false);
    for (at, c) in text.char_indices() {
        is_quoted ^= c == '"';
        let step = match c {
            _ if is_quoted => continue,
            '(' | '[' | '{' | '<' => 1,
            ')' | ']' | '}' | '>' => -1,
            ',' => 0,
            _ => continue,
        };
        if depth == 1 && step <= 0 {
            items.extend(Some(text[start..at].trim()).filter(|item| !item.is_empty()));
        }
        depth += step;
        match depth {
            0 => return (items, text[at + 1..].trim_start()),
            1 if step >= 0 => start = at + 1,
            _ => {}
        }
    }
    panic!("expected a list in brackets, found `{text}`")
}
