//! Faults that the kept answers of a run show: they are empty, repeat themselves, do not end, or are all alike.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::RunRecords;
use super::causes::{SAME_CAUSE, has_high_rate, why_unlearned, why_unwritten};
use super::evidence::{Finding, of_faults};
use super::records::{Kept, Record, RunAnswers};
use crate::Recipe;
use crate::recipe::{DpoLoss, Objective};

/// An answer repeats itself if it ends with this many copies of some text, and these have so many bytes.
const COPIES_MIN: usize = 3;
const REPEATED_BYTES_MIN: usize = 60;
/// Longest text whose copies are looked for.
const PERIOD_BYTES_MAX: usize = 600;
/// One answer to all questions is a fault if these expect so many others. Two can be the classes of a small sample.
const OTHER_ANSWERS_MIN: usize = 3;
/// Number of answers that are shown, and the most characters of each text.
const SHOWN: usize = 3;
const SHOWN_CHARS_MAX: usize = 300;

/// Answer of a result. Its texts are shortened, and untrusted: front ends must escape them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ShownAnswer {
    /// The question, or the end of a long one.
    pub prompt: String,
    /// The answer of the row, if it has one.
    pub expected: Option<String>,
    /// The answer of the weights before the first step, if the run has kept it.
    pub base: Option<String>,
    /// The answer of the result.
    pub answer: String,
}

impl Record {
    /// An answer such as `.` counts too, unless the expected one has no letter or digit either.
    fn is_empty(&self) -> bool {
        let is_blank = |text: &str| !text.contains(char::is_alphanumeric);
        is_blank(&self.raw)
            && !self.is_cut_episode()
            && self.correct != Some(true)
            && !self.expected.as_deref().is_some_and(is_blank)
    }

    fn repeats(&self) -> bool {
        ends_in_copies(&self.raw) && !ends_in_copies(self.expected())
    }

    /// A limit near the length of the expected answer says nothing about the model.
    fn is_unended(&self) -> bool {
        self.ended.as_deref() == Some("length")
            && !self.continues_text
            && !self.has_unanswered_calls()
            && self.correct != Some(true)
            && self.expected.as_ref().is_some_and(|expected| self.raw.len() > 2 * expected.len())
    }
}

/// Answer of the result, with its faults.
struct Judged<'a> {
    own: &'a Record,
    base: Option<&'a Record>,
    is_empty: bool,
    repeats: bool,
    is_unended: bool,
}

impl<'a> Judged<'a> {
    /// Only SFT teaches the length of an answer. After preferences, a long answer is no fault if the
    /// base's was too long as well. Where the base was not asked, `is_base_wordy` stands for that.
    fn new(own: &'a Record, base: Option<&'a Record>, is_sft: bool, is_base_wordy: bool) -> Self {
        let is_unended =
            own.is_unended() && (is_sft || !base.map_or(is_base_wordy, Record::is_unended));
        Self { own, base, is_empty: own.is_empty(), repeats: own.repeats(), is_unended }
    }

    fn is_faulty(&self) -> bool {
        self.is_empty || self.repeats || self.is_unended
    }

    fn was_faulty(&self) -> bool {
        self.base.is_some_and(|it| it.is_empty() || it.repeats() || it.is_unended())
    }

    fn shown(&self) -> ShownAnswer {
        let start = |text: &str| match text.char_indices().nth(SHOWN_CHARS_MAX) {
            Some((at, _)) => format!("{}…", &text[..at]),
            None => text.to_owned(),
        };
        let question = self.own.question.as_deref().unwrap_or_default();
        ShownAnswer {
            prompt: match question.char_indices().nth_back(SHOWN_CHARS_MAX) {
                Some((at, _)) => format!("…{}", &question[at..]),
                None => question.to_owned(),
            },
            expected: self.own.expected.as_deref().map(start),
            base: self.base.map(|it| start(&it.raw)),
            answer: start(&self.own.raw),
        }
    }
}

/// Returns the answers of the result, faulty ones first, and the number of these.
fn judged<'a>(recipe: &Recipe, answers: &'a RunAnswers) -> (Vec<Judged<'a>>, usize) {
    // A run that an earlier version began has asked its base other prompts.
    let key = |it: &'a Record| (it.row, &it.row_hash);
    let base = BTreeMap::from_iter(answers.base.replies.iter().map(|it| (key(it), it)));
    let is_sft = has_sft_loss(&recipe.objective);
    let is_base_wordy = base.values().any(|it| it.is_unended());
    let judge = |it| Judged::new(it, base.get(&key(it)).copied(), is_sft, is_base_wordy);
    let mut all = Vec::from_iter(answers.own.replies.iter().map(judge));
    all.sort_by_key(|it| !it.is_faulty());
    let faulty = all.partition_point(Judged::is_faulty);
    (all, faulty)
}

/// Returns whether the answers are too few to tell how often they are faulty.
pub(super) fn is_open(recipe: &Recipe, answers: &RunAnswers) -> bool {
    let (all, faulty) = judged(recipe, answers);
    of_faults(faulty, all.len()) == Finding::Doubt
}

