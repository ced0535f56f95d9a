//! Index of an evaluation's answers. It takes 56 bytes a row and those of its scores, however long
//! the texts are.

use std::collections::BTreeMap;
use std::io::{self, BufRead};
use std::sync::OnceLock;

use fleetune_spec::labels::Label;
use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::baseline::{Baseline, Baselines};
use crate::columns::{Column, Columns, LineScores, NamedCounts};
use crate::labels::{Labels, TextId, Texts, hash, label_id};
use crate::lines::Lines;
use crate::prompts::Prompts;
use crate::spoiled::{SpoiledRows, Spoiler};
use crate::statistics::{Estimate, Share};
use crate::surest::{SurestRows, surest};
use crate::tool_use::ToolCounts;

/// Number of models in one file whose names are kept.
const ADAPTERS_MAX: usize = 100;

/// Way in which a row is answered and judged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A generated reply, which must equal the expected one, if there is any.
    #[default]
    Answer,
    /// A generated reply, which must match a regular expression.
    Pattern,
    /// The most likely choice.
    Choice,
}

/// Metric that counts right answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Metric {
    /// Of generated replies.
    ExactMatch,
    /// Of choices, by likelihood.
    Acc,
    /// Of choices, by likelihood per character.
    AccNorm,
}

impl Metric {
    /// All of them. The first that an evaluation has is its main one.
    pub const ALL: &[Self] = &[Self::ExactMatch, Self::Acc, Self::AccNorm];

    /// Returns its name in `fleetune eval`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::ExactMatch => "exact_match",
            Self::Acc => "acc",
            Self::AccNorm => "acc_norm",
        }
    }
}

/// Summary of the answers of one model.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Analysis {
    /// Number of answers, also those without a verdict.
    pub rows: usize,
    /// The main one of the metrics that count verdicts; `null` if no answer has a verdict.
    #[schemars(with = "Value")]
    pub metric: Option<Metric>,
    /// Share of right answers by each of these metrics.
    #[schemars(with = "BTreeMap<String, Share>")]
    pub scores: BTreeMap<Metric, Share>,
    /// Scores by class; `null` unless the rows of the main metric expect labels.
    pub labels: Option<Labels>,
}

/// Keys of a line that the analysis reads. Versions up to 0.3 wrote only `question` and `answer`.
#[derive(Deserialize)]
struct Record {
    answer: String,
    question: Option<String>,
    expected: Option<String>,
    correct: Option<bool>,
    correct_norm: Option<bool>,
    probability: Option<f64>,
    #[serde(default)]
    kind: Kind,
    row_hash: Option<String>,
    adapter: Option<String>,
    tool_calls: Option<Vec<Value>>,
    expected_tool_calls: Option<IgnoredAny>,
    #[serde(default)]
    choices: Value,
    #[serde(default)]
    scores: Value,
    #[serde(default)]
    score_counts: NamedCounts,
    #[serde(default)]
    reward: Value,
    #[serde(default)]
    rewards: Value,
    #[serde(default)]
    baselines: BTreeMap<String, LineScores>,
    #[serde(default)]
    prompt: Value,
    #[serde(default)]
    images: Value,
    #[serde(default)]
    joined_scores: Vec<String>,
    #[serde(default)]
    spoiled: Vec<Spoiler>,
    /// Only a row whose long expected answer has raised the token limit has it.
    token_limit: Option<IgnoredAny>,
    /// Versions before 0.8.0 do not write it.
    corrected: Option<bool>,
    /// Only the line of a run with tools has this key, and the following ones.
    calls: Option<usize>,
    #[serde(default)]
    failed_calls: usize,
    unanswered: Option<IgnoredAny>,
    #[serde(default)]
    messages: Value,
}

impl Record {
    fn tool_counts(&self) -> ToolCounts {
        let Some(calls) = self.calls else { return ToolCounts::default() };
        let messages = self.messages.as_array().into_iter().flatten();
        ToolCounts {
            episodes: 1,
            calls,
            failures: self.failed_calls,
            turns: messages.filter(|message| message["role"] == "assistant").count(),
            unanswered: self.unanswered.is_some().into(),
        }
    }

    /// Returns the hash of all that the model was asked. The line of a choice shows only the last
    /// message of a chat, so its row stands for its prompt.
    fn prompt_hash(&self) -> Option<u64> {
        if self.kind == Kind::Choice {
            return self.row_hash.as_ref().map(hash);
        }
        let images = self.images.as_array().into_iter().flatten().map(|it| it["blake3"].as_str());
        Some(hash((self.prompt.as_str()?, Vec::from_iter(images))))
    }
}

/// Scores of the lines that are read so far.
#[derive(Default)]
struct Scored {
    of_scorers: Columns,
    of_totals: Columns,
    of_rewards: Columns,
    baselines: Baselines,
}

