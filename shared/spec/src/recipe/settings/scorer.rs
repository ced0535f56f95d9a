//! Scorers: the entries of `rewards` and of `scorers`.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use super::encoder_score::{EncoderMeasure, EncoderScore};
use super::reward::{Builtin, External, PythonFunction, Target};
use super::text_score::{TextMeasure, TextScore};

/// Function that gives a completion a number.
#[derive(Clone, Debug, PartialEq)]
pub struct Scorer {
    /// Name in metrics, unique in its list.
    pub name: String,
    /// Factor of its scores in the sum of all rewards; 1 in `scorers`.
    pub weight: f64,
    /// Source of the scores.
    pub kind: ScorerKind,
    /// List that it stands in.
    pub role: ScorerRole,
}

/// Source of scores.
#[derive(Clone, Debug, PartialEq)]
pub enum ScorerKind {
    /// Pure function of a completion and its row.
    Builtin(Builtin),
    /// Comparison of the reply with references.
    Text(TextScore),
    /// Adapter or whole model with a score: a folder or a job, as written.
    Model(String),
    /// Text encoder, which runs on the CPU beside the model.
    Encoder(EncoderScore),
    /// Program or server, which the trainer cannot reach by itself.
    External(External),
    /// Model that the fleet serves, which the trainer cannot reach either.
    Judge(Judge),
    /// The evaluator's own `exact_match`, which a plain entry of that name in `scorers` stands for.
    Verdict,
    /// Method `get_reward` of the recipe's `environment_factory`. No recipe lists it: a run adds it to
    /// the rewards if the class has the method.
    Environment,
}

/// Served model that grades a completion by a rubric.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Judge {
    /// Name as the coordinator's `/v1` takes it.
    pub model: String,
    /// Meaning of the grades, in the user's words.
    pub rubric: String,
    /// Best grade, at least 2. The worst is 1.
    pub scale: u64,
    /// Column with the expected answer; `None` for the row's own, if it has one.
    pub column: Option<String>,
    /// Longest wait for one grade, including the start of a server.
    pub timeout: Duration,
}

/// Returns the model of each judge among the entries of `rewards` or `scorers`, as they are written.
pub fn judge_names<'a>(
    entries: impl IntoIterator<Item = &'a mut Value>,
) -> impl Iterator<Item = &'a mut String> {
    entries.into_iter().filter_map(|entry| {
        let model = match entry.get_mut("judge")? {
            Value::Object(options) => options.get_mut("model")?,
            single => single,
        };
        match model {
            Value::String(name) => Some(name),
            _ => None,
        }
    })
}

/// Use of a scorer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScorerRole {
    /// Entry of `rewards`, which scores sampled completions.
    Reward,
    /// Entry of `scorers`, which scores the greedy completions of an evaluation.
    Metric,
}

impl ScorerRole {
    /// Returns the recipe key of its list.
    #[must_use]
    pub fn key(self) -> &'static str {
        match self {
            Self::Reward => "rewards",
            Self::Metric => "scorers",
        }
    }

    /// Returns the word for an entry in messages.
    #[must_use]
    pub fn noun(self) -> &'static str {
        match self {
            Self::Reward => "reward",
            Self::Metric => "scorer",
        }
    }
}

impl Scorer {
    /// Returns its name in messages, such as "reward `json`".
    #[must_use]
    pub fn title(&self) -> String {
        format!("{} `{}`", self.role.noun(), self.name)
    }

    /// Returns the comparison with references, if this is one.
    #[must_use]
    pub fn text_score(&self) -> Option<&TextScore> {
        match &self.kind {
            ScorerKind::Text(score)
            | ScorerKind::Encoder(EncoderScore {
                measure: EncoderMeasure::Similarity(score),
                ..
            }) => Some(score),
            _ => None,
        }
    }

    /// Returns whether it is BLEU, and names no `tokenize`.
    #[must_use]
    pub fn lacks_tokenizer(&self) -> bool {
        self.text_score().is_some_and(|it| it.measure == TextMeasure::Bleu { tokenize: None })
    }

    /// Returns the reward model as the recipe names it, if this is one.
    #[must_use]
    pub fn model(&self) -> Option<&str> {
        match &self.kind {
            ScorerKind::Model(model) => Some(model),
            _ => None,
        }
    }

    /// Returns the text encoder and its use, if this is one.
    #[must_use]
    pub fn encoder(&self) -> Option<&EncoderScore> {
        match &self.kind {
            ScorerKind::Encoder(score) => Some(score),
            _ => None,
        }
    }

    /// Returns the program or server, if this is one.
    #[must_use]
    pub fn external(&self) -> Option<&External> {
        match &self.kind {
            ScorerKind::External(external) => Some(external),
            _ => None,
        }
    }

    /// Returns the served model and its rubric, if this is a judge.
    #[must_use]
    pub fn judge(&self) -> Option<&Judge> {
        match &self.kind {
            ScorerKind::Judge(judge) => Some(judge),
            _ => None,
        }
    }

    /// Returns whether a trainer gets its scores from the process that started it.
    #[must_use]
    pub fn is_relayed(&self) -> bool {
        self.external().is_some() || self.judge().is_some()
    }

    /// Returns the function of a `python` entry.
    #[must_use]
    pub fn python(&self) -> Option<&PythonFunction> {
        self.external()?.python()
    }

    /// Returns whether it needs no code, host or weights besides Fleetune's own.
    #[must_use]
    pub fn is_builtin(&self) -> bool {
        match self.kind {
            ScorerKind::Builtin(_) | ScorerKind::Text(_) | ScorerKind::Verdict => true,
            ScorerKind::Model(_)
            | ScorerKind::Encoder(_)
            | ScorerKind::External(_)
            | ScorerKind::Judge(_)
            | ScorerKind::Environment => false,
        }
    }

    /// Returns whether an evaluation job can take it. Such a job is placed without regard to an
    /// owner's programs and hosts, and has no further weights on its GPU.
    #[must_use]
    pub fn travels(&self) -> bool {
        self.is_builtin()
            || self.python().is_some()
            || self.judge().is_some()
            || self.encoder().is_some()
    }
}

/// Work that scores completions.
pub trait HasScorers {
    /// Returns one of its lists, in the order of the recipe.
    fn scorers_as(&self, role: ScorerRole) -> &[Scorer];

    /// Returns the entries of `rewards`.
    fn reward_scorers(&self) -> &[Scorer] {
        self.scorers_as(ScorerRole::Reward)
    }

    /// Returns the entries of `scorers`.
    fn eval_scorers(&self) -> &[Scorer] {
        self.scorers_as(ScorerRole::Metric)
    }

    /// Iterates over both lists.
    fn all_scorers(&self) -> impl Iterator<Item = &Scorer> {
        self.reward_scorers().iter().chain(self.eval_scorers())
    }

    /// Returns whether either list has a judge.
    fn has_judge(&self) -> bool {
        self.all_scorers().any(|it| it.judge().is_some())
    }
}

/// Returns the text encoders among `scorers`, as they are written.
pub fn encoder_names<'a>(scorers: impl IntoIterator<Item = &'a Scorer>) -> BTreeSet<&'a str> {
    scorers.into_iter().filter_map(Scorer::encoder).map(|it| it.model.as_str()).collect()
}

/// Returns the functions, programs and URLs among `scorers`.
pub fn scorer_targets<'a>(scorers: impl IntoIterator<Item = &'a Scorer>) -> BTreeSet<Target> {
    scorers.into_iter().filter_map(Scorer::external).map(|it| it.target.clone()).collect()
}