/// Returns a warning if too many answers are faulty, and those to show. `is_explained` says whether an
/// earlier warning names a cause that would spoil answers too.
pub(super) fn check(
    run: RunRecords<'_>,
    answers: &RunAnswers,
    is_explained: bool,
) -> (Option<String>, Vec<ShownAnswer>) {
    let (all, count) = judged(run.recipe, answers);
    let faulty = &all[..count];
    let warning = (of_faults(count, all.len()) == Finding::Bad).then(|| {
        let is_limited = run.recipe.evaluation.tasks.is_some()
            && faulty.iter().any(|it| it.is_unended && !it.repeats);
        let limit = if is_limited {
            "; if such long answers are right, raise `eval_max_new_tokens`"
        } else {
            ""
        };
        format!("{}; {}{limit}", counts(faulty, all.len()), remedy(run, faulty, is_explained))
    });
    let warning = warning.or_else(|| {
        let fault = one_answer_to_all(&answers.own).filter(|_| !is_explained)?;
        Some(format!("{fault}; {}", why_unlearned(run)))
    });
    (warning, all.iter().take(SHOWN).map(Judged::shown).collect())
}

/// Describes a result that gives one answer to nine of ten questions, although they expect many. Labels have their own
/// rule, which knows the sizes of their classes.
fn one_answer_to_all(own: &Kept) -> Option<String> {
    let asked = own.replies.iter().filter(|it| it.expected.is_some() && !it.continues_text);
    let mut by_answer: BTreeMap<&str, Vec<&Record>> = BTreeMap::new();
    asked.for_each(|it| by_answer.entry(it.raw.trim()).or_default().push(it));
    let all: usize = by_answer.values().map(Vec::len).sum();
    let (answer, alike) = by_answer.into_iter().max_by_key(|(_, rows)| rows.len())?;
    let wrong = alike.iter().filter(|it| it.correct != Some(true)).map(|it| it.expected().trim());
    let others = BTreeSet::from_iter(wrong.filter(|it| *it != answer));
    let is_fault = 10 * alike.len() >= 9 * all
        && others.len() >= OTHER_ANSWERS_MIN
        && own.scored.analysis().labels.is_none();
    is_fault.then(|| {
        let (alike, others) = (alike.len(), others.len());
        format!(
            "{alike} of {all} questions get the same answer, although they expect {others} others"
        )
    })
}

/// Returns whether the objective learns to write answers, and not only to rank them.
fn has_sft_loss(objective: &Objective) -> bool {
    match objective {
        Objective::Sft(_) | Objective::Orpo { .. } => true,
        Objective::Dpo(dpo) => {
            dpo.rpo_alpha.is_some_and(|alpha| alpha > 0.0)
                || dpo.losses.iter().any(|(loss, _)| *loss == DpoLoss::Sft)
        }
        Objective::Cpo(cpo) => cpo.alpha > 0.0,
        Objective::Kto(_) | Objective::Reward(_) | Objective::Online(_) => false,
    }
}

fn counts(faulty: &[Judged<'_>], all: usize) -> String {
    let count = |has: fn(&Judged<'_>) -> bool| faulty.iter().filter(|it| has(it)).count();
    let kinds = [
        (count(|it| it.is_empty), "are empty"),
        (count(|it| it.is_unended), "do not end"),
        (count(|it| it.repeats), "repeat themselves"),
    ];
    let found = kinds.into_iter().filter(|(count, _)| *count > 0);
    let found = found.map(|(count, fault)| format!("{count} of {all} answers {fault}"));
    Vec::from_iter(found).join(", and ")
}

fn remedy(run: RunRecords<'_>, faulty: &[Judged<'_>], is_explained: bool) -> String {
    // The base answers only the first sample prompts.
    let with_base = faulty.iter().filter(|it| it.base.is_some()).count();
    let is_inherited = 2 * faulty.iter().filter(|it| it.was_faulty()).count() >= with_base.max(1);
    let has_base = with_base > 0;
    match has_sft_loss(&run.recipe.objective) {
        _ if is_explained => SAME_CAUSE.into(),
        _ if has_high_rate(run) => why_unlearned(run),
        true if is_inherited || !has_base || !faulty.iter().all(|it| it.is_empty) => {
            why_unwritten(run)
        }
        true => "see with `fleetune data check` whether the rows end too early".into(),
        _ if is_inherited => {
            "the base's answers have the same faults, and only SFT teaches how an \
                              answer ends; train with `task: sft` first, and name that result as \
                              `init_adapter`"
                .into()
        }
        _ => "the model has probably moved too far from its base, so lower `learning_rate`".into(),
    }
}

/// Returns whether a text ends with copies of a shorter one, as `go on, go on, go on, go` does.
fn ends_in_copies(text: &str) -> bool {
    let bytes = text.as_bytes();
    (1..=PERIOD_BYTES_MAX.min(bytes.len() / COPIES_MIN)).any(|period| {
        let Some(start) = bytes.len().checked_sub(REPEATED_BYTES_MIN.max(COPIES_MIN * period))
        else {
            return false;
        };
        bytes[start..bytes.len() - period] == bytes[start + period..]
    })
}
