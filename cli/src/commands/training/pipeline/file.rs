//! Pipeline files: stages with the recipes, merges and evaluations that they run.

use std::path::{Path, PathBuf};

use fleetune_shared::recipe::read::type_mistake;
use fleetune_shared::recipe::{OneOrMany, read_values_with};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::register::{GateFile, RegisterFile};
use crate::Failure;
use crate::commands::inference::eval::EvalKeys;
use crate::recipe::{Changes, RecipeText, sets_text};

/// Pipeline as written by a user.
#[derive(Debug)]
pub(super) struct PipelineFile {
    /// Folder that paths are relative to.
    pub(super) folder: PathBuf,
    pub(super) name: String,
    /// Stages in an order in which each needs only earlier ones.
    pub(super) stages: Vec<(String, StageFile)>,
    /// Stage that follows them all, and registers a result.
    pub(super) register: Option<RegisterFile>,
}

/// Stage as written by a user. Exactly one of the first four keys is set.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct StageFile {
    /// Recipe to run.
    pub(super) recipe: Option<RecipeSource>,
    /// Recipe whose `sweep` to run.
    pub(super) sweep: Option<RecipeSource>,
    /// Stage whose adapter is merged into its base.
    pub(super) merge: Option<String>,
    /// Rows on which to evaluate.
    pub(super) eval: Option<PathBuf>,
    /// Stage whose result is evaluated, or `base:STAGE` for the models that it starts from.
    pub(super) of: Option<String>,
    /// Trials of that stage's sweep that are evaluated; `None` for the best.
    pub(super) trials: Option<Trials>,
    /// Options of an evaluation, which stand among the other keys.
    #[serde(skip)]
    pub(super) options: EvalKeys,
    /// Scorers of an evaluation, in place of those of the training behind `of`.
    pub(super) scorers: Option<Vec<Value>>,
    /// Recipe keys to set.
    pub(super) set: Map<String, Value>,
    /// Changes of the command line, which follow those of `set`.
    #[serde(skip)]
    pub(super) changes: Changes,
    /// Stages that must succeed first, besides those whose results are used.
    needs: Option<OneOrMany>,
    /// Whether it is an evaluation for the gate of the last stage, which tests the alias's version too.
    #[serde(skip)]
    pub(super) is_of_gate: bool,
}

/// Trials of a sweep that an evaluation measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Trials {
    Best,
    All,
}

/// Start of an `of` that names the bases of a stage.
const BASE_OF: &str = "base:";

/// Recipe of a stage.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, expecting = "expected the path of a recipe, or its keys")]
pub(super) enum RecipeSource {
    File(PathBuf),
    Keys(Map<String, Value>),
}

impl StageFile {
    /// Returns the stages that must succeed first.
    pub(super) fn needs(&self) -> Vec<String> {
        self.needs.as_ref().map_or_else(Vec::new, OneOrMany::to_vec)
    }

    /// Returns the stage that it merges or evaluates, or whose bases it evaluates.
    pub(super) fn subject(&self) -> Option<&str> {
        let of = self.of.as_deref().map(|name| name.strip_prefix(BASE_OF).unwrap_or(name));
        self.merge.as_deref().or(of)
    }

    /// Returns whether it evaluates the bases of its subject.
    pub(super) fn is_of_bases(&self) -> bool {
        self.of.as_ref().is_some_and(|name| name.starts_with(BASE_OF))
    }

    /// Returns the recipe that the stage runs or sweeps.
    pub(super) fn recipe_source(&self) -> Option<&RecipeSource> {
        self.recipe.as_ref().or(self.sweep.as_ref())
    }

    /// Returns the evaluation of a `file` of the `last` stage's gate. It waits for the tests of that file among
    /// the `others`, whose result it may then reuse.
    fn of_gate(last: &RegisterFile, file: &GateFile, others: &[(String, Self)]) -> Self {
        let (eval, of) = (Some(file.rows.clone()), Some(last.of.clone()));
        let alike = others.iter().filter(|(_, it)| it.eval == eval && it.of == of);
        let needs = Some(OneOrMany::Many(alike.map(|(name, _)| name.clone()).collect()));
        let (options, scorers) = (last.options.clone(), last.scorers.clone());
        Self { eval, of, needs, options, scorers, is_of_gate: true, ..Self::default() }
    }

