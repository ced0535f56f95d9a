//! The cells of a row that are images. The reader of files and the parser of rows both ask here, so
//! no image is opened for a column that the recipe reads as text or leaves out.

use fleetune_images::formats::is_image_file;
use fleetune_images::image::Image;
use fleetune_spec::recipe::{RecipeKeys, RowLayout};
use serde_json::{Map, Value};

use crate::column_names::{EXCHANGES, Trait, is_spelling_of, written_name};
use crate::values::is_blank;

type Row = Map<String, Value>;

/// Keys of `dataset_columns` that name the column of images. Both take one image or a list.
pub(crate) const KEYS: [&str; 2] = ["images", "image"];
/// Usual names of that column. The first that has a value counts, since the others often repeat it.
/// Only their letter case is free: text tables have columns such as `Image URL`.
pub(super) const USUAL: [&str; 10] = [
    "images",
    "image",
    "image_paths",
    "image_path",
    "image_files",
    "image_file",
    "image_urls",
    "image_url",
    "input_images",
    "input_image",
];
/// Columns with the paths in the table of a folder of images, as in `datasets`.
pub(crate) const FILE_NAMES: [&str; 2] = ["file_name", "file_names"];
/// Keys of a part of a message that can have its image.
const SOURCES: [&str; 5] = ["image", "image_url", "url", "path", "value"];

/// Key of a content reference.
pub(crate) const HASH: &str = "blake3";
/// Key of the folder that a cell's `path` is relative to, if that is not the folder of its file.
pub(crate) const FOLDER: &str = "__folder__";
/// Only key of a cell whose image cannot be used. Its text is the error if the cell is used.
pub(super) const FAULT: &str = "__image_error__";

/// Columns with images, according to a layout. The default is that of standard names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ImageColumns {
    /// Column that `dataset_columns` names as images.
    named: Option<String>,
    /// Columns that it reads as something else.
    taken: Vec<String>,
    /// Those of them that have messages.
    messages: Vec<String>,
    /// Whether a `prompt_template` chooses the columns. An image must then be named.
    has_template: bool,
    /// Words within the braces of that template.
    template_words: Vec<String>,
    /// Whether the template is one question for all rows.
    is_question_fixed: bool,
    /// Columns that `dataset_columns` or `dataset_text_field` read as a prompt or as bare text.
    texts: Vec<String>,
    /// Keys of messages that `message_property_mappings` names.
    message_keys: Vec<String>,
}

impl ImageColumns {
    /// Returns those of a layout.
    #[must_use]
    pub fn of(layout: &RowLayout) -> Self {
        let template = layout.prompt_template.as_deref().unwrap_or_default();
        let has_template = template.contains("{{") || template.contains("{%");
        let code = template.split('{').skip(1).filter_map(|it| it.split('}').next());
        let words = code.flat_map(|it| it.split(|c: char| !c.is_alphanumeric() && c != '_'));
        let mut columns = Self {
            taken: Vec::from_iter(layout.dataset_text_field.clone()),
            has_template,
            template_words: words.filter(|it| !it.is_empty()).map(str::to_owned).collect(),
            is_question_fixed: !has_template && !template.is_empty(),
            texts: Vec::from_iter(layout.dataset_text_field.clone()),
            message_keys: layout.message_property_mappings.values().cloned().collect(),
            ..Self::default()
        };
        for (key, name) in &layout.dataset_columns {
            if KEYS.contains(&key.as_str()) {
                columns.named = Some(name.clone());
                continue;
            }
            if Trait::Messages.applies_to(key) {
                columns.messages.push(name.clone());
            }
            if Trait::Prompt.applies_to(key) {
                columns.texts.push(name.clone());
            }
            columns.taken.push(name.clone());
        }
        columns
    }

    /// Returns those of a recipe's own keys.
    #[must_use]
    pub fn of_keys(keys: &RecipeKeys) -> Self {
        Self::of(&RowLayout {
            dataset_columns: keys.dataset_columns.clone().unwrap_or_default(),
            dataset_text_field: keys.dataset_text_field.clone(),
            prompt_template: keys.prompt_template.clone(),
            message_property_mappings: keys.message_property_mappings.clone().unwrap_or_default(),
            ..RowLayout::default()
        })
    }

