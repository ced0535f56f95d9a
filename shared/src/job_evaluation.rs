//! An evaluation job as one value.
//!
//! A job stores it in its [`EvalSpec`](crate::EvalSpec) and in [files](EvalFile) among its inputs.
//! The options are read by their keys here, so that a new one needs no change.

use fleetune_spec::input_names::EvalFile;
use fleetune_spec::recipe::metric::{is_likelihood_score, is_scorer_metric};
use fleetune_spec::recipe::settings::scorer::{Scorer, judge_names};
use fleetune_spec::recipe::settings::tools::ToolSettings;
use fleetune_spec::recipe::validate::scorers::ScorerList;
use serde_json::{Map, Value, json};

use crate::conditions::{Aspect, Condition, Conditions};
use crate::inputs::{InputKind, JobInputs};
use crate::recipe::eval_metric_name;
use crate::score_rules::ScoreRules;
use crate::trained_rows::TrainedRows;
use crate::view::JobView;
use crate::{
    ArtifactFile, BlobHash, ByteSize, Input, InputRole, InputSlot, JobSpec, TrainSummary, Work,
};

/// Name of the setting for the token limit.
pub const MAX_NEW_TOKENS: &str = "max_new_tokens";
const TOOLS: &str = "tools";
const ITERATIONS: &str = "max_tool_calling_iterations";
/// Option that changes no score, so an evaluation with it counts as the one without it, once its
/// options are read.
const PROBABILITY: &str = "probability";
/// Option that counts as a part of the token limit, and so concerns no likelihood.
pub const LIMIT_FOLLOWS: &str = "limit_follows_answers";
/// Option for rows from which no client has chosen the test split. It changes no score.
pub const REFUSES_SPLITS: &str = "refuses_splits";
/// File in the result of a job that has this option, although no row can raise its limit. The command line leaves the
/// option out for such rows, but the coordinator reads none.
pub const FIXED_LIMIT_FILE: &str = "fixed_limit.json";

/// Returns whether the scores of an evaluation show that it generated nothing, so that its token limit had no effect.
#[must_use]
pub fn has_only_likelihoods(summary: &TrainSummary) -> bool {
    // The `macro_f1` of generated labels comes with `exact_match`.
    let is_likelihood = |score: &String| is_likelihood_score(score) || score == "macro_f1";
    !summary.results.is_empty() && summary.results.keys().all(is_likelihood)
}

/// Rows, options, scorers and token limit of an evaluation job.
///
/// The options and the scorers are known by the hashes of their files until those are
/// [read](Self::read). The files of a job that has ended may have been removed.
#[derive(Clone, Debug)]
pub struct JobEvaluation {
    /// Inputs besides the weights.
    inputs: Vec<Input>,
    /// `None` if the view of the job lacks it.
    max_new_tokens: Option<u32>,
    /// Whether rows with longer expected answers get a higher limit; `false` until the options are read.
    limit_follows: bool,
    /// Whether the result has the [`FIXED_LIMIT_FILE`].
    has_fixed_limit: bool,
    /// Hash of the result's record of [`TrainedRows`].
    trained_rows: Option<BlobHash>,
    /// Options that differ from their defaults.
    options: Option<Map<String, Value>>,
    scorers: Option<ScorerList>,
    rules: ScoreRules,
}

impl JobEvaluation {
    /// Size up to which a coordinator, an agent or a client reads one of the [`Self::setting_files`].
    pub const FILE_BYTES_MAX: ByteSize = ByteSize(1 << 20);

    /// Returns that of a job; `None` for other work.
    #[must_use]
    pub fn of_spec(spec: &JobSpec) -> Option<Self> {
        let Work::Eval(eval) = &spec.work else { return None };
        Some(Self::new(&spec.inputs, Some(eval.max_new_tokens)))
    }

    /// Returns that of an evaluation job's view.
    #[must_use]
    pub fn of_view(job: &JobView) -> Self {
        let rules = ScoreRules::of(job.artifact.as_ref());
        let record = job.artifact.as_ref().and_then(|it| it.file(TrainedRows::FILE));
        let fixed_limit = job.artifact.as_ref().and_then(|it| it.file(FIXED_LIMIT_FILE));
        Self {
            rules,
            has_fixed_limit: fixed_limit.is_some(),
            trained_rows: record.map(|it| it.blob),
            ..Self::new(&job.inputs, job.max_new_tokens)
        }
    }

