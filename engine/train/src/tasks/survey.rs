//! Facts about all tasks of a file, which one pass collects without keeping the tasks.

use std::collections::BTreeSet;

use fleetune_data::column_names::is_id_column;
use fleetune_data::format::checks::splits::SplitColumns;
use fleetune_shared::Notice;
use fleetune_shared::abridge::abridged;
use fleetune_shared::calls::ExpectedCalls;
use fleetune_shared::labels::Label;
use fleetune_shared::recipe::RowLayout;

use super::item::{Expected, Item, Texts};

/// Most labels that a warning lists, and most characters of each.
const LABELS_SHOWN: usize = 5;
const LABEL_CHARS_SHOWN: usize = 40;

#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) rows: usize,
    /// Hash of the rows, in their order.
    pub(super) digest: blake3::Hasher,
    /// Expected tokens of the longest task, without its images.
    pub(super) tokens_max: u32,
    /// Bound of the tokens of the longest expected answer.
    pub(super) answer_tokens_max: usize,
    /// Size of the examples before each question.
    pub(super) fewshot_bytes: usize,
    pub(super) has_images: bool,
    /// Whether a row has a question or choices.
    pub(super) has_questions: bool,
    /// Whether a row other than a training row expects an answer.
    pub(super) has_graded_questions: bool,
    /// Whether a row gives only its loss beside such questions.
    pub(super) has_loss_rows: bool,
    /// Message about the first row that measures nothing without rewards.
    pub(super) ungraded: Option<String>,
    pub(super) first_question: Option<Item>,
    /// Columns that rewards get.
    pub(super) columns: BTreeSet<String>,
    /// Those that scorers get, which include the expected reply.
    pub(super) scored_columns: BTreeSet<String>,
    unread_columns: BTreeSet<String>,
    /// Columns beside a `text` that is measured alone.
    beside_text: BTreeSet<String>,
    training_answers: usize,
    /// Number of the tasks that expect calls, and of those among them that are further turns of a row.
    calling: usize,
    calling_turns: usize,
    /// Whether any calls are compared as values. Calls in a notation of the rows' own look like any other text.
    has_read_calls: bool,
    /// Number of the training rows that expect sentences.
    with_sentences: usize,
    /// Number of shortened prompts.
    shortened: usize,
    /// Limit of the first of them in tokens, and its place.
    first_shortened: Option<(usize, String)>,
    /// Warnings about the way in which rows are read.
    pub(super) warnings: BTreeSet<String>,
    /// Labels that the model was taught; empty if they are not known.
    classes: BTreeSet<Label>,
    /// First labels that rows expect and that are not among these, and the number of such rows.
    untaught: BTreeSet<Label>,
    untaught_rows: usize,
    /// The model's `shorten_prompts_to`; 0 for none.
    prompt_tokens_max: u64,
    /// Number of rows whose `text` is measured alone, and the place of the first.
    bare_texts: Option<(usize, String)>,
    /// Whether the layout of training reads an answer beside the `text` of other rows.
    has_labelled_texts: bool,
}

impl Survey {
    /// Returns an empty survey for a model that was trained with `layout`.
    pub(super) fn of(layout: &RowLayout) -> Self {
        let classes = layout.classes.iter().flatten().map(|name| Label::of(name)).collect();
        let prompt_tokens_max = layout.shorten_prompts_to.unwrap_or(0);
        Self { classes, prompt_tokens_max, ..Self::default() }
    }

    /// Returns the expected tokens of a task, without its images.
    pub(super) fn text_tokens(&self, item: &Item) -> u32 {
        let examples = u32::try_from(self.fewshot_bytes / 2).unwrap_or(u32::MAX);
        item.shortened_tokens(self.prompt_tokens_max).saturating_add(examples)
    }

