//! Lengths of the tokenised rows, and the limits that follow from them.

use fleetune_data::DataCheck;
use fleetune_data::sets::images::ImageCounts;
use fleetune_data::sets::preview::Measured;
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::Notice;
use fleetune_shared::recipe::{OverLength, RecipeKeys, TruncationMode};

use super::super::answer::{Answer, Kind};
use super::super::choice::Choice;
use super::super::draft::Draft;
use super::super::evaluations::Validation;
use super::super::first_rows::measure_first;
use super::super::table::Table;
use super::super::{labels, score, tasks};
use super::{MEASURED_MAX, Rows};
use crate::Failure;
use crate::output::Output;
use crate::recipe::{RecipeOnDisk, ResolvedRecipe};

/// Unit of `max_length`, in tokens.
const LENGTH_UNIT: u64 = 64;
/// Tokens by which a prompt can grow when its answer follows.
const SEAM_TOKENS: u64 = 4;
/// Most tokens to which rare long answers raise `max_length`. Beyond it, they would decide the method and the GPUs.
const RARE_ROW_TOKENS_MAX: u64 = 1024;

/// Tokenises the first rows, and adds the limits of generated answers. Training samples up to `sampled` tokens
/// after a row, and the model has `limit` positions. Only the fields that follow from tokens are filled.
pub(super) fn describe(
    (draft, disk): (&mut Draft, &mut RecipeOnDisk),
    (table, choice): (&Table, &Choice<'_>),
    (sampled, limit): (u64, u64),
    tools: Option<&Toolbox>,
    output: &Output,
) -> Result<Rows, Failure> {
    let label = choice.answer.as_ref().and_then(Answer::class);
    let kind = choice.answer.as_ref().map(|it| &it.kind);
    let Measured { check, answer_lengths, images, .. } = measure_whole(draft, disk, limit, tools)?;
    let DataCheck { stats, lengths, preview, .. } = check;
    let notices = preview.notes.iter().map(|line| Notice::from_line(line));
    notices.filter(|it| it.as_warning().is_some()).for_each(|it| output.notice(&it));
    let mut answer_tokens = answer_tokens(&answer_lengths);
    if let Some(tokens) = answer_tokens {
        score::limit_answers(draft, tokens, limit)?;
    }
    if let Some(label) = label {
        labels::limit_answers(draft, label, stats.supervised.div_ceil(stats.rows.max(1)))?;
    }
    // An evaluation reserves no tokens for the class of a row, unless it takes that for a question.
    let is_asked = table.columns.iter().any(|it| it.is_called("question prompt"));
    let mut reserve = 0;
    if let Some(tasks) = draft.recipe()?.evaluation.tasks
        && tasks.file().is_none()
        && (is_asked || kind != Some(&Kind::Class))
    {
        let generated = tasks.max_new_tokens as u64 + SEAM_TOKENS;
        reserve = generated.saturating_sub(answer_lengths.first().map_or(0, |it| *it as u64));
        answer_tokens = answer_tokens.map(|tokens| tokens.max(generated));
    }
    reserve = reserve.max(sampled);
    let is_measured = table.rows <= MEASURED_MAX;
    let beyond = stats.truncated + stats.dropped;
    let exceed_model = beyond > 0;
    let longest = if exceed_model { limit } else { stats.longest as u64 };
    let for_texts = max_length(&lengths, is_measured.then_some(longest), reserve);
    let for_answers = length_for_answers(&lengths, &answer_lengths, reserve);
    let for_rows = for_texts.max(for_answers).max(length_for(images) + sampled).min(limit);
    let max_length = tasks::fitting_length(disk, for_rows, limit, tools)?;
    Ok(Rows {
        is_measured,
        exceed_model,
        longest,
        // Shorter cells do not help a prompt that its images fill.
        answer_tokens: if images.is_some() { None } else { answer_tokens },
        reserve,
        max_length,
        has_longer_tasks: max_length > for_rows,
        validation: Validation {
            row_tokens: stats.row_tokens().unwrap_or_default(),
            answer_tokens: stats.supervised as f64 / stats.rows.max(1) as f64,
            ..Validation::default()
        },
        first: preview.sequences.into_iter().next().unwrap_or_default(),
        images,
        ..Rows::default()
    })
}

/// Returns the least `max_length` that holds the images of every row with some text; 0 without any.
pub(in crate::commands::start::init) fn length_for(images: Option<ImageCounts>) -> u64 {
    let Some(ImageCounts { row_patches_max, most, .. }) = images else { return 0 };
    let tokens = (row_patches_max * most.tokens / most.patches) as u64;
    (tokens + LENGTH_UNIT).next_multiple_of(LENGTH_UNIT)
}

/// Returns a length for all rows but rare ones that are far longer than the rest. `lengths` are in
/// ascending order, and `longest` is known if they are those of all rows. `reserve` is added.
pub(in crate::commands::start::init) fn max_length(
    lengths: &[usize],
    longest: Option<u64>,
    reserve: u64,
) -> u64 {
    let usual = lengths.get(lengths.len() * 99 / 100).map_or(1, |length| *length as u64);
    ((2 * usual).min(longest.unwrap_or(u64::MAX)) + reserve).max(1).next_multiple_of(LENGTH_UNIT)
}

/// Returns a length that holds rare long answers after a usual prompt, as far as that costs little memory. Both lists
/// are in ascending order, and `reserve` is added.
pub(in crate::commands::start::init) fn length_for_answers(
    rows: &[usize],
    answers: &[usize],
    reserve: u64,
) -> u64 {
    let (Some(usual), Some(longest)) = (rows.get(rows.len() * 99 / 100), rows.last()) else {
        return 0;
    };
    let mut needs = answers.iter().map(|answer| (usual + answer).min(*longest) as u64 + reserve);
    needs.rfind(|it| *it <= RARE_ROW_TOKENS_MAX).unwrap_or(0).next_multiple_of(LENGTH_UNIT)
}

/// Returns the tokens for all answers but rare ones that are far longer than the rest. `lengths` are in
/// ascending order.
fn answer_tokens(lengths: &[usize]) -> Option<u64> {
    let longest = *lengths.last()?;
    let usual = lengths[lengths.len() * 99 / 100];
    Some(longest.min(2 * usual) as u64 + SEAM_TOKENS)
}

/// Reads the data by the finished recipe if it shortens or drops rows, and says how many. Refuses to drop most
/// rows unless the user has chosen that. The first of `rows` becomes the first that this recipe keeps.
pub(in crate::commands::start::init) fn confirm(
    draft: &Draft,
    disk: &RecipeOnDisk,
    rows: &mut Rows,
    tools: Option<&Toolbox>,
    output: &Output,
) -> Result<(), Failure> {
    let length = ResolvedRecipe::new(disk, disk.recipe()?)?.recipe.data.max_length as u64;
    let length = length.saturating_sub(rows.completion_tokens());
    let key =
        if disk.file.max_prompt_length.is_some() { "max_prompt_length" } else { "max_length" };
    let prompt_tokens = disk.file.shorten_prompts_to;
    if rows.is_in_blocks || length > rows.longest && prompt_tokens.is_none() {
        return Ok(());
    }
    let Measured { check: DataCheck { stats, preview, .. }, shortened, .. } =
        measure_first(disk, MEASURED_MAX, tools)?;
    rows.first = preview.sequences.into_iter().next().unwrap_or_default();
    let (longer, read) = (stats.truncated + stats.dropped, stats.rows + stats.dropped);
    if shortened > 0 {
        let tokens = prompt_tokens.map(|it| format!(" to {it} tokens")).unwrap_or_default();
        output.warn(&format!(
            "the prompts of {shortened} of {read} rows are shortened{tokens}; a higher \
             `shorten_prompts_to` and `{key}` keep them whole"
        ));
    }
    let fate = match stats.dropped {
        0 => String::new(),
        dropped if dropped == longer => ", and are left out".into(),
        dropped => format!(", and {dropped} of them are left out"),
    };
    let excess = format!("{longer} of {read} rows have more than {length} tokens");
    if 2 * stats.dropped > read && !draft.is_given(&["over_length"]) {
        return Err(Failure::new("recipe", excess).hint(
            "take a model or a GPU that holds longer rows, or add --set over_length=drop to train \
             on the others",
        ));
    } else if longer > 0 {
        output.warn(&format!("{excess}{fate}; a higher `{key}` keeps them whole"));
    }
    Ok(())
}

/// Tokenises the first rows of a draft up to the model's `limit`, and refuses unusable ones.
pub(super) fn measure_whole(
    draft: &Draft,
    disk: &mut RecipeOnDisk,
    limit: u64,
    tools: Option<&Toolbox>,
) -> Result<Measured, Failure> {
    disk.file = RecipeKeys {
        max_length: Some(limit),
        max_prompt_length: None,
        over_length: Some(OverLength::Truncate),
        // With their ends, rows beyond the model's context keep their answers, and are measured too.
        truncation_mode: Some(TruncationMode::KeepEnd),
        ..draft.written()?
    };
    measure_first(disk, MEASURED_MAX, tools)
}