impl Scored {
    fn add(&mut self, record: &Record, line: usize) -> Result<(), String> {
        self.of_scorers.add_all(line, &record.scores, &record.score_counts)?;
        self.of_scorers.mark_joined(&record.joined_scores);
        self.of_totals.add(line, "reward", &record.reward, None)?;
        self.of_rewards.add_all(line, &record.rewards, &NamedCounts::new())?;
        if record.kind == Kind::Choice {
            self.baselines.add_choice(&record.choices, record.expected.as_deref());
        }
        self.baselines.add_scores(line, &record.baselines)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    pub(crate) line: usize,
    /// Length of its line.
    pub(crate) bytes: u32,
    /// Identity of the row of data, whatever prompt was made of it.
    pub(crate) key: u64,
    /// Identity of its prompt. A line that does not give one counts as a prompt of its own.
    pub(crate) prompt: u64,
    pub(crate) expected: TextId,
    pub(crate) answer: TextId,
    /// Hash of the whole answer with its calls.
    pub(crate) reply: u64,
    pub(crate) correct: Option<bool>,
    correct_norm: Option<bool>,
    /// Whether a correction of version 0.8.0 concerns its verdict; `None` from an earlier version.
    pub(crate) is_corrected: Option<bool>,
    is_choice: bool,
    /// Whether it is the likeliest class of a row whose reply is on the line before.
    pub(crate) follows_reply: bool,
}

impl Row {
    fn of(record: &Record, line: usize, bytes: usize, earlier: Option<&Self>) -> Self {
        let key = |kind: Kind| hash((kind, record.row_hash.as_ref().or(record.question.as_ref())));
        let calls = record.tool_calls.iter().flatten().map(Value::to_string);
        Self {
            line,
            bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
            key: key(record.kind),
            prompt: record.prompt_hash().unwrap_or(line as u64),
            expected: label_id(record.expected.as_deref().unwrap_or_default()),
            answer: label_id(&record.answer),
            reply: hash((Label::of(&record.answer), Vec::from_iter(calls))),
            correct: record.correct,
            correct_norm: record.correct_norm,
            is_corrected: record.corrected,
            is_choice: record.kind == Kind::Choice,
            follows_reply: record.kind == Kind::Choice
                && earlier.is_some_and(|it| it.key == key(Kind::Answer)),
        }
    }

    pub(crate) fn verdict(&self, metric: Metric) -> Option<bool> {
        match metric {
            Metric::ExactMatch => self.correct.filter(|_| !self.is_choice),
            Metric::Acc => self.correct.filter(|_| self.is_choice),
            Metric::AccNorm => self.correct.and(self.correct_norm).filter(|_| self.is_choice),
        }
    }
}

/// Answers of one model.
#[derive(Clone, Debug)]
pub struct Answers {
    pub(crate) rows: Vec<Row>,
    analysis: Analysis,
    adapters: Vec<String>,
    /// Scores of the scorers, then those of the rewards.
    pub(crate) columns: Vec<Column>,
    /// Number of the columns that are those of scorers.
    scorers: usize,
    pub(crate) baselines: BTreeMap<String, Vec<Baseline>>,
    /// Empty unless judged answers have a probability.
    pub(crate) surest: Vec<SurestRows>,
    pub(crate) spoiled: SpoiledRows,
    pub(crate) tools: ToolCounts,
    /// Value and interval of each score, once they are asked for.
    pub(crate) estimates: Vec<OnceLock<Estimate>>,
}

/// Returns the sums over the answers that were generated with tools.
pub fn tool_counts(answers: &Answers) -> ToolCounts {
    answers.tools
}

impl Answers {
    /// Reads JSON lines. Of several models in one file, it takes `adapter`, or else the first.
    ///
    /// # Errors
    /// Those of `file`, and [`io::ErrorKind::InvalidData`] with the number of a damaged line.
    pub fn read(file: impl BufRead, adapter: Option<&str>) -> io::Result<Self> {
        let (mut lines, mut rows, mut adapters) = (Lines::new(file), Vec::new(), Vec::new());
        let (mut of_replies, mut of_choices) = (Texts::default(), Texts::default());
        let (mut scored, mut probabilities) = (Scored::default(), Vec::new());
        let (mut spoiled, mut tools) = (SpoiledRows::default(), ToolCounts::default());
        while lines.advance()? {
            let record: Record = lines.parse()?;
            if let Some(name) = &record.adapter {
                if adapters.len() < ADAPTERS_MAX && !adapters.contains(name) {
                    adapters.push(name.clone());
                }
                if name != adapter.unwrap_or(&adapters[0]) {
                    continue;
                }
            }
            rows.push(Row::of(&record, lines.number, lines.text.len(), rows.last()));
            scored.add(&record, lines.number).map_err(|why| lines.error(why))?;
            if record.kind != Kind::Choice {
                spoiled.add(&record.spoiled);
                tools.add(&record.tool_counts());
            }
            let Some(is_right) = record.correct else { continue };
            probabilities.extend(record.probability.map(|it| (it, is_right)));
            let texts = if record.kind == Kind::Choice { &mut of_choices } else { &mut of_replies };
            let is_text = record.kind != Kind::Pattern && record.expected_tool_calls.is_none();
            let is_long =
                record.spoiled.contains(&Spoiler::OverTokenLimit) || record.token_limit.is_some();
            texts.expect(record.expected.as_deref().map(str::trim).filter(|_| is_text), is_long);
            if !is_right {
                texts.add_wrong(record.answer.trim());
            }
        }
        rows.shrink_to_fit();
        let analysis = analyse(&rows, &of_replies, &of_choices);
        let Scored { of_scorers, of_totals, of_rewards, baselines } = scored;
        let as_metric = |it: Column| Column { name: format!("rewards/{}/mean", it.name), ..it };
        let mut columns = Vec::from_iter(of_scorers.into_scored());
        let scorers = columns.len();
        columns.extend(of_totals.into_scored());
        columns.extend(of_rewards.into_scored().map(as_metric));
        // The last is for macro F1.
        let estimates = vec![OnceLock::new(); columns.len() + analysis.scores.len() + 1];
        let accuracy = analysis.metric.map(|it| (it.name(), analysis.scores[&it].rows));
        let classifier = analysis.labels.as_ref().zip(accuracy);
        let baselines =
            baselines.finish(classifier, [Metric::Acc, Metric::AccNorm].map(Metric::name));
        let surest = surest(probabilities);
        Ok(Self {
            rows,
            analysis,
            adapters,
            columns,
            scorers,
            baselines,
            surest,
            spoiled,
            tools,
            estimates,
        })
    }

