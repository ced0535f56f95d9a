//! Data sets of a config as keys of a recipe. Other tools describe each data set separately; a
//! recipe has one format, one configuration and one set of column names for all of them.

use fleetune_hub::{Kind, Name};
use serde_json::{Map, Value, json};

use super::Translation;

/// Keys of a recipe that contain names of columns, keys of messages or roles.
const NAME_KEYS: [&str; 3] = ["dataset_columns", "message_property_mappings", "message_roles"];
/// Other keys of a recipe that hold for all data sets.
const VALUE_KEYS: [&str; 3] = ["dataset_format", "dataset_config", "dataset_text_field"];
/// Keys of a recipe that shape the prompts of all data sets.
const PROMPT_KEYS: [&str; 3] = ["system_prompt", "prompt_template", "completion_template"];
/// Columns that a row can lack, so that their names do not concern other data sets.
const OPTIONAL_COLUMNS: [&str; 6] = ["input", "system", "history", "tools", "image", "images"];
/// Names that `load_dataset` takes for the format of `data_files`.
const LOADERS: [&str; 5] = ["json", "csv", "parquet", "text", "arrow"];

/// File, folder or data set of the hub.
#[derive(Clone, Debug)]
pub(super) struct DataSet {
    pub(super) name: String,
    /// Split as `datasets` writes it, such as `train[:10%]`. Default `train`.
    pub(super) split: Option<String>,
    /// Values of [`NAME_KEYS`], [`VALUE_KEYS`] and [`PROMPT_KEYS`] that it needs.
    keys: Map<String, Value>,
}

impl DataSet {
    pub(super) fn is_file(&self) -> bool {
        fleetune_data::is_data_file(&self.name)
    }

    /// Returns the entry of a list of data sets, which names the split unless that is `implied`.
    fn entry(&self, implied: Option<&str>) -> String {
        match self.split.as_deref().unwrap_or("train") {
            split if Some(split) == implied => self.name.clone(),
            split => format!("{}#{split}", self.name),
        }
    }
}