    fn read(name: &str, mut keys: Value) -> Result<Self, Failure> {
        let invalid = |why: String| refused(format!("stage `{name}`: {why}"));
        let options = keys.as_object_mut().map(EvalKeys::take_from).unwrap_or_default();
        let stage = Self::deserialize(&keys).map_err(|why| invalid(Self::mistake(&keys, &why)))?;
        stage.check(name, &options)?;
        Ok(Self { options: EvalKeys::read(options).map_err(invalid)?, ..stage })
    }

    /// Words the `error` of reading the `keys` of a stage.
    fn mistake(keys: &Value, error: &serde_json::Error) -> String {
        let error = error.to_string();
        if error.starts_with("unknown field") {
            return error + ", or with `eval` an option of `fleetune eval`, such as `num_fewshot`";
        }
        let Some(keys) = keys.as_object() else {
            return "expected keys and values, such as `recipe: FILE`".into();
        };
        let of_key = |(key, value): (&String, &Value)| {
            type_mistake(key, value, |value| Self::deserialize(json!({key: value})))
        };
        keys.iter().find_map(of_key).unwrap_or(error)
    }

    fn check(&self, name: &str, options: &Map<String, Value>) -> Result<(), Failure> {
        let works = [
            self.recipe.is_some(),
            self.sweep.is_some(),
            self.merge.is_some(),
            self.eval.is_some(),
        ];
        if works.iter().filter(|is_set| **is_set).count() != 1 {
            let expected = "expected one of `recipe`, `sweep`, `merge`, `eval` and `register`";
            return Err(refused(format!("stage `{name}`: {expected}")));
        }
        if self.eval.is_some() != self.of.is_some() {
            let why = "`eval` names the rows, and `of` the stage whose result is evaluated";
            return Err(refused(format!("stage `{name}`: {why}")));
        }
        // `max_new_tokens` in another stage only gets a warning.
        let keys = options.keys().map(String::as_str).filter(|key| *key != "max_new_tokens");
        let misplaced = keys.chain(self.trials.map(|_| "trials")).next();
        if let Some(key) = misplaced.filter(|_| self.eval.is_none()) {
            let advice = match key {
                "encoding" | "quoting" => format!("; a recipe has `dataset_{key}`"),
                "image_folder" => "; a recipe takes it under `set`".into(),
                _ => String::new(),
            };
            return Err(refused(format!("stage `{name}`: `{key}` belongs to `eval`{advice}")));
        }
        if self.trials.is_some() && self.is_of_bases() {
            let why = "`trials` does not apply to `base:`, which evaluates each base once";
            return Err(refused(format!("stage `{name}`: {why}")));
        }
        if self.scorers.is_some() && self.eval.is_none() {
            let why =
                "`scorers` belongs to `eval`; a training takes it in its recipe or under `set`";
            return Err(refused(format!("stage `{name}`: {why}")));
        }
        Ok(())
    }
}

pub(super) fn refused(message: String) -> Failure {
    Failure::new("recipe", message)
}

/// Cuts the stage off `STAGE:KEY=VALUE`, if it has one.
fn split_stage(pair: &str) -> (Option<&str>, &str) {
    let key = pair.split_once('=').map_or(pair, |(key, _)| key);
    key.rfind(':').map_or((None, pair), |at| (Some(&pair[..at]), &pair[at + 1..]))
}

/// Returns whether a number or truth value stands for text at these keys of a pipeline.
fn is_text(path: &[&str], value: &Value) -> bool {
    match path {
        ["name"]
        | ["stages", _, "recipe" | "sweep" | "merge" | "eval" | "of" | "needs" | "stop"] => true,
        ["stages", _, "system" | "fewshot_data" | "register" | "note"]
        | ["stages", _, "alias" | "better_on" | "no_worse_on", ..] => true,
        ["stages", _, "scorers", within @ ..] => sets_text("scorers", within, value),
        ["stages", _, "set" | "recipe" | "sweep", key, within @ ..] => {
            sets_text(key, within, value)
        }
        _ => false,
    }
}