    fn new(inputs: &[Input], max_new_tokens: Option<u32>) -> Self {
        let inputs = JobInputs(inputs);
        let has_options = inputs.has(InputKind::Eval(EvalFile::Options));
        let own =
            inputs.files().filter(|it| matches!(it.role, InputRole::Data | InputRole::Reward));
        let options = if has_options { None } else { Some(Map::new()) };
        let rules = ScoreRules::Unknown;
        Self {
            inputs: own.cloned().collect(),
            max_new_tokens,
            limit_follows: false,
            has_fixed_limit: false,
            trained_rows: None,
            options,
            scorers: None,
            rules,
        }
    }

    /// Iterates over the files with the rows.
    pub fn rows(&self) -> impl Iterator<Item = &Input> {
        JobInputs(&self.inputs).of_kind(InputKind::Rows)
    }

    /// Returns the name of the rows in a table.
    #[must_use]
    pub fn rows_name(&self) -> String {
        Vec::from_iter(self.rows().map(|it| it.file.name.as_str())).join("+")
    }

    /// Returns the hashes of the rows and their images, and of the record of those that were trained on.
    #[must_use]
    pub fn row_hashes(&self) -> Vec<BlobHash> {
        self.hashes(is_of_rows).into_iter().chain(self.trained_rows).collect()
    }

    /// Returns them without a record of rows that are left out. The record that all rows were trained on stays,
    /// since such scores are no test.
    #[must_use]
    pub fn given_row_hashes(&self) -> Vec<BlobHash> {
        let of_all = self.trained_rows.filter(|record| !TrainedRows::leaves_out(*record));
        self.hashes(is_of_rows).into_iter().chain(of_all).collect()
    }

    /// Returns a value that is equal if the same trained rows of a file are left out; `None` if none is.
    #[must_use]
    pub fn left_out_rows(&self) -> Option<BlobHash> {
        self.trained_rows.filter(|record| TrainedRows::leaves_out(*record))
    }

    /// Returns those and the hashes of the options, by which `compare` names its columns.
    #[must_use]
    pub fn column_hashes(&self) -> Vec<BlobHash> {
        let of_inputs = self.hashes(|kind| is_of_rows(kind) || is_option(kind));
        of_inputs.into_iter().chain(self.trained_rows).collect()
    }

    /// Iterates over the files with the options and with the scorers, in this order.
    pub fn setting_files(&self) -> impl Iterator<Item = &Input> {
        [EvalFile::Options, EvalFile::Scorers].into_iter().filter_map(|it| self.file(it))
    }

    /// Returns those of them that are small enough for [`Self::read`].
    #[must_use]
    pub fn files_to_read(&self) -> Vec<ArtifactFile> {
        let files = self.setting_files().map(|it| it.file.clone());
        files.filter(|it| it.bytes <= Self::FILE_BYTES_MAX).collect()
    }

    /// Takes the content of one of the [`Self::files_to_read`]. One that this version does not
    /// understand stays known by its hash.
    pub fn read(&mut self, file: &ArtifactFile, content: &[u8]) {
        match (EvalFile::of_data(file.name.as_str()), serde_json::from_slice(content)) {
            (Some(EvalFile::Options), Ok(Value::Object(mut options))) => {
                self.limit_follows = options.shift_remove(LIMIT_FOLLOWS).is_some();
                let removed = [PROBABILITY, REFUSES_SPLITS].map(|key| options.shift_remove(key));
                let is_shorter = removed.iter().any(Option::is_some) || self.limit_follows;
                let plain = is_shorter.then(|| json!(options).to_string());
                options.retain(|_, value| !value.is_null() && *value != json!({}));
                if let Some(plain) = plain {
                    self.replace_options(file, (!options.is_empty()).then_some(&plain));
                }
                if let Some(template) = self.file(EvalFile::Template) {
                    options.insert("template".into(), json!(template.file.blob));
                }
                if let Some(tools) = options.get_mut(TOOLS) {
                    self.identify_tools(tools);
                }
                self.options = Some(options);
            }
            (Some(EvalFile::Scorers), Ok(Value::Array(entries))) => {
                self.scorers = ScorerList::read(entries).ok();
            }
            _ => {}
        }
    }

