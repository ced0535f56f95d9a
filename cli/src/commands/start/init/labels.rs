//! Keys for answers that are labels: their names, their list in the system prompt, and the metric.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_estimate::run_plan::depends_on_passes;
use fleetune_shared::labels::{ClassList, Label, Naming};
use fleetune_shared::recipe::HeldOut;
use fleetune_shared::{ModelSpec, Notice};
use serde_json::{Map, Value, json};

use super::answer::{Answer, Kind};
use super::draft::Draft;
use super::table::Column;
use super::words;
use crate::Failure;

/// Longest list of labels in a prompt that every row computes. A longer one would take most of the run.
const LIST_BYTES_MAX: usize = 240;
/// Longest one that a pass computes once: about half of the tokens of a pass on a CPU.
const SHARED_LIST_BYTES_MAX: usize = 2048;
/// Fewest tokens of an answer beside its label: its end, and marks such as those of empty reasoning.
const MARK_TOKENS: usize = 8;
/// Ratio of the largest class to the median one from which accuracy hides the small ones.
const IMBALANCE_MIN: u64 = 3;
/// Fewest held-out rows outside the largest class by which macro F1 can choose among the steps of a run.
const SMALL_CLASS_ROWS_MIN: u64 = 10;
/// Number of rare classes that a warning names.
const RARE_SHOWN: usize = 5;

/// Returns the most bytes of a list of labels in a prompt for `model`.
fn list_bytes_max(draft: &Draft, model: &ModelSpec) -> Result<usize, Failure> {
    let fits_context =
        model.max_position_embeddings >= SHARED_LIST_BYTES_MAX && !draft.is_given(&["max_length"]);
    let is_learned = draft.written()?.completion_only_loss == Some(false);
    let is_shared =
        model.shares_prefixes() && !is_learned && !depends_on_passes(model, &draft.recipe()?);
    Ok(if fits_context && is_shared { SHARED_LIST_BYTES_MAX } else { LIST_BYTES_MAX })
}

/// Adds the keys that name the labels of an answer, if it has any. `stored` has the dataset's names
/// for numbers. Rows with a `prompt_template` get a system prompt for the `prompted` model,
/// which is `None` for other rows. Returns notes for the user.
pub(super) fn describe(
    draft: &mut Draft,
    answer: &Answer<'_>,
    stored: Option<&[String]>,
    prompted: Option<&ModelSpec>,
) -> Result<Vec<Notice>, Failure> {
    let column = answer.columns[0];
    let Some(found) = labels_of(answer) else { return Ok(Vec::new()) };
    if let Some(stored) = stored {
        draft.put("id2label", json!(stored), "the dataset's names of its classes");
    }
    let is_named = draft.written()?.id2label.is_some();
    let is_respelled = answer.kind == Kind::Class
        && column.is_irregular
        && !is_named
        && !draft.is_given(&["completion_template"]);
    if is_respelled {
        let usual = found.iter().map(|name| Label::of(name).to_string());
        let names = Map::from_iter(usual.map(|name| (name.clone(), Value::from(name))));
        draft.put("id2label", names, "one spelling for each class; NaN is no label");
    }
    let classes = class_names(draft, found)?;
    let mut notes = Vec::new();
    if answer.needs_names() && !is_named {
        notes.push(Notice::note(
            "the labels are codes, and names are learned faster than codes; name the classes \
             with --set 'id2label={0: NAME, 1: NAME}'",
        ));
    }
    notes.extend(answer.class().and_then(rare_warning));
    notes.extend(spelling_warning(&classes));
    let Some(model) = prompted else {
        if answer.has_codes() || is_respelled {
            draft.put("completion_template", answer.template(), "the label as text");
        }
        return Ok(notes);
    };
    // The user's templates may ask for another answer than the bare label.
    if !draft.is_given(&["prompt_template", "completion_template"]) {
        // A template spells a typed truth value otherwise than the rows do.
        let is_spelled = !answer.needs_names() && !column.is_typed;
        let has_names = !answer.has_codes() || is_spelled || draft.written()?.id2label.is_some();
        draft.put("system_prompt", instruction(draft, answer, model, has_names)?, "");
    }
    Ok(notes)
}

/// Returns the labels that the rows have; `None` if the answer is of another kind.
fn labels_of(answer: &Answer<'_>) -> Option<BTreeSet<String>> {
    match &answer.kind {
        Kind::Class => Some(answer.columns[0].counts.keys().cloned().collect()),
        Kind::Labels(labels) => Some(labels.clone()),
        _ => None,
    }
}

