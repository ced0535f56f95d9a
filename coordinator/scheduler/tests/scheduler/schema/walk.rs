//! Schema of entries and snapshots: a line for each type, field, variant and word.

use std::collections::{BTreeMap, BTreeSet};

use super::source::{Declaration, File, list, without_visibility};

/// Types without keys or words of their own. `Self` is visited already.
const PLAIN: &str = "bool u8 u16 u32 u64 u128 usize i32 i64 f32 f64 String Value Self";

/// Types whose JSON is that of their parameter, a list of it, or two bounds of it.
const WRAPPERS: &str = "Option Box Vec VecDeque Vector BTreeSet OrdSet CloneOnWrite Range";

/// Types that are written as another one. `S` is the parameter of `Job`, and the names of
/// hyperparameters are lines of their own.
const WRITTEN_AS: [(&str, &str); 4] = [
    ("SavedPath", "String"),
    ("Recipe", "RecipeKeys"),
    ("S", "JobSpec"),
    ("Hyperparameter", "String"),
];

/// Words that code reads from free text: their key, a part of the path of the source files, and the
/// texts between which they are string literals.
const WORDS: [(&str, &str, &str, &str); 14] = [
    ("model.model_type", "model_spec/famil", "model_type: ", "\n"),
    ("model.features.wrapper", "model_spec/famil", "wrappers: ", "\n"),
    ("recipe.dataset_columns", "recipe/validate", "const COLUMNS", "];"),
    ("recipe.init_lora_weights", "recipe/validate", "fn init(", "refuse("),
    ("recipe.loss_type", "recipe/settings", "const ALL: [(&str", "];"),
    ("recipe.loss_type", "recipe/validate", "one_loss(file, &[", "]"),
    ("recipe.message_property_mappings", "recipe/validate", "const MESSAGE_KEYS", "];"),
    ("recipe.message_roles", "recipe/validate", "const ROLES", "];"),
    ("recipe.metric_for_best_model", "recipe/metric", "const ", ";\n"),
    ("recipe.metric_for_best_model", "recipe/metric", "fn eval_metrics(", "\n    }"),
    ("recipe.optim_args", "recipe/validate", "fn moments(", "\n}"),
    ("recipe.rewards", "validate/rewards", "static KINDS", "\n];"),
    ("recipe.rewards", "validate/rewards", "fn ", "\n}"),
    ("recipe.scale_rewards", "recipe/validate", "fn scaling(", "refuse("),
];

type Schema = BTreeSet<String>;

pub(super) fn read(files: &[File]) -> Schema {
    let mut types = BTreeMap::<_, Vec<_>>::new();
    for file in files {
        for declared in file.types() {
            types.entry(declared.name).or_default().push((file.path.as_str(), declared));
        }
    }
    let mut walk = Walk { types: &types, schema: Schema::new() };
    walk.any_type("Entry", "entry.rs");
    walk.any_type("ReleasedEntry", "");
    walk.any_type("State", "");
    walk.any_type("Snapshot", "");
    walk.any_type("OwnPart", "");
    let is_word = |text: &&str| {
        text.starts_with(char::is_alphabetic)
            && text.chars().all(|c| c.is_alphanumeric() || "_-/".contains(c))
    };
    for (key, path, start, end) in WORDS {
        let texts = between(files, path, start, end);
        for word in texts.iter().flat_map(|text| text.split('"').skip(1)).filter(is_word) {
            walk.add(format!("{key}={word}"), &[]);
        }
    }
    for key in between(files, "own_keys", "\nhyperparameters! {", "}")[0].split_whitespace() {
        walk.add(format!("Hyperparameter::{key}"), &[]);
    }
    walk.schema
}

fn between<'a>(files: &'a [File], path: &str, start: &str, end: &str) -> Vec<&'a str> {
    let files = files.iter().filter(|file| file.path.contains(path));
    let rests = files.flat_map(|file| file.text.split(start).skip(1));
    let texts: Vec<_> = rests.filter_map(|rest| rest.split(end).next()).collect();
    assert!(!texts.is_empty(), "`{start}` is no longer in {path}; correct it in {}", file!());
    texts
}

struct Walk<'a> {
    /// Declarations by their name, each with its file.
    types: &'a BTreeMap<&'a str, Vec<(&'a str, Declaration<'a>)>>,
    schema: Schema,
}