    /// Replaces the paths in the option `tools` by the contents of their files, and leaves out the timeouts.
    fn identify_tools(&self, tools: &mut Value) {
        let Ok(settings) = serde_json::from_value::<ToolSettings>(tools.clone()) else { return };
        let inputs = JobInputs(&self.inputs);
        let entries = settings.entries().map(|(key, it)| (key, inputs.identity_of(&it.function)));
        *tools = json!([Vec::from_iter(entries), settings.iterations_max]);
    }

    /// Makes this the evaluation whose options `file` has another content, or that lacks the file.
    fn replace_options(&mut self, file: &ArtifactFile, content: Option<&String>) {
        let Some(at) = self.inputs.iter().position(|it| it.file == *file) else { return };
        match content {
            Some(text) => {
                self.inputs[at].file.blob = BlobHash(blake3::hash(text.as_bytes()).into());
            }
            None => drop(self.inputs.remove(at)),
        }
    }

    /// Returns the judges in the content of one of the [`Self::setting_files`], of any version.
    #[must_use]
    pub fn judges_in(mut content: Value) -> Vec<String> {
        let place = if content.is_array() { "" } else { "/recipe/rewards" };
        let entries = content.pointer_mut(place).and_then(Value::as_array_mut);
        judge_names(entries.into_iter().flatten()).map(std::mem::take).collect()
    }

    /// Returns the scorers that have been read.
    #[must_use]
    pub fn scorers(&self) -> &[Scorer] {
        self.scorers.as_ref().map_or(&[], ScorerList::scorers)
    }

    /// Returns the number of examples before each question; `None` until the options are read.
    #[must_use]
    pub fn num_fewshot(&self) -> Option<usize> {
        let examples = self.options.as_ref()?.get("fewshot_rows");
        Some(examples.and_then(Value::as_array).map_or(0, Vec::len))
    }

    /// Returns a value that is equal for equal tools; `None` without any, and until the options are read.
    #[must_use]
    pub fn tools(&self) -> Option<&Value> {
        self.options.as_ref()?.get(TOOLS)
    }

    /// Returns the hashes of the Python files and the encoders.
    #[must_use]
    pub fn code_hashes(&self) -> Vec<BlobHash> {
        self.hashes(is_of_scorer)
    }

    /// Returns whether both are known to be given the same rows, under any prompt. They can
    /// [leave out](Self::left_out_rows) different ones.
    #[must_use]
    pub fn has_rows_of(&self, other: &Self) -> bool {
        let choice = |it: &Self| {
            let options = it.options.as_ref()?;
            Some(["limit", "sample"].map(|key| options.get(key).cloned()))
        };
        self.hashes(is_of_rows) == other.hashes(is_of_rows)
            && choice(self).is_some()
            && choice(self) == choice(other)
    }

    /// Returns whether the evaluation is known to read all rows of its files, without an option for their format.
    #[must_use]
    pub fn reads_files_whole(&self) -> bool {
        let keys = ["limit", "sample", "encoding", "quoting", "sample_by"];
        self.options.as_ref().is_some_and(|it| !keys.iter().any(|key| it.contains_key(*key)))
    }

    /// Returns the conditions of a score, by its name in `fleetune eval`.
    #[must_use]
    pub fn conditions(&self, score: &str) -> Conditions {
        let options = Condition {
            exact: self.options.clone().map(Value::Object),
            rough: Some(json!(self.hashes(is_option))),
        };
        let limit = self.token_limit(score);
        Conditions::from([
            (Aspect::Rows, Condition::exactly(Some(json!(self.row_hashes())))),
            (Aspect::Scorer, self.scorer(score)),
            (Aspect::Options, options),
            (Aspect::Setting(TOOLS.into()), Condition::exactly(self.tool_functions())),
            (Aspect::Setting(ITERATIONS.into()), Condition::exactly(self.tool_iterations())),
            (Aspect::Rules, self.rules.condition(score)),
            (Aspect::Setting("turns".into()), self.rules.turns(score)),
            (Aspect::Setting(MAX_NEW_TOKENS.into()), Condition::exactly(limit)),
        ])
    }