/// Returns the system prompt that asks `model` for the labels of an answer. It lists few labels if it `may_list` them.
pub(super) fn instruction(
    draft: &Draft,
    answer: &Answer<'_>,
    model: &ModelSpec,
    may_list: bool,
) -> Result<String, Failure> {
    let classes = class_names(draft, labels_of(answer).unwrap_or_default())?;
    let (list, column) = (Vec::from_iter(classes).join(", "), answer.columns[0]);
    Ok(if may_list && (1..=list_bytes_max(draft, model)?).contains(&list.len()) {
        ClassList::instruction(&list, answer.kind != Kind::Class)
    } else if answer.columns.len() > 1 {
        "Answer with the labels.".into()
    } else if answer.has_codes() && !column.is_named(words::LABELS) {
        // Such a name is often that of one class, as `spam` is.
        format!("Answer with the value of `{}`.", column.name)
    } else {
        format!("Answer with the {}.", column.name)
    })
}

/// Adds the keys that draw the held-out rows by class, and choose the best weights by their answers.
/// `held_out` is their number, unless the user has chosen them.
pub(super) fn describe_metric(
    draft: &mut Draft,
    label: &Column,
    held_out: Option<u64>,
) -> Result<(), Failure> {
    let data = draft.recipe()?.data;
    match data.held_out {
        HeldOut::None => return Ok(()),
        HeldOut::Sets(_) if data.held_out_rows_max.is_none() => {}
        _ => draft.put("stratify_by_column", label.name.as_str(), "drawn from every class"),
    }
    let given = draft.written()?;
    if draft.is_given(&["eval_tasks"])
        || given.has_scorers()
        || given.predict_with_generate == Some(false)
    {
        return Ok(());
    }
    draft.put("predict_with_generate", true, "answer the validation rows");
    let sizes = label.sizes();
    let (classes, median) = (sizes.len(), sizes[(sizes.len() - 1) / 2]);
    let gives_f1 = median > 1 && held_out.is_some_and(|rows| rows >= 2 * classes as u64);
    if gives_f1 && sizes[classes - 1] >= IMBALANCE_MIN * median {
        draft.put("metric_for_best_model", "macro_f1", "small classes count as much as large ones");
    } else {
        draft.put("metric_for_best_model", "exact_match", "accuracy");
    }
    Ok(())
}

/// Returns whether a stratified sample of `held_out` rows has only a few outside the largest class.
pub(super) fn has_few_of_small_classes(label: &Column, held_out: u64) -> bool {
    let sizes = label.sizes();
    let (all, largest) = (sizes.iter().sum::<u64>(), sizes.last().copied().unwrap_or(0));
    held_out * (all - largest) < SMALL_CLASS_ROWS_MIN * all
}

/// Limits the answers to the held-out rows. An average row has `learned` tokens, which include what
/// templates write around the label.
pub(super) fn limit_answers(
    draft: &mut Draft,
    label: &Column,
    learned: u64,
) -> Result<(), Failure> {
    if draft.written()?.predict_with_generate == Some(true) {
        // A token has at least one byte.
        let found = label.counts.keys().cloned().collect();
        let longest = class_names(draft, found)?.iter().map(String::len).max().unwrap_or(0);
        draft.put("eval_max_new_tokens", longest + MARK_TOKENS.max(learned as usize), "");
    }
    Ok(())
}

/// Returns the number of rows that have a label. Training leaves the others out.
pub(super) fn labelled_rows(draft: &Draft, label: &Column) -> Result<u64, Failure> {
    let names = draft.recipe()?.data.id2label.unwrap_or_default();
    let is_mark = |code: &str| !names.is_empty() && Naming::of(code, &names) == Naming::Unlabelled;
    let marked = label.counts.iter().filter(|(code, _)| is_mark(code));
    Ok(label.cells - marked.map(|(_, rows)| *rows).sum::<u64>())
}

/// Returns the names in `id2label`, or else the labels that were `found`.
fn class_names(draft: &Draft, found: BTreeSet<String>) -> Result<BTreeSet<String>, Failure> {
    let named = draft.recipe()?.data.id2label;
    Ok(match named.filter(|names| !names.is_empty()) {
        Some(names) => names.into_values().collect(),
        None => found,
    })
}

/// Returns a warning if two classes differ only in letter case, spaces, underscores or a full stop.
fn spelling_warning(classes: &BTreeSet<String>) -> Option<Notice> {
    let mut seen = BTreeMap::new();
    classes.iter().find_map(|name| {
        let folded = name
            .trim_end_matches('.')
            .to_lowercase()
            .replace(|c: char| c.is_whitespace() || c == '_', "");
        let other = seen.insert(folded, name)?;
        Some(Notice::warning(format!(
            "`{other}` and `{name}` are learned as two classes; if they are one, spell them alike"
        )))
    })
}

fn rare_warning(label: &Column) -> Option<Notice> {
    let rare = label.counts.iter().filter(|(_, rows)| **rows == 1);
    let rare = Vec::from_iter(rare.map(|(name, _)| name.as_str()));
    let shown = rare[..rare.len().min(RARE_SHOWN)].join("`, `");
    (!rare.is_empty()).then(|| {
        Notice::warning(format!(
            "classes with a single row: {} (`{shown}`); check their spelling, or add rows",
            rare.len()
        ))
    })
}
