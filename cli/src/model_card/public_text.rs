//! Paths, images and rows in the text of a file that is to be published. No IO.

use std::path::Path;
use std::sync::LazyLock;

use fleetune_card::publishing::PublicFile;
use fleetune_card::{Source, is_path_of_machine};
use fleetune_shared::recipe::Prompting;
use regex::{Captures, Regex};
use serde_json::{Value, json};

/// Shortest text of a row that counts as a quotation. Labels are shorter.
const QUOTED_CHARS_MIN: usize = 30;

/// A key such as `_name_or_path` or `vocab_file` with its text. Python's JSON can have a bare
/// `Infinity`, so a configuration is not parsed.
static PATH_KEY: LazyLock<Regex> =
    LazyLock::new(|| regex(r#"("\w*_(?:path|file|dir)"\s*:\s*)("(?:[^"\\]|\\.)*")"#));
/// A line of a Modelfile that names a file.
static FILE_LINE: LazyLock<Regex> =
    LazyLock::new(|| regex(r#"(?m)^(FROM|ADAPTER) "*([./~][^"\n]*)"*$"#));
/// An absolute path or one in a home folder, but no URL and no closing tag.
static PATH: LazyLock<Regex> =
    LazyLock::new(|| regex(r#"(?:^|[\s"'`(=])((?:~|/[\w.-]+)(?:/[\w.-]+)+)"#));

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("a valid pattern")
}

/// Returns the text of a file without the paths that a program has written, and the names of the
/// files that it then expects beside it.
pub(super) fn without_paths(kind: PublicFile, text: &str) -> (String, Vec<String>) {
    let mut named = Vec::new();
    let text = match kind {
        PublicFile::Config => PATH_KEY.replace_all(text, |found: &Captures<'_>| {
            let (key, written) = (&found[1], &found[2]);
            let path: String = serde_json::from_str(written).unwrap_or_default();
            if key.contains("name_or_path") && !path.is_empty() {
                let model = Source::model(&path);
                format!("{key}{}", json!(model.name_and_revision().0))
            } else if is_path_of_machine(&path) {
                format!("{key}null")
            } else {
                format!("{key}{written}")
            }
        }),
        PublicFile::Modelfile => FILE_LINE.replace_all(text, |found: &Captures<'_>| {
            let name = Path::new(&found[2]).file_name().unwrap_or_default().to_string_lossy();
            named.push(name.to_string());
            format!("{} \"./{name}\"", &found[1])
        }),
        _ => text.into(),
    };
    (text.into_owned(), named)
}

/// Describes the first path and the first embedded image in a text.
pub(super) fn private_parts(text: &str) -> Vec<String> {
    let path = PATH.captures(text).map(|found| format!("the path {}", &found[1]));
    let image = text.contains("data:image/").then(|| "an embedded image".to_owned());
    path.into_iter().chain(image).collect()
}

/// Returns whether `text` has one of the texts of `row`, other than the system prompt.
pub(super) fn quoted_row(text: &str, row: &Value, system_prompt: Option<&str>) -> bool {
    match row {
        Value::String(part) => {
            let part = part.trim();
            part.chars().count() >= QUOTED_CHARS_MIN
                && system_prompt.map(str::trim) != Some(part)
                && text.contains(part)
        }
        Value::Array(items) => items.iter().any(|it| quoted_row(text, it, system_prompt)),
        Value::Object(keys) => keys.values().any(|it| quoted_row(text, it, system_prompt)),
        _ => false,
    }
}

/// Lists the texts of a recipe and its data that a result's prompt format has.
pub(super) fn recipe_texts(prompting: &Prompting) -> Option<String> {
    let layout = &prompting.layout;
    let is_set = |text: &Option<String>| text.as_ref().is_some_and(|it| !it.is_empty());
    let has_labels =
        layout.classes.is_some() || layout.id2label.is_some() || layout.class_names.is_some();
    let texts = [
        (is_set(&prompting.system_prompt), "your system prompt"),
        (is_set(&layout.prompt_template) || is_set(&layout.completion_template), "your templates"),
        (has_labels, "the names of your labels"),
    ];
    let texts = Vec::from_iter(texts.into_iter().filter_map(|(has, what)| has.then_some(what)));
    (!texts.is_empty()).then(|| texts.join(" and "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_loses_its_paths_and_nothing_else() {
        let config = |own: &str, cached: &str, vocab: &str| {
            format!(
                r#"{{"_name_or_path": "{own}", "limit": Infinity, "vocab_file" : {vocab},
                "text": {{"name_or_path":"{cached}", "_name_or_path": ""}}, "merges_file": "m.txt",
                "chat_template": "\"a_path\": \"/a\""}}"#
            )
        };
        let cached = "/home/ann/hub/models--lab--tiny/snapshots/abc";
        let private = config("../ann/base", cached, r#""/home/a \"b\"/vocab.json""#);
        let public = config("base", "lab/tiny", "null");
        assert_eq!(without_paths(PublicFile::Config, &private).0, public);
        assert_eq!(without_paths(PublicFile::Config, &public).0, public);
        assert_eq!(without_paths(PublicFile::Document, &private).0, private);
    }

    #[test]
    fn a_modelfile_names_its_files_beside_it() {
        let text = "FROM \"/home/ann/a b.gguf\"\nADAPTER ./x/c.gguf\nFROM llama3\n";
        let (text, named) = without_paths(PublicFile::Modelfile, text);
        assert_eq!(text, "FROM \"./a b.gguf\"\nADAPTER \"./c.gguf\"\nFROM llama3\n");
        assert_eq!(named, ["a b.gguf", "c.gguf"]);
    }

    #[test]
    fn paths_and_images_are_told_from_tags_and_links() {
        let harmless = "</think> /no_think https://hf.co/lab/tiny lab/tiny ./1/rows.csv yes / no";
        assert!(private_parts(harmless).is_empty());
        let found = private_parts("![](data:image/png;base64,AAAA) (~/rows.csv)");
        assert_eq!(found, ["the path ~/rows.csv", "an embedded image"]);
    }
}