    /// Describes the settings that any of `scores` depends on, such as `max_new_tokens 64`.
    #[must_use]
    pub fn settings<'a>(&self, mut scores: impl Iterator<Item = &'a String>) -> Vec<String> {
        let describe = |(name, value): (&String, &Value)| match Self::shown(value) {
            None if name == "fewshot_rows" => {
                format!("num_fewshot {}", self.num_fewshot().unwrap_or_default())
            }
            Some(value) => format!("{name} {value}"),
            None => format!("with {name}"),
        };
        let mut all = match &self.options {
            Some(options) => options.iter().map(describe).collect(),
            None => vec!["with options".to_owned()],
        };
        let limit = scores.find_map(|score| self.token_limit(score));
        let text = |limit: Value| limit.as_str().map_or_else(|| limit.to_string(), str::to_owned);
        all.extend(limit.map(|limit| format!("{MAX_NEW_TOKENS} {}", text(limit))));
        all
    }

    /// Returns the value of a setting as anybody may see it. Texts can be private.
    #[must_use]
    pub fn shown(value: &Value) -> Option<String> {
        match value {
            Value::Null => Some("unset".into()),
            Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
            Value::String(_) | Value::Array(_) | Value::Object(_) => None,
        }
    }

    fn token_limit(&self, score: &str) -> Option<Value> {
        let tokens = self.max_new_tokens.filter(|_| !is_likelihood_score(score))?;
        let may_rise = self.limit_follows && !self.has_fixed_limit;
        Some(if may_rise { json!(format!("{tokens} or more")) } else { json!(tokens) })
    }

    /// Returns [`Self::tools`] without their limit, and `null` for none, once the options are read.
    fn tool_functions(&self) -> Option<Value> {
        let tools = self.options.as_ref()?.get(TOOLS);
        Some(tools.map(|it| it.get(0).unwrap_or(it).clone()).unwrap_or_default())
    }

    fn tool_iterations(&self) -> Option<Value> {
        self.tools()?.get(1).cloned()
    }

    fn scorer(&self, score: &str) -> Condition {
        if score == "reward" || score.starts_with("rewards/") {
            // The options have the rest of a reward.
            return Condition { exact: None, rough: Some(json!(self.hashes(is_of_scorer))) };
        }
        if !is_scorer_metric(&eval_metric_name(score)) {
            return Condition::default();
        }
        let identity = |scorer: &Scorer| match (scorer.python(), scorer.judge()) {
            (Some(function), _) => {
                let slot = InputSlot::RewardFile(function.file.clone());
                json!([function.name, JobInputs(&self.inputs).digest_of(|it| it.fills(&slot))])
            }
            // A timeout changes no score.
            (_, Some(judge)) => json!([judge.model, judge.rubric, judge.scale, judge.column]),
            (None, None) => match scorer.encoder() {
                Some(encoder) => {
                    let slot = InputSlot::RewardModel(encoder.model.clone());
                    let files = JobInputs(&self.inputs).digest_of(|it| it.fills(&slot));
                    json!([format!("{:?}", encoder.measure), files])
                }
                None if self.rules.has_suited_tokenizer(scorer) == Some(true) => {
                    json!([format!("{:?}", scorer.kind), "suited"])
                }
                None => json!(format!("{:?}", scorer.kind)),
            },
        };
        let files = self.hashes(|it| is_of_scorer(it) || *it == InputKind::Eval(EvalFile::Scorers));
        let exact = self.scorers().iter().find(|it| it.name == score).map(identity);
        Condition { exact, rough: Some(json!(files)) }
    }

    fn file(&self, which: EvalFile) -> Option<&Input> {
        JobInputs(&self.inputs).of_kind(InputKind::Eval(which)).next()
    }

    fn hashes(&self, is_wanted: fn(&InputKind) -> bool) -> Vec<BlobHash> {
        let wanted = self.inputs.iter().filter(|it| is_wanted(&InputKind::of(it)));
        wanted.map(|it| it.file.blob).collect()
    }
}

fn is_of_rows(kind: &InputKind) -> bool {
    matches!(kind, InputKind::Rows | InputKind::ImagePack)
}

fn is_option(kind: &InputKind) -> bool {
    matches!(kind, InputKind::Eval(EvalFile::Options | EvalFile::Template))
}