    /// Returns their summary.
    #[must_use]
    pub fn analysis(&self) -> &Analysis {
        &self.analysis
    }

    /// Returns the names of the models in the file, if its lines have any.
    #[must_use]
    pub fn adapters(&self) -> &[String] {
        &self.adapters
    }

    /// Pairs the answers to the same rows of data, in the order of `self`. Copies of a row pair in
    /// their order.
    pub(crate) fn pairs<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a Row, &'a Row)> {
        let mut others = Vec::from_iter(&other.rows);
        others.sort_by_key(|row| row.key);
        let mut taken = vec![0; others.len()];
        self.rows.iter().filter_map(move |row| {
            let first = others.partition_point(|it| it.key < row.key);
            let taken = taken.get_mut(first).filter(|_| others[first].key == row.key)?;
            let partner = others.get(first + *taken).filter(|it| it.key == row.key)?;
            *taken += 1;
            Some((row, *partner))
        })
    }

    /// Returns about how much memory the answers take.
    pub fn index_bytes(&self) -> usize {
        size_of_val(&*self.rows) + self.columns.iter().map(Column::bytes).sum::<usize>()
    }

    /// Returns the numbers of the rows that a stop text or the token limit has spoiled.
    pub fn spoiled_rows(&self) -> SpoiledRows {
        self.spoiled
    }

    /// Returns the metrics of the scorers and those of the rewards, without their intervals. One that
    /// scored no row is left out.
    pub fn scored_values(&self) -> [Vec<(String, f64)>; 2] {
        let (of_scorers, of_rewards) = self.columns.split_at(self.scorers);
        let named = |it: &Column| Some((it.name.clone(), it.value()?));
        [of_scorers, of_rewards].map(|columns| columns.iter().filter_map(named).collect())
    }
}

fn analyse(rows: &[Row], of_replies: &Texts, of_choices: &Texts) -> Analysis {
    let judged = |metric| {
        rows.iter().filter_map(move |it| Some((it.expected, it.answer, it.verdict(metric)?)))
    };
    let share = |&metric: &Metric| {
        let right = judged(metric).filter(|(.., is_right)| *is_right).count();
        let asked = rows.iter().filter(|it| it.verdict(metric).is_some()).map(|it| it.prompt);
        Some((metric, Share::of(right, &Prompts::of(asked))?))
    };
    let scores = BTreeMap::from_iter(Metric::ALL.iter().filter_map(share));
    let metric = scores.keys().next().copied();
    let texts = if metric == Some(Metric::ExactMatch) { of_replies } else { of_choices };
    let labels = metric.and_then(|metric| texts.score(judged(metric)));
    Analysis { rows: rows.iter().filter(|it| !it.follows_reply).count(), metric, scores, labels }
}
