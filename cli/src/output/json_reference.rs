//! Sections of the manual's reference of the JSON output, derived from the structs of the results.
//!
//! A result is a struct that derives `Serialize` and `JsonSchema`, and [`to_json`] converts it. The
//! doc comments are the manual's text, in Markdown, with links as from `docs/reference/json.md`.
//!
//! ```text
//! pub(crate) const PULLED: Section = Section::of::<Pulled<'_>>("### Pulled results");
//!
//! /// `adapters pull` prints one object.
//! #[derive(Serialize, JsonSchema)]
//! struct Pulled<'a> {
//!     /// The folder.
//!     path: &'a Path,
//!     /// `job`, `step`: The job and the step of the weights.
//!     job: u64,
//!     step: u64,
//!     files: Vec<File>,
//!     /// [The totals](#summary-of-a-run), only for a result.
//!     #[serde(skip_serializing_if = "Option::is_none")]
//!     #[schemars(with = "Value")]
//!     summary: Option<&'a RunSummary>,
//! }
//! ```
//!
//! - The struct's comment is the introduction. For a list, the section is that of its items' struct.
//! - Each paragraph of a field's comment is an item. It describes the field, unless it begins with
//!   keys and a colon, as for `job` above. That is how several keys share an item. Such paragraphs
//!   may also end the comment of a struct or an enum. The first description of a key counts.
//! - The keys inside a field become items too, as `files.name`. Lists and options are transparent,
//!   and a map adds `.NAME`. They are left out if the field's item links to a section of the page,
//!   or if it has an item and they have no comments.
//! - A type without a schema takes `#[schemars(with = "Value")]`. Items may name keys inside it,
//!   such as `summary.steps`, but only a test with a sample can check them.
//! - `#[serde(flatten)]` adds the items of a struct, and ignores the comments on the field and on
//!   that struct. Add `#[schemars(skip)]` if another section describes these keys. A later field of
//!   the same name replaces a flattened one, in the JSON and in the manual.
//! - An enum has the keys of all its variants, so an untagged one suits a section with several
//!   results. Describe a tag in the enum's comment. List the values of a word in the field's comment.
//! - A section without keys is a [`Section::text`].
//!
//! The tests of the page fail if a key has no description, or if an item names an unknown key.

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema};
use serde::Serialize;
use serde_json::Value;

/// Converts a result to JSON. Like `json!`, it panics for a path that is not UTF-8.
pub(crate) fn to_json(result: &impl Serialize) -> Value {
    serde_json::json!(result)
}

/// Section of the reference.
#[derive(Clone, Copy)]
pub(crate) struct Section {
    start: &'static str,
    schema: Option<fn() -> Schema>,
    /// Schema whose keys another section describes.
    known: Option<fn() -> Schema>,
}

fn schema_of<T: JsonSchema>() -> Schema {
    SchemaSettings::default().for_serialize().into_generator().into_root_schema_for::<T>()
}

impl Section {
    /// Returns the section that describes `T`. The heading includes its `##` or `###`.
    pub(crate) const fn of<T: JsonSchema>(heading: &'static str) -> Self {
        let schema: fn() -> Schema = schema_of::<T>;
        Self { start: heading, schema: Some(schema), known: None }
    }

    /// Leaves out the keys that `T` also has.
    pub(crate) const fn without<T: JsonSchema>(self) -> Self {
        Self { known: Self::of::<T>("").schema, ..self }
    }

    /// Returns a section of prose. `markdown` begins with its heading.
    pub(crate) const fn text(markdown: &'static str) -> Self {
        Self { start: markdown, schema: None, known: None }
    }

    /// Returns the section's Markdown, or else the keys that are undescribed or unknown.
    pub(crate) fn markdown(&self) -> Result<String, String> {
        let Some(schema) = self.schema else { return Ok(self.start.to_owned()) };
        let mut root = schema().to_value();
        if let Some(known) = self.known.map(|schema| schema().to_value())
            && let Some(fields) = root["properties"].as_object_mut()
        {
            fields.retain(|name, _| known["properties"].get(name).is_none());
        }
        let mut list = List { root: &root, items: Vec::new(), faults: Vec::new() };
        list.describe(&root, "", None);
        list.enter(&root, "");
        if !list.faults.is_empty() {
            return Err(format!("{}: {}", self.start, list.faults.join(", ")));
        }
        let items = Vec::from_iter(list.items.iter().map(Item::markdown)).join("\n");
        let introduction = paragraphs(&root).filter(|text| split_keys(text).is_none());
        let blocks = [self.start].into_iter().chain(introduction).chain([items.as_str()]);
        Ok(Vec::from_iter(blocks).join("\n\n").trim_end().to_owned())
    }
}

fn paragraphs(schema: &Value) -> impl Iterator<Item = &str> {
    schema["description"].as_str().into_iter().flat_map(|text| text.split("\n\n"))
}

/// Splits a paragraph that begins with keys and a colon into these keys and its text.
fn split_keys(paragraph: &str) -> Option<(Vec<&str>, &str)> {
    let (names, text) = paragraph.split_once(':')?;
    let keys = names.split(',').map(|name| {
        let key = name.trim().strip_prefix('`')?.strip_suffix('`')?;
        (!key.contains(['`', ' '])).then_some(key)
    });
    Some((keys.collect::<Option<_>>()?, text.trim_start()))
}

/// Description of one or more keys, each with its whole path.
struct Item<'a> {
    keys: Vec<String>,
    text: &'a str,
}