    pub(super) fn add(&mut self, item: Item) {
        self.rows += 1;
        self.digest.update(item.hash.as_bytes());
        self.tokens_max = self.tokens_max.max(self.text_tokens(&item));
        self.answer_tokens_max = self.answer_tokens_max.max(item.answer_tokens_max());
        self.has_images |= !item.images.is_empty();
        self.has_questions |= item.question.is_some() || item.choices().is_some();
        self.calling += usize::from(item.calls.is_some() || item.is_calling_turn);
        self.has_read_calls |= item.calls.is_some() && !item.lacks_reply;
        if item.is_calling_turn {
            self.calling_turns += 1;
            return;
        }
        self.with_sentences +=
            usize::from(item.is_training_row && !item.may_decline && item.expects_sentences());
        self.has_graded_questions |= item.expected.is_some() && !item.is_training_row;
        self.training_answers += usize::from(
            item.expected.is_some() && item.is_training_row && !item.is_scored && !item.lacks_reply,
        );
        self.has_loss_rows |= item.has_loss() && (item.is_training_row || item.question.is_none());
        self.columns.extend(item.columns.keys().cloned());
        if item.is_scored {
            let expected = item.expected_column.iter().map(|(name, _)| name);
            self.scored_columns.extend(item.columns.keys().chain(expected).cloned());
        }
        self.has_labelled_texts |=
            item.by_layout && item.expected.is_some() && item.columns.contains_key("text");
        if matches!(item.texts, Some(Texts::Bare(_))) {
            self.bare_texts.get_or_insert_with(|| (0, item.place.clone())).0 += 1;
            self.beside_text.extend(item.unread.iter().cloned());
        } else {
            self.unread_columns.extend(item.unread.iter().cloned());
        }
        if item.by_layout && item.is_training_row && !self.classes.is_empty() {
            self.count_untaught(item.expected.as_ref());
        }
        self.warnings.extend(item.warnings.iter().map(Notice::to_string));
        if let Some(tokens) = item.shortened_to {
            self.shortened += 1;
            self.first_shortened.get_or_insert_with(|| (tokens, item.place.clone()));
        }
        if self.ungraded.is_none() {
            self.ungraded = item.check_graded().err();
        }
        if self.first_question.is_none() && item.question.is_some() {
            self.first_question = Some(item);
        }
    }

    /// Removes ids and the columns of `splits` from the unread columns, as training does.
    pub(super) fn forget_ids_and_splits(&mut self, splits: &SplitColumns) {
        let splits = splits.names();
        for names in [&mut self.unread_columns, &mut self.beside_text] {
            names.retain(|name| !is_id_column(name) && !splits.contains(&name.as_str()));
        }
    }

    fn count_untaught(&mut self, expected: Option<&Expected>) {
        let mut labels = match expected {
            Some(Expected::Message(it)) => Vec::from_iter(it["content"].as_str().map(Label::of)),
            Some(Expected::Set(set)) => set.labels().iter().cloned().collect(),
            _ => return,
        };
        labels.retain(|label| !self.classes.contains(label));
        self.untaught_rows += usize::from(!labels.is_empty());
        if self.untaught.len() <= LABELS_SHOWN {
            self.untaught.extend(labels);
        }
    }

    pub(super) fn untaught_warning(&self) -> Option<Notice> {
        if self.untaught_rows == 0 {
            return None;
        }
        let list = |labels: &BTreeSet<Label>| {
            let shown = labels.iter().take(LABELS_SHOWN);
            let shown = shown.map(|it| format!("`{}`", abridged(it.as_str(), LABEL_CHARS_SHOWN)));
            let more = if labels.len() > LABELS_SHOWN { ", …" } else { "" };
            format!("{}{more}", Vec::from_iter(shown).join(", "))
        };
        Some(Notice::warning(format!(
            "rows that expect a label that training never had: {} of {} ({}); the trained \
             classes are {}",
            self.untaught_rows,
            self.rows,
            list(&self.untaught),
            list(&self.classes)
        )))
    }

