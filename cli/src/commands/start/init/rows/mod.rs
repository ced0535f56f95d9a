//! Keys that follow from the data: task, columns, row length and held-out rows.

mod describe;
mod layout;
mod lengths;
mod survey;
mod validation;

use std::path::Path;

use fleetune_data::RowPreview;
use fleetune_data::sets::images::ImageCounts;
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::Notice;
use fleetune_shared::vision::Vision;

pub(super) use self::describe::describe;
#[cfg(test)]
pub(super) use self::layout::describe_templates;
pub(super) use self::lengths::{confirm, length_for};
#[cfg(test)]
pub(super) use self::lengths::{length_for_answers, max_length};
use super::choice::{Role, Usage};
use super::column_args::ColumnArgs;
use super::draft::Draft;
use super::evaluations::Validation;
use super::online::Sampling;
use super::running_text::{self, Blocks, Texts};
use crate::Failure;
use crate::output::{Output, thousands};
use crate::recipe::RecipeOnDisk;

/// Number of rows that are tokenised to measure lengths.
const MEASURED_MAX: u64 = 5_000;
/// Number of rows at which counting ends.
const COUNTED_MAX: u64 = 1_000_000;

/// Measurements of the training rows.
#[derive(Debug, Default)]
pub(super) struct Rows {
    /// Number of rows that are trained on.
    pub(super) trained: u64,
    /// Whether all rows were counted.
    pub(super) is_counted: bool,
    /// Whether the lengths of all rows were measured.
    pub(super) is_measured: bool,
    /// Whether they are blocks of running text, which have any length that the recipe names.
    pub(super) is_in_blocks: bool,
    /// Present if they are plain text that becomes such blocks instead of being cut off.
    pub(super) texts: Option<Texts>,
    /// Whether some have more tokens than the model has positions.
    pub(super) exceed_model: bool,
    /// Tokens of the longest measured row, up to the model's context.
    pub(super) longest: u64,
    /// Tokens that a prompt must leave for its answer, if the rows have prompts of text.
    pub(super) answer_tokens: Option<u64>,
    /// Tokens by which a prompt with a generated answer can exceed its row.
    pub(super) reserve: u64,
    /// Value of `max_length` if memory does not limit it.
    pub(super) max_length: u64,
    /// Whether `eval_tasks` decides that value.
    pub(super) has_longer_tasks: bool,
    /// Number of classes, if the answers are labels.
    pub(super) classes: Option<usize>,
    pub(super) validation: Validation,
    pub(super) columns: Vec<Usage>,
    /// First usable row, or both sides of the first pair.
    pub(super) first: Vec<RowPreview>,
    /// Totals of the images of the measured rows.
    pub(super) images: Option<ImageCounts>,
    /// The tower, if the rows have images.
    pub(super) vision: Option<Vision>,
    /// Present if the rows are prompts, whose completions training samples.
    pub(super) sampling: Option<Sampling>,
}

/// Origin of the rows.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) data: &'a Path,
    pub(super) columns: &'a ColumnArgs,
    /// Tools, whose schemas are a part of each row.
    pub(super) tools: Option<&'a Toolbox>,
}

impl Rows {
    fn of_blocks(Blocks { trained, held, length, first }: Blocks, columns: Vec<Usage>) -> Self {
        Self {
            trained,
            is_counted: true,
            is_in_blocks: true,
            longest: length,
            max_length: length,
            validation: Validation {
                rows: held,
                row_tokens: length as f64,
                ..Validation::default()
            },
            columns,
            first,
            ..Self::default()
        }
    }

    /// Returns whether a measured row has more than `length` tokens.
    fn exceed(&self, length: u64) -> bool {
        length < self.longest + self.reserve || self.exceed_model
    }

    /// Returns whether any row can have more.
    pub(super) fn may_exceed(&self, length: u64) -> bool {
        self.exceed(length) || !self.is_measured
    }

    /// Adds the keys that keep all of some `texts`, in blocks of at most `length` tokens.
    pub(super) fn into_blocks(
        self,
        (draft, disk): (&mut Draft, &mut RecipeOnDisk),
        texts: Texts,
        length: u64,
        output: &Output,
    ) -> Result<Self, Failure> {
        let mut verb = "can have";
        if self.exceed(length) {
            verb = "have";
            if !texts.are_parts {
                draft.put("sample_by", "document", "each block of a text counts as a row");
            }
        }
        let blocks = running_text::describe(draft, disk, texts, length)?;
        output.notice(&Notice::note(format!(
            "some texts {verb} more than {length} tokens, so all text is learned in blocks of {}; \
             `--set over_length=truncate` would keep only their beginnings",
            blocks.length
        )));
        Ok(Self { is_counted: self.is_counted, ..Self::of_blocks(blocks, self.columns) })
    }

    /// Returns the most tokens that training samples after a row.
    pub(super) fn completion_tokens(&self) -> u64 {
        self.sampling.as_ref().map_or(0, |it| it.completion_tokens)
    }

    /// Adds the key that limits a row to `length` tokens. Prompts get a limit without their completion.
    pub(super) fn put_length(&self, draft: &mut Draft, length: u64, comment: &str) {
        if self.sampling.is_some() && !draft.is_given(&["max_length"]) {
            draft.put("max_prompt_length", length - self.completion_tokens(), comment);
        } else {
            draft.put("max_length", length, comment);
        }
    }

    /// Adds `max_length`, and what becomes of longer rows if there may be any.
    pub(super) fn describe_length(&self, draft: &mut Draft, length: u64) {
        if self.is_in_blocks {
            return draft.put("max_length", length, "tokens of a block");
        }
        let longest = self.longest;
        let comment = match self.is_measured {
            _ if length < self.max_length => "memory allows no more".into(),
            _ if self.has_longer_tasks => {
                "room for the questions and answers of `eval_tasks`".into()
            }
            _ if length >= longest && self.exceed_model => "the model allows no more".into(),
            _ if length < longest => "a few rows are far longer than the rest".into(),
            true if self.sampling.is_some() => format!("the longest prompt has {longest} tokens"),
            true if self.reserve > 0 => {
                format!("the longest row has {longest} tokens; a generated answer may be longer")
            }
            true => format!("the longest row has {longest} tokens"),
            false => {
                format!("the first {} rows have up to {longest} tokens", thousands(MEASURED_MAX))
            }
        };
        self.put_length(draft, length, &comment);
        if !self.may_exceed(length) {
            return;
        }
        let has_own_cut = draft.is_given(&["truncation_mode", "packing_strategy"]);
        if self.sampling.is_some() {
            return draft.put(
                "over_length",
                "drop",
                "a prompt that is cut may have lost its question",
            );
        } else if has_own_cut || self.columns.iter().any(|it| it.role == Role::Text) {
            draft.put("over_length", "truncate", "`drop` leaves longer rows out");
        } else {
            draft.put("over_length", "drop", "an answer that is cut would teach no end");
        }
        // Where answers are long, the limit would shorten the prompts of many rows that fit.
        if let Some(answer) = self.answer_tokens
            && answer <= length / 2
            && !has_own_cut
            && !draft.is_given(&["over_length"])
        {
            let comment = "longer prompts lose the middle of their longest cells";
            draft.put("shorten_prompts_to", length - answer, comment);
        }
    }
}

/// Selects the training files, and warns if they are a guess.
pub(super) fn check_files(disk: &RecipeOnDisk, output: &Output) -> Result<(), Failure> {
    if let Some(text) = disk.data.layout_warning(&disk.recipe()?)? {
        output.notice(&Notice::warning(text));
    }
    Ok(())
}