impl Walk<'_> {
    fn add(&mut self, mut line: String, options: &[&str]) {
        // Aliases have their own lines, and the names of functions are not in the JSON.
        for option in options.iter().filter(|option| !option.starts_with("alias")) {
            let name = option.split(' ').next().unwrap();
            line += " #";
            line += if name.ends_with("with") || name.ends_with("_if") { name } else { option };
        }
        self.schema.insert(line);
    }

    /// Visits a type as it is written in `file`.
    fn any_type(&mut self, text: &str, file: &str) {
        let name = text.split(['<', '(', '[', ';']).next().unwrap().rsplit("::").next().unwrap();
        let is_in = |names: &str| names.split(' ').any(|known| known == name);
        if let Some((_, other)) = WRITTEN_AS.iter().find(|(known, _)| *known == name) {
            self.any_type(other, file);
        } else if name.is_empty() || is_in(WRAPPERS) {
            list(text).0.iter().for_each(|inner| self.any_type(inner, file));
        } else if name.ends_with("Map") {
            let (parameters, _) = list(text);
            self.any_type(parameters[0], file);
            self.any_type(parameters[1], file);
        } else if !is_in(PLAIN) {
            let all = self.types.get(name).map_or(&[][..], Vec::as_slice);
            let found = all.iter().find(|(path, _)| all.len() == 1 || path.ends_with(file));
            let Some((file, declared)) = found else {
                let (count, here) = (all.len(), file!());
                panic!("{file} uses `{name}`, of which {count} derive serde; list it in {here}");
            };
            self.declared_type(declared, file);
        }
    }

    fn declared_type(&mut self, it: &Declaration<'_>, file: &str) {
        if it.keyword == "type" {
            self.add(format!("{} {}", it.name, it.body), &[]);
            return self.any_type(it.body.trim_matches(['=', ' ', ';']), file);
        }
        self.add(it.name.into(), &it.options);
        let read_from = it.option("from").filter(|_| it.derives == ["Deserialize"]);
        if let Some(other) = it.option("into").or(read_from) {
            self.any_type(other, file);
        } else if it.keyword == "enum" {
            for variant in list(it.body).0 {
                self.variant(it, &Declaration::read(variant), file);
            }
        } else {
            self.fields(it.name, it, file);
        }
    }

    fn variant(&mut self, of: &Declaration<'_>, it: &Declaration<'_>, file: &str) {
        let name = match (it.option("rename"), of.option("rename_all")) {
            (Some(name), _) => name.into(),
            (None, None) => it.name.into(),
            (None, Some("snake_case")) => snake_case(it.name),
            (None, Some(case)) => panic!("{} has names in {case}, expected snake_case", of.name),
        };
        for name in it.values("alias").chain([name.as_str()]) {
            self.add(format!("{}::{name}", of.name), &it.options);
        }
        self.fields(&format!("{}::{name}", of.name), it, file);
    }

    fn fields(&mut self, owner: &str, of: &Declaration<'_>, file: &str) {
        let body = of.body;
        if body.starts_with('(') {
            for (at, text) in list(body).0.into_iter().map(without_visibility).enumerate() {
                self.add(format!("{owner}.{at}: {text}"), &[]);
                self.any_type(text, file);
            }
        } else if body.starts_with('{') {
            let fields = list(body).0.into_iter().map(Declaration::read);
            for mut field in fields.filter(|field| field.option("skip").is_none()) {
                if of.skips_none && field.body.starts_with(": Option<") {
                    field.options.insert(0, "skip_serializing_if");
                }
                self.field(owner, &field, file);
            }
        }
    }

    fn field(&mut self, owner: &str, it: &Declaration<'_>, file: &str) {
        let (name, text) = (it.option("rename").unwrap_or(it.name), it.body[1..].trim());
        self.add(format!("{owner}.{name}: {text}"), &it.options);
        for alias in it.values("alias") {
            self.add(format!("{owner}.{alias}: alias of {name}"), &[]);
        }
        self.any_type(text, file);
    }
}

fn snake_case(name: &str) -> String {
    let letters = name.chars().flat_map(|c| [c.is_uppercase().then_some('_'), Some(c)]).flatten();
    letters.skip(1).collect::<String>().to_lowercase()
}