impl Item<'_> {
    fn markdown(&self) -> String {
        format!("- `{}`: {}", self.keys.join("`, `"), self.text.replace('\n', "\n    "))
    }
}

/// Items of a section, while its schema is read. A `path` is empty or ends with a dot.
struct List<'a> {
    root: &'a Value,
    items: Vec<Item<'a>>,
    faults: Vec<String>,
}

impl<'a> List<'a> {
    fn keys(&self) -> impl Iterator<Item = &String> {
        self.items.iter().flat_map(|item| &item.keys)
    }

    fn has(&self, key: &str) -> bool {
        self.keys().any(|it| it == key)
    }

    /// Adds the items in the comment of a type, or of a `field` of the object at `path`.
    fn describe(&mut self, schema: &'a Value, path: &str, field: Option<&str>) {
        for paragraph in paragraphs(schema) {
            let own = field.map(|name| (vec![name], paragraph));
            let Some((names, text)) = split_keys(paragraph).or(own) else { continue };
            let keys = Vec::from_iter(names.iter().map(|name| format!("{path}{name}")));
            if !keys.iter().all(|key| self.has(key)) {
                self.items.push(Item { keys, text });
            }
        }
    }

    /// Returns a schema, followed by those of its definition, its variants and its items.
    fn parts(&self, schema: &'a Value) -> Vec<&'a Value> {
        let root = self.root;
        let definition = schema["$ref"].as_str().and_then(|name| root.pointer(&name[1..]));
        let lists = ["allOf", "anyOf", "oneOf"].map(|key| schema[key].as_array());
        let variants = lists.into_iter().flatten().flatten();
        let inner = definition.into_iter().chain(schema.get("items")).chain(variants);
        [schema].into_iter().chain(inner.flat_map(|it| self.parts(it))).collect()
    }

    /// Returns whether a key inside a field has a comment.
    fn has_comments(&self, field: &'a Value) -> bool {
        self.parts(field).into_iter().any(|part| {
            let mut fields = part["properties"].as_object().into_iter().flatten();
            fields.any(|(_, it)| it["description"].is_string())
                || part.get("additionalProperties").is_some_and(|it| self.has_comments(it))
        })
    }

    /// Adds the items of the object at `path`.
    fn enter(&mut self, schema: &'a Value, path: &str) {
        let parts = self.parts(schema);
        for &part in &parts[1..] {
            self.describe(part, path, None);
        }
        let objects = parts.iter().filter_map(|&part| part["properties"].as_object());
        let mut fields = Vec::from_iter(objects.flatten().map(|(name, it)| (name.as_str(), it)));
        let others = parts.iter().find_map(|&part| {
            let others = part.get("additionalProperties").or(part.get("unevaluatedProperties"));
            others.filter(|it| it.as_bool() != Some(false))
        });
        if fields.is_empty() && !path.is_empty() {
            fields.extend(others.filter(|it| it.is_object()).map(|it| ("NAME", it)));
        }
        for &(name, field) in &fields {
            self.describe(field, path, Some(name));
            let (key, inside) = (format!("{path}{name}"), format!("{path}{name}."));
            let is_named_inside = |list: &Self| list.keys().any(|it| it.starts_with(&inside));
            let item = self.items.iter().find(|item| item.keys.contains(&key));
            let is_complete =
                item.is_some_and(|it| it.text.contains("](#") || !self.has_comments(field));
            if is_named_inside(self) || !is_complete {
                self.enter(field, &inside);
            }
            if !is_named_inside(self) && !self.has(&key) {
                self.faults.push(format!("`{key}` has no description"));
            }
        }
        if !fields.is_empty() && others.is_none() {
            let named = self.keys().filter_map(|key| key.strip_prefix(path)?.split('.').next());
            let unknown = named.filter(|&name| fields.iter().all(|field| field.0 != name));
            let faults = Vec::from_iter(unknown.map(|name| format!("`{path}{name}` is no key")));
            self.faults.extend(faults);
        }
    }
}

#[cfg(test)]
#[allow(dead_code, reason = "only the schemas are read")]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// `pull` prints one object.
    #[derive(JsonSchema)]
    struct Pulled {
        /// `job`, `step`: The job
        /// and its step.
        job: u64,
        step: Option<u64>,
        files: BTreeMap<String, File>,
        /// The first files.
        first: Option<Vec<File>>,
        /// [The last file](#files).
        last: File,
    }

    /// Comment that is no item.
    #[derive(JsonSchema)]
    struct File {
        /// Its size.
        bytes: u64,
    }

    #[derive(JsonSchema)]
    struct Faulty {
        /// `job`, `gone`: The job.
        job: u64,
        step: u64,
    }

    #[test]
    fn comments_become_the_introduction_and_the_items() {
        let expected = "## Pulls\n\n`pull` prints one object.\n\n\
            - `job`, `step`: The job\n    and its step.\n\
            - `files.NAME.bytes`: Its size.\n\
            - `first`: The first files.\n\
            - `first.bytes`: Its size.\n\
            - `last`: [The last file](#files).";
        assert_eq!(Section::of::<Pulled>("## Pulls").markdown().unwrap(), expected);
    }

    #[test]
    fn an_undescribed_or_unknown_key_is_an_error() {
        let error = Section::of::<Faulty>("## A").markdown().unwrap_err();
        assert_eq!(error, "## A: `step` has no description, `gone` is no key");
    }
}