impl Translation<'_> {
    /// Returns the names for the arguments `path`, `data_dir` and `data_files` of `load_dataset`.
    pub(super) fn sources(&mut self, path: &str, data_dir: &Value, files: &Value) -> Vec<String> {
        let list: Vec<&str> = match files {
            Value::Null => Vec::new(),
            Value::String(file) => vec![file],
            Value::Array(files) if files.iter().all(Value::is_string) => {
                files.iter().filter_map(Value::as_str).collect()
            }
            _ => {
                self.refuse_because("data_files", files, "expected a file or a list of files");
                Vec::new()
            }
        };
        let inside = |folder: &str, name: &str| match folder.trim_end_matches('/') {
            "" => name.to_owned(),
            folder => format!("{folder}/{name}"),
        };
        let data_dir = data_dir.as_str().unwrap_or_default();
        let parts: Vec<String> = match list.as_slice() {
            [] if data_dir.is_empty() => return vec![self.path(path)],
            [] => vec![data_dir.to_owned()],
            files => files.iter().map(|file| inside(data_dir, file)).collect(),
        };
        let exists = |name: &str| self.folder.join(self.path(name)).exists();
        if path.is_empty() || LOADERS.contains(&path) || parts.iter().all(|part| exists(part)) {
            parts.iter().map(|part| self.path(part)).collect()
        } else if exists(path) || Name::parse(Kind::DataSet, path).is_none() {
            parts.iter().map(|part| inside(&self.path(path), part)).collect()
        } else {
            parts.iter().map(|part| format!("hf://datasets/{path}/{part}")).collect()
        }
    }

    /// Ends the translation of one entry of a config. Its data sets take the keys that were set for
    /// it out of the recipe.
    pub(super) fn end_entry(&mut self, names: Vec<String>, split: Option<String>) -> Vec<DataSet> {
        let taken = |key: &str| self.recipe.shift_remove_entry(key);
        let keys: Map<_, _> =
            NAME_KEYS.into_iter().chain(VALUE_KEYS).chain(PROMPT_KEYS).filter_map(taken).collect();
        let slice = split.as_deref().and_then(|split| Some(&split[split.find('[')?..]));
        if names.len() > 1 && slice.is_some() {
            let why = "here it would cut each file, there all of them together";
            self.refuse_because("split", &json!(split), why);
        }
        let set = |name| {
            let mut set = DataSet { name, split: split.clone(), keys: keys.clone() };
            if set.is_file() {
                // A file has one split, whatever a config calls it.
                set.split = set.split.map(|_| format!("train{}", slice.unwrap_or_default()));
            }
            set
        };
        names.into_iter().map(set).collect()
    }

    /// Sets the keys of all data sets. Refuses those that the data sets do not agree on.
    pub(super) fn set_data(&mut self, training: &[DataSet], held_out: &[DataSet]) {
        let Some(first) = training.first() else { return };
        let is_sliced = first.split.as_ref().is_some_and(|split| split.contains('['));
        let is_common = training.iter().all(|set| set.split == first.split)
            && (training.len() == 1 || !is_sliced);
        let common = first.split.as_deref().filter(|_| is_common);
        if let Some(split) = common {
            self.set("dataset_split", split);
        }
        let entries = training.iter().map(|set| set.entry(common.or(Some("train"))));
        self.set("dataset_name", one_or_many(entries.collect()));
        if !held_out.is_empty() {
            let entries = held_out.iter().map(|set| set.entry(set.is_file().then_some("train")));
            self.set("eval_dataset", one_or_many(entries.collect()));
        }
        let all: Vec<&DataSet> = training.iter().chain(held_out).collect();
        let format = |set: &DataSet| set.keys.get("dataset_format").cloned();
        // Otherwise the columns of each file tell its format.
        if let Some(own) = format(first)
            && all.iter().all(|set| format(set).as_ref() == Some(&own))
        {
            self.set("dataset_format", own);
        }
        let config = self.agreed(&all, "dataset_config", "", |set| !set.is_file());
        let is_text = |set: &DataSet| format(set).is_some_and(|format| format == "text");
        let field = self.agreed(&all, "dataset_text_field", "", is_text);
        // Among other formats, only this key says that a text is plain.
        let is_mixed = all.iter().any(|set| is_text(set)) && !all.iter().all(|set| is_text(set));
        let field = field.or_else(|| is_mixed.then(|| json!("text")));
        for (key, value) in [("dataset_config", config), ("dataset_text_field", field)] {
            self.recipe.extend(value.map(|value| (key.to_owned(), value)));
        }
        for key in PROMPT_KEYS {
            let value = self.agreed(&all, key, "", |_| true);
            self.recipe.extend(value.map(|value| (key.to_owned(), value)));
        }
        for key in NAME_KEYS {
            self.set_names(&all, key);
        }
    }

    /// Sets one of [`NAME_KEYS`].
    fn set_names(&mut self, sets: &[&DataSet], key: &str) {
        let maps = sets.iter().filter_map(|set| set.keys.get(key)?.as_object());
        let mut names: Map<String, Value> =
            maps.flatten().map(|(k, v)| (k.clone(), v.clone())).collect();
        for (name, value) in &mut names {
            let is_needed = key != "message_roles" && !OPTIONAL_COLUMNS.contains(&name.as_str());
            *value = self.agreed(sets, key, name, |_| is_needed).unwrap_or_default();
        }
        if !names.is_empty() {
            self.set(key, names);
        }
    }

    /// Returns the first value that a data set has for `key`, or for its entry `name`. Refuses a data
    /// set that has another value, or none although the value `concerns` it.
    fn agreed(
        &mut self,
        sets: &[&DataSet],
        key: &str,
        name: &str,
        concerns: impl Fn(&DataSet) -> bool,
    ) -> Option<Value> {
        let value = |set: &DataSet| {
            let value = set.keys.get(key)?;
            if name.is_empty() { Some(value.clone()) } else { value.get(name).cloned() }
        };
        let (owner, first) = sets.iter().find_map(|set| Some((set, value(set)?)))?;
        let differs = |set: &DataSet| value(set).map_or_else(|| concerns(set), |own| own != first);
        if let Some(other) = sets.iter().find(|set| differs(set)) {
            let why = format!(
                "{} needs it and {} does not, but in a recipe it holds for all data sets",
                owner.name, other.name
            );
            self.refuse_because(format!("{key}.{name}").trim_end_matches('.'), &first, &why);
        }
        Some(first)
    }
}

fn one_or_many(names: Vec<String>) -> Value {
    match names.as_slice() {
        [one] => json!(one),
        _ => json!(names),
    }
}