impl PipelineFile {
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let source = RecipeText::read(path)?;
        let name = source.stem.clone().unwrap_or_else(|| "pipeline".into());
        source.parse(|text| Self::parse(text, name, source.folder.clone()))
    }

    /// Gives the stages their values of `--set`: `KEY=VALUE` for all that have a recipe, and
    /// `STAGE:KEY=VALUE` for one.
    pub(super) fn change(&mut self, pairs: &[String]) -> Result<(), Failure> {
        let pairs: Vec<_> = pairs.iter().map(|pair| split_stage(pair)).collect();
        self.stages.iter_mut().try_for_each(|(name, stage)| {
            let own = pairs.iter().filter(|(of, _)| of.is_none_or(|of| of == name.as_str()));
            Changes::parse(own.map(|(_, pair)| *pair)).map(|changes| stage.changes = changes)
        })?;
        let trained = self.stages.iter().filter(|(_, stage)| stage.recipe_source().is_some());
        let names: Vec<&str> = trained.map(|(name, _)| name.as_str()).collect();
        match pairs.iter().filter_map(|(of, _)| *of).find(|of| !names.contains(of)) {
            Some(stage) => Err(Failure::usage(&format!(
                "--set: `{stage}` is no stage with a recipe, expected one of `{}`",
                names.join("`, `")
            ))),
            None => Ok(()),
        }
    }

    fn parse(text: &str, named: String, folder: PathBuf) -> Result<Self, Failure> {
        let Value::Object(mut file) = read_values_with(text, &is_text)? else {
            return Err(refused("expected `name` and `stages`".into()));
        };
        let name = file.shift_remove("name");
        let name = name.as_ref().and_then(Value::as_str).map_or(named, str::to_owned);
        let Some(Value::Object(stages)) = file.shift_remove("stages") else {
            return Err(refused("`stages` is missing".into()));
        };
        if let Some(key) = file.keys().next() {
            return Err(refused(format!("unknown key `{key}`, expected `name` or `stages`")));
        }
        let (mut read, mut register) = (Vec::new(), None);
        for (name, stage) in stages {
            if stage.get(RegisterFile::KEY).is_none() {
                let stage = StageFile::read(&name, stage)?;
                read.push((name, stage));
            } else if let Some(first) = register.replace(
                RegisterFile::read(&name, stage)
                    .map_err(|why| refused(why).hint(RegisterFile::FORM))?,
            ) {
                return Err(refused(format!(
                    "stages `{}` and `{name}` both have `register`, expected at most one",
                    first.name
                )));
            }
        }
        if read.is_empty() && register.is_none() {
            return Err(refused("`stages` is empty".into()));
        }
        if let Some(last) = &register {
            for file in &last.gate {
                if read.iter().any(|(other, _)| *other == file.stage) {
                    return Err(refused(format!(
                        "stage `{}`: it makes a stage `{}`, so rename the other stage of that name",
                        last.name, file.stage
                    )));
                }
                let stage = StageFile::of_gate(last, file, &read);
                read.push((file.stage.clone(), stage));
            }
        }
        Ok(Self { folder, name, stages: read, register })
    }
}