    /// Returns whether the usual names count in a row with these columns. A template that reads none
    /// of the columns of a conversation is inherited, and does not apply to it.
    pub(super) fn takes_usual<'a>(&self, names: impl Iterator<Item = &'a String>) -> bool {
        if !self.has_template {
            return true;
        }
        let is_chat = |name: &str| {
            ["messages", "conversations", EXCHANGES].iter().any(|it| is_spelling_of(name, it))
        };
        let is_read = |name: &str| {
            self.is_taken(name) || self.template_words.iter().any(|it| is_spelling_of(name, it))
        };
        let names = Vec::from_iter(names);
        names.iter().any(|name| is_chat(name)) && !names.iter().any(|name| is_read(name))
    }

    /// Returns the rank of a column that can have the row's images; the lowest counts.
    pub(super) fn rank(&self, name: &str, takes_usual: bool) -> Option<usize> {
        if self.named.as_ref().is_some_and(|named| is_spelling_of(name, named)) {
            return Some(0);
        }
        let at = USUAL.iter().position(|usual| name.eq_ignore_ascii_case(usual))?;
        (takes_usual && !self.is_taken(name)).then_some(at + 1)
    }

    fn is_taken(&self, name: &str) -> bool {
        self.taken.iter().any(|taken| is_spelling_of(name, taken))
    }

    /// Returns whether the parts of the messages in a column can be images.
    pub(super) fn has_messages(&self, name: &str, takes_usual: bool) -> bool {
        takes_usual
            && (Trait::Messages.columns().any(|known| is_spelling_of(name, known))
                || self.messages.iter().any(|known| is_spelling_of(name, known)))
    }

    /// Returns whether a key of an object has the parts of a message. Other JSON can list images too.
    pub(super) fn has_parts(&self, object: &Row, key: &str) -> bool {
        let is_any = |key: &str, usual: [&str; 2]| {
            usual.iter().any(|it| is_spelling_of(key, it))
                || self.message_keys.iter().any(|it| it == key)
        };
        is_any(key, ["content", "value"])
            && object.keys().any(|other| other != key && is_any(other, ["role", "from"]))
    }

    /// Returns the column with the images of a row, if it has a value.
    #[must_use]
    pub fn of_row<'a>(&self, row: &'a Row) -> Option<&'a String> {
        if let Some(name) = self.named.as_ref().and_then(|named| written_name(row, named)) {
            return (!is_empty(&row[name])).then_some(name);
        }
        let takes_usual = self.takes_usual(row.keys());
        let ranked = row.iter().filter(|(_, cell)| !is_empty(cell)).filter_map(|(name, cell)| {
            Some((self.rank(name, takes_usual || is_ours(cell))?, name))
        });
        ranked.min().map(|(_, name)| name)
    }

    /// Returns whether a row has a column for images, be it empty, or the layout names one.
    pub(crate) fn are_expected(&self, row: &Row) -> bool {
        let takes_usual = self.takes_usual(row.keys());
        self.named.is_some() || row.keys().any(|name| self.rank(name, takes_usual).is_some())
    }

    /// Returns the column for images that is empty in a row, as the row names it.
    pub(crate) fn left_empty<'a>(&self, row: &'a Row) -> Option<&'a String> {
        let is_for_images = |name: &str| {
            self.rank(name, !self.has_template).is_some()
                || FILE_NAMES.iter().any(|it| is_spelling_of(name, it))
        };
        row.iter().find(|(name, cell)| is_empty(cell) && is_for_images(name)).map(|(name, _)| name)
    }

    /// Returns whether a row has messages in a form that can hold images: with lists of parts, or as the
    /// text of a list.
    pub(crate) fn can_have_parts(&self, row: &Row) -> bool {
        let takes_usual = self.takes_usual(row.keys());
        let columns = row.iter().filter(|(name, _)| self.has_messages(name, takes_usual));
        columns.flat_map(|(_, cell)| items(cell)).any(|item| match item {
            Value::String(text) => text.trim_start().starts_with(['[', '{']),
            Value::Object(message) => {
                message.iter().any(|(key, it)| it.is_array() && self.has_parts(message, key))
            }
            _ => false,
        })
    }

    /// Returns the column of a row that looks like images, although the model does not see it.
    pub(crate) fn passed_over<'a>(&self, row: &'a Row) -> Option<&'a String> {
        let usual =
            row.iter().find(|(name, cell)| !is_empty(cell) && self.rank(name, true).is_some());
        usual.map(|(name, _)| name).or_else(|| self.file_names(row))
    }

    /// Gives the paths in the table of a folder the name of images. A row that is complete as text
    /// stays text, unless the recipe names images.
    pub(super) fn rename_file_names(&self, row: &mut Row) {
        let name = self.named.as_deref().unwrap_or("image");
        if self.of_row(row).is_none()
            && (self.named.is_some() || self.is_question_fixed || !self.has_text(row))
            && self.rank(name, !self.has_template).is_some()
            && let Some(paths) = self.file_names(row).cloned().and_then(|it| row.shift_remove(&it))
        {
            row.insert(name.to_owned(), paths);
        }
    }

    /// Returns whether a row has a column with a prompt or with bare text.
    pub(crate) fn has_text(&self, row: &Row) -> bool {
        let mut usual = Trait::Prompt.columns().chain(["text", "chosen"]);
        self.texts.iter().any(|name| written_name(row, name).is_some())
            || usual.any(|name| written_name(row, name).is_some() && !self.is_taken(name))
    }

    fn file_names<'a>(&self, row: &'a Row) -> Option<&'a String> {
        let name = FILE_NAMES.iter().find_map(|name| written_name(row, name))?;
        // A list in a table is text.
        let last = items(&row[name]).last()?.as_str()?.trim_end_matches([']', '"', '\'', ' ']);
        (is_image_file(last) && !self.is_taken(name)).then_some(name)
    }

    /// Returns the cells of the images that the messages of a row have in their parts.
    pub(crate) fn in_messages<'a>(&self, row: &'a Row) -> Vec<&'a Value> {
        let takes_usual = self.takes_usual(row.keys());
        let columns = row.iter().filter(|(name, _)| self.has_messages(name, takes_usual));
        let messages = columns.flat_map(|(_, cell)| items(cell)).filter_map(Value::as_object);
        let mut cells = Vec::new();
        for message in messages {
            let contents = message.iter().filter(|(key, _)| self.has_parts(message, key));
            let parts = contents.filter_map(|(_, content)| content.as_array()).flatten();
            cells.extend(parts.filter_map(source_of));
        }
        cells
    }

    /// Returns the cells of all images of a row.
    pub(crate) fn cells<'a>(&self, row: &'a Row) -> Vec<&'a Value> {
        let mut cells = self.in_messages(row);
        cells.extend(self.of_row(row).into_iter().flat_map(|name| items(&row[name])));
        cells
    }

    /// Returns the images of a row that a reader with these columns has read: those in its messages,
    /// then those of its column.
    ///
    /// # Errors
    /// The defect of the first image that cannot be used.
    pub fn images(&self, row: &Map<String, Value>) -> Result<Vec<Image>, String> {
        self.cells(row).into_iter().map(image_of).collect()
    }
}

/// Returns the image of a content reference or of a `data:` URL.
pub(crate) fn image_of(cell: &Value) -> Result<Image, String> {
    match cell[FAULT].as_str() {
        Some(why) => Err(why.to_owned()),
        None => Image::of_cell(cell),
    }
}

/// Returns the items of a list, or else the cell alone.
pub(crate) fn items(cell: &Value) -> &[Value] {
    cell.as_array().map_or(std::slice::from_ref(cell), Vec::as_slice)
}

/// Returns the cell with the image of a part of a message, if the part has its own.
pub(crate) fn source_of(part: &Value) -> Option<&Value> {
    let keys = match part["type"].as_str() {
        Some("image" | "image_url" | "input_image") => &SOURCES[..],
        Some(_) => return None,
        None => &SOURCES[..2],
    };
    keys.iter().map(|key| &part[*key]).find(|cell| !is_blank(cell))
}

fn is_empty(cell: &Value) -> bool {
    items(cell).iter().all(is_blank)
}

/// Returns whether Fleetune has written a cell as an image.
fn is_ours(cell: &Value) -> bool {
    items(cell)
        .first()
        .is_some_and(|it| [HASH, FOLDER, FAULT].iter().any(|key| it[*key].is_string()))
}