fn is_of_scorer(kind: &InputKind) -> bool {
    matches!(kind, InputKind::PythonFile | InputKind::PythonPart(_) | InputKind::EncoderFile)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input(role: InputRole, name: &str, text: &str) -> Input {
        let blob = blake3::hash(text.as_bytes()).to_string();
        let file = json!({"name": name, "blob": blob, "bytes": text.len()});
        Input { role, file: serde_json::from_value(file).unwrap() }
    }

    fn read(options: Option<&str>) -> JobEvaluation {
        let name = EvalFile::Options.name();
        let inputs = Vec::from_iter(options.map(|text| input(InputRole::Data, name, text)));
        let mut evaluation = JobEvaluation::new(&inputs, Some(64));
        for (input, text) in inputs.iter().zip(options) {
            evaluation.read(&input.file, text.as_bytes());
        }
        evaluation
    }

    #[test]
    fn the_given_rows_ignore_those_that_are_left_out() {
        let given = |record: TrainedRows| {
            let trained_rows = Some(BlobHash(blake3::hash(record.record().as_bytes()).into()));
            JobEvaluation { trained_rows, ..read(None) }.given_row_hashes()
        };
        assert_eq!(given(TrainedRows::at(0..1)), read(None).given_row_hashes());
        assert_ne!(given(TrainedRows::All), read(None).given_row_hashes());
    }

    #[test]
    fn tools_differ_by_their_contents_and_not_by_their_paths() {
        let conditions = |tool: Option<(&str, &str, u64)>| {
            let Some((path, code, iterations)) = tool else {
                return read(None).conditions("exact_match");
            };
            let keys =
                json!({"tools": [format!("{path}:f")], "max_tool_calling_iterations": iterations});
            let options = json!({"tools": keys}).to_string();
            let mut inputs = vec![
                input(InputRole::Data, "eval_options_0.8.json", &options),
                input(InputRole::Reward, &Input::name_of_reward_file(path), code),
            ];
            let mut evaluation = JobEvaluation::new(&inputs, Some(64));
            evaluation.read(&inputs.remove(0).file, options.as_bytes());
            evaluation.conditions("exact_match")
        };
        let first = conditions(Some(("a.py", "pass", 2)));
        let found = |other| {
            let all = crate::conditions::differences(&[&first, &conditions(other)]);
            Vec::from_iter(all.into_iter().map(|it| (it.aspect, it.is_exact)))
        };
        assert_eq!(found(Some(("b/c.py", "pass", 2))), []);
        assert_eq!(found(Some(("a.py", "pass", 3))), [(Aspect::Setting(ITERATIONS.into()), true)]);
        for other in [Some(("a.py", "raise", 2)), None] {
            assert_eq!(found(other), [(Aspect::Setting("tools".into()), true)], "{other:?}");
        }
    }

    #[test]
    fn a_limit_that_follows_the_answers_concerns_only_completions() {
        let (usual, raised) = (read(None), read(Some(r#"{"limit_follows_answers":true}"#)));
        assert_eq!(raised.column_hashes(), usual.column_hashes());
        assert_eq!(raised.conditions("loss"), usual.conditions("loss"));
        assert_ne!(raised.conditions("exact_match"), usual.conditions("exact_match"));
        assert_eq!(raised.settings(["rougeL".to_owned()].iter()), ["max_new_tokens 64 or more"]);
        let fixed = JobEvaluation { has_fixed_limit: true, ..raised };
        assert_eq!(fixed.conditions("exact_match"), usual.conditions("exact_match"));
    }

    #[test]
    fn other_trained_rows_are_other_rows() {
        let records = [TrainedRows::All, TrainedRows::at(0..2), TrainedRows::at(1..3)];
        let [all, first, second] = records.map(|it| {
            let record = BlobHash(blake3::hash(it.record().as_bytes()).into());
            JobEvaluation { trained_rows: Some(record), ..read(None) }
        });
        for other in [&read(None), &all, &second] {
            assert_ne!(
                first.conditions("loss")[&Aspect::Rows],
                other.conditions("loss")[&Aspect::Rows]
            );
            assert_ne!(first.column_hashes(), other.column_hashes());
        }
        assert!(all.left_out_rows().is_none() && first.left_out_rows().is_some());
    }

    #[test]
    fn probabilities_change_no_column_and_no_setting() {
        let seen = |options| {
            let evaluation = read(options);
            (evaluation.column_hashes(), evaluation.settings(std::iter::empty()))
        };
        assert_eq!(seen(Some(r#"{"recipe":null,"probability":true}"#)), seen(None));
        let limited = seen(Some(r#"{"recipe":null,"limit":9}"#));
        assert_eq!(seen(Some(r#"{"recipe":null,"limit":9,"probability":true}"#)), limited);
        assert_ne!(limited, seen(None));
    }
}