/// Sorts stages so that each needs only earlier ones, and keeps their order otherwise. `needs` has
/// the names that each stage needs.
pub(super) fn sorted<T>(
    stages: Vec<(String, T)>,
    needs: impl Fn(&T) -> Vec<String>,
) -> Result<Vec<(String, T)>, Failure> {
    let names: Vec<String> = stages.iter().map(|(name, _)| name.clone()).collect();
    let (mut left, mut done) = (stages, Vec::<(String, T)>::new());
    while !left.is_empty() {
        let is_ready = |(_, stage): &(String, T)| {
            needs(stage).iter().all(|need| done.iter().any(|(name, _)| name == need))
        };
        let Some(next) = left.iter().position(is_ready) else {
            let unknown = |stage| needs(stage).into_iter().find(|need| !names.contains(need));
            let misspelled = left.iter().find(|(_, stage)| unknown(stage).is_some());
            let (name, stage) = misspelled.unwrap_or(&left[0]);
            return Err(refused(match unknown(stage) {
                Some(need) if need.contains('#') => format!(
                    "stage `{name}` needs `{need}`, but a stage passes on all its rows; leave out the \
                     part from `#`, and set `max_samples` or `test_split_size`"
                ),
                Some(need) if need.contains('@') => format!(
                    "stage `{name}` needs `{need}`, but a stage passes on only its result; leave out \
                     the part from `@`; with a validation set, that result is its best weights"
                ),
                Some(need) => {
                    let names = names.join("`, `");
                    format!("stage `{name}` needs `{need}`, expected one of `{names}`")
                }
                None => format!("stage `{name}` depends on itself through other stages"),
            }));
        };
        done.push(left.remove(next));
    }
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(stages: &str) -> Result<PipelineFile, Failure> {
        PipelineFile::parse(&format!("stages:\n{stages}"), "file".into(), PathBuf::new())
    }

    fn message(error: Failure) -> String {
        match error {
            Failure::Error(report) => report.message,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_pipeline_of_a_model_card_is_read() {
        use fleetune_shared::{ArtifactFile, BlobHash, ByteSize, Input, InputRole, Recipe};
        let card = |keys: &str, inputs: &[Input]| {
            let recipe = Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}"));
            fleetune_card::ModelCard::of_training(&recipe.unwrap(), inputs)
        };
        let name = "adapter_model.safetensors".to_owned().try_into().unwrap();
        let blob = BlobHash([1; 32]);
        let file = ArtifactFile { name, blob, bytes: ByteSize(1) };
        let first = card("system_prompt: \"a: 1\\n# b\"\ntest_split_size: 2\nscorers: [json]", &[]);
        let inputs = [Input { role: InputRole::Adapter, file }];
        let mut second = card("task: dpo\ninit_adapter: first", &inputs);
        second.add_stage(&[blob].into(), first);
        let text = second.markdown();
        let block = text.split_once("```yaml\nstages:\n").unwrap().1.split_once("```").unwrap().0;
        let recipes = read(block).unwrap().stages.into_iter().map(|(name, stage)| {
            let Some(RecipeSource::Keys(keys)) = stage.recipe else { panic!("{block}") };
            (name, Recipe::read(&Value::Object(keys).to_string()).unwrap())
        });
        let [(name, sft), (_, dpo)] = &Vec::from_iter(recipes)[..] else { panic!("{block}") };
        assert_eq!(sft.data.system_prompt.as_deref(), Some("a: 1\n# b"));
        assert_eq!(dpo.init_adapter, Some(format!("job:{name}")));
    }

    #[test]
    fn names_can_be_numbers() {
        let stages = "  01: {recipe: x, set: {name: 1.10, r: 4}}\n  2: {merge: 01}\nname: 2024";
        let PipelineFile { name, stages, .. } = read(stages).unwrap();
        assert_eq!((name.as_str(), stages[1].1.merge.as_ref()), ("2024", Some(&stages[0].0)));
        assert!(stages[0].1.set["name"] == "1.10" && stages[0].1.set["r"] == 4);
    }

    #[test]
    fn a_syntax_error_names_the_file_and_a_no_break_space() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "name:\u{a0}a\nstages: {}").unwrap();
        let read = PipelineFile::read(file.path());
        let Err(Failure::Error(report)) = read else { panic!() };
        assert!(report.message.starts_with(&format!("{}: not readable", file.path().display())));
        assert!(report.hint.unwrap().starts_with("line 1 has a no-break space"));
    }

    #[test]
    fn each_stage_has_one_kind_of_work() {
        let file = read("  sft: {recipe: sft.yaml, needs: a}\n  a: {merge: sft}").unwrap();
        assert_eq!(file.name, "file");
        assert_eq!(file.stages[0].1.needs(), ["a"]);
        for (stages, part) in [
            ("  a: {}", "expected one of `recipe`"),
            ("  a: {recipe: x, merge: b}", "expected one of `recipe`"),
            ("  a: {eval: x}", "`of` the stage"),
            ("  a: {recipe: x, encoding: gbk}", "belongs to `eval`"),
            ("  a: {recipe: x, quoting: false}", "`dataset_quoting`"),
            ("  a: {recipe: x, scorers: [json]}", "`scorers` belongs to `eval`"),
            ("  a: {recipe: x, limit: 9}", "`limit` belongs to `eval`"),
            ("  a: {eval: x, of: b, sample: 0}", "`sample` is 0, expected at least 1 row"),
            ("  a: {eval: x, of: b, limit: 0}", "`limit` is 0, expected at least 1 row"),
            ("  a: {eval: x, of: b, limit: '10'}", "is \"10\": a number in quotation marks"),
            ("  a: {eval: x, of: b, limit: -1}", "`limit` is -1: expected a whole number"),
            ("  a: {eval: x, of: b, sample: few}", "is \"few\": expected a whole number"),
            ("  a: {recipe: x, set: 3}", "`set` is 3: expected keys and values"),
            ("  a: x.yaml", "expected keys and values, such as `recipe: FILE`"),
            ("  a: {eval: x, of: b, sample: 5, limit: 9}", "exclude each other"),
            ("  a: {eval: x, of: b, fewshot_data: y}", "needs `num_fewshot`"),
            ("  a: {recipes: x}", "unknown field `recipes`"),
        ] {
            let found = message(read(stages).unwrap_err());
            assert!(found.contains(part), "{found}");
        }
    }

    #[test]
    fn one_stage_may_register_a_result() {
        let last = "  7: {recipe: x}\n  b: {register: 2024, of: 7, alias: [prod, 1.10], note: 3}";
        let file = read(last).unwrap();
        assert_eq!((file.stages.len(), file.register.unwrap().name.as_str()), (1, "b"));
        for (stages, part) in [
            ("  a: {register: m}", "missing field `of`"),
            ("  a: {register: m, of: b, merge: b}", "unknown field `merge`"),
            ("  a: {register: m, of: b, better_on: t}", "need exactly one `alias`"),
            ("  a: {register: m, of: b, alias: p, limit: 9}", "`limit` needs `better_on`"),
            ("  a-1: {recipe: x}\n  a: {register: m, of: b, alias: p, better_on: t}", "rename"),
            ("  a: {register: a/b, of: b}", "is not the name of a model"),
            ("  a: {register: m, of: b, alias: latest}", "always means the newest"),
            ("  a: {register: m, of: c}\n  b: {register: n, of: c}", "expected at most one"),
        ] {
            let found = message(read(stages).unwrap_err());
            assert!(found.contains(part), "{found}");
        }
    }

    #[test]
    fn each_file_of_a_gate_gets_a_stage_after_the_tests_of_that_file() {
        let stages = "  t: {eval: new, of: s}\n  \
                      k: {register: m, of: s, alias: p, better_on: new, no_worse_on: [a, 2026]}";
        let file = read(stages).unwrap();
        let line = |(name, it): &(String, StageFile)| {
            format!("{name} {} {:?}", it.eval.as_ref().unwrap().display(), it.needs())
        };
        let lines = Vec::from_iter(file.stages[1..].iter().map(line));
        assert_eq!(lines, ["k-1 new [\"t\"]", "k-2 a []", "k-3 2026 []"]);
    }

    #[test]
    fn a_change_is_for_all_recipes_or_for_one_stage() {
        let mut file = read("  a: {recipe: x}\n  b: {sweep: z}\n  c: {merge: a}").unwrap();
        file.change(&["seed=1".into(), "b:init_adapter=job:a".into()]).unwrap();
        let touched = |key| [0, 1].map(|at| file.stages[at].1.changes.touches(key));
        assert_eq!((touched("seed"), touched("init_adapter")), ([true, true], [false, true]));
        let found = message(file.change(&["c:r=4".into()]).unwrap_err());
        assert!(found.ends_with("no stage with a recipe, expected one of `a`, `b`"), "{found}");
    }

    #[test]
    fn stages_follow_those_that_they_need() {
        let order = |stages: &[(&str, &[&str])]| {
            let stages = stages.iter().map(|(name, needs)| ((*name).to_owned(), needs.to_vec()));
            let needs = |needs: &Vec<&str>| needs.iter().map(|it| (*it).to_owned()).collect();
            sorted(stages.collect(), needs)
                .map(|stages| stages.into_iter().map(|(name, _)| name).collect::<Vec<_>>())
                .map_err(message)
        };
        assert_eq!(
            order(&[("c", &["a", "b"]), ("a", &[]), ("b", &["a"])]).unwrap(),
            ["a", "b", "c"]
        );
        assert!(order(&[("a", &["b"]), ("b", &["a"])]).unwrap_err().contains("depends on itself"));
        assert!(order(&[("a", &["x"])]).unwrap_err().contains("needs `x`, expected one of `a`"));
        assert!(order(&[("a", &["b"]), ("b", &["x"])]).unwrap_err().contains("`b` needs `x`"));
    }
}