    /// Returns whether any task expects a call.
    pub(super) fn has_calls(&self) -> bool {
        self.calling > 0
    }

    /// Returns the number of the rows that the tasks come from.
    pub(super) fn rows_of_file(&self) -> usize {
        self.rows - self.calling_turns
    }

    /// Leaves a training row only its loss and its scores if it expects no answer, or if other rows do. In a file with
    /// tool calls, that also holds for sentences, which hardly any reply repeats, and which would hide the share of right calls.
    /// A row that answers in sentences although it has tools expects only that no call is made.
    pub(super) fn restrict(&self, mut item: Item) -> Item {
        if self.has_read_calls && item.may_decline && item.expects_sentences() {
            item.calls = Some(ExpectedCalls::default());
        }
        let is_unjudged = self.has_graded_questions
            || item.expected.is_none()
            || self.calling > 0 && item.expects_sentences();
        if item.is_training_row && !item.is_calling_turn && !item.lacks_reply && is_unjudged {
            if item.is_scored {
                return Item { is_only_scored: true, ..item };
            }
            return Item { question: None, expected: None, ..item };
        }
        item
    }

    pub(super) fn shortened_note(&self) -> Option<String> {
        let (tokens, first) = self.first_shortened.as_ref()?;
        Some(format!(
            "tasks whose prompt is shortened to {tokens} tokens: {} of {} (first: {first})",
            self.shortened, self.rows
        ))
    }

    pub(super) fn unread_note(&self) -> Option<String> {
        let names = Vec::from_iter(self.unread_columns.iter().map(String::as_str)).join("`, `");
        (!names.is_empty())
            .then(|| format!("columns of the evaluated rows that are not in any prompt: `{names}`"))
    }

    /// Returns the columns that an environment gets: the columns of the scorers, or else of the rewards.
    pub(super) fn environment_columns(&self) -> &BTreeSet<String> {
        if self.scored_columns.is_empty() { &self.columns } else { &self.scored_columns }
    }

    /// Says so if some rows of a classifier lack the label column that others have.
    pub(super) fn unlabelled_fault(&self) -> Option<String> {
        let (count, first) = self.bare_texts.as_ref().filter(|_| self.has_labelled_texts)?;
        Some(format!(
            "rows without the label column count as plain `text`, which distorts the \
             loss: {count} of {} (first: {first}); remove them, or give them an empty label",
            self.rows
        ))
    }

    /// Returns notes about columns and answers that an evaluation without rewards does not use.
    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes = Vec::from_iter(self.unread_note());
        let names = Vec::from_iter(self.beside_text.iter().map(String::as_str)).join("`, `");
        if !names.is_empty() {
            notes.push(format!(
                "`text` is measured as plain text, and these columns are not read: `{names}`; to \
                 score an answer, name the columns `question` and `answer`, or pass a recipe with \
                 `prompt_template` and `completion_template`"
            ));
        }
        notes.extend(self.unlabelled_fault().map(|it| Notice::warning(it).to_string()));
        notes.extend(self.untaught_warning().map(|it| it.to_string()));
        if self.calling_turns > 0 {
            notes.push(format!(
                "conversations are asked at each of their calls, which adds to the rows: {}",
                self.calling_turns
            ));
        }
        if self.calling > 0 && self.with_sentences > 0 && !self.has_graded_questions {
            notes.push(format!(
                "`exact_match` covers calls and short answers; rows that end in sentences, which count for \
                 the loss: {}",
                self.with_sentences
            ));
        }
        if self.has_graded_questions && self.training_answers > 0 {
            notes.push(format!(
                "rows in a training format that count only for the loss: {}; `exact_match` \
                 covers only the rows with a column `answer` or `pattern`{}",
                self.training_answers,
                if self.calling_turns > 0 { ", and the calls inside conversations" } else { "" }
            ));
        }
        notes
    }
}
