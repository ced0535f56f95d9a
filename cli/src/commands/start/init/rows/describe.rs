//! The steps from the files to the keys that describe their rows.

use std::ops::ControlFlow;

use fleetune_data::sets::preview::Measured;
use fleetune_data::{RowFiles, RowReader};
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::Notice;
use fleetune_shared::recipe::FinetuningTask;
use fleetune_shared::recipe::sample_by::SampleBy;

use super::super::answer::Answer;
use super::super::choice::{Choice, Role};
use super::super::draft::Draft;
use super::super::evaluations::Validation;
use super::super::images::ImageUse;
use super::super::online::{self, Evidence, Sampling};
use super::super::question::{Question, Undecided};
use super::super::readings::Readings;
use super::super::running_text::{self, BLOCK_TOKENS_MAX, Texts};
use super::super::table::COLUMNS_MAX;
use super::super::{base_model, labels, raw_data, turns};
use super::layout::{describe_layout, model_format};
use super::survey::Survey;
use super::{COUNTED_MAX, Rows, Source, lengths, validation};
use crate::Failure;
use crate::output::Output;
use crate::recipe::{RecipeOnDisk, ResolvedRecipe};

/// Reads the data, and adds the keys that say how to read it and which rows to hold out. Breaks off
/// with a question if the data can be read in several ways.
pub(in crate::commands::start::init) fn describe(
    draft: &mut Draft,
    disk: &mut RecipeOnDisk,
    planned: &ResolvedRecipe,
    source: Source<'_>,
    output: &Output,
) -> Result<ControlFlow<Question, Rows>, Failure> {
    let (mut found, mut reader) = Survey::of(draft, disk, planned, source.data, output)?;
    let open_folder = found.open_folder.take();
    let row_reader = RowReader::new(&found.prompting, true)?;
    missing_images_warning(&found).iter().for_each(|notice| output.notice(notice));
    let mut choice = match (choose(draft, (&found, &row_reader), source), open_folder) {
        (Ok(choice), None) => choice,
        (Err(Undecided::Refused(failure)), _) => return Err(failure),
        (Ok(_), Some(question)) | (Err(Undecided::Open(question)), None) => {
            return Ok(ControlFlow::Break(question));
        }
        (Err(Undecided::Open(next)), Some(first)) => {
            return Ok(ControlFlow::Break(first.followed_by(&next)));
        }
    };
    let mut notes = std::mem::take(&mut choice.notices);
    notes.extend(describe_table(draft, &found, &choice, source.tools)?);
    notes.extend(describe_layout(draft, disk, planned, &choice, output)?);
    notes.extend(base_model::describe(draft, planned, &found.table, &choice)?);
    notes.extend(explain_plain_text(&found, &mut choice));
    let (given, table) = (found.recipe.keys(), &found.table);
    let limit = planned.spec.max_position_embeddings as u64;
    let texts = texts_of(&found, &choice);
    if let Some(texts) = texts.filter(|_| given.sample_by == Some(SampleBy::Document)) {
        print_notes(notes, reader, output);
        let blocks = running_text::describe(draft, disk, texts, BLOCK_TOKENS_MAX.min(limit))?;
        return Ok(ControlFlow::Continue(Rows::of_blocks(blocks, choice.columns)));
    }
    let files = (&found, &mut reader);
    let split = validation::describe(draft, (&*disk, planned), files, &choice, &mut notes, output)?;
    print_notes(notes, reader, output);
    let mut sampling = None;
    if online::is_asked(given) {
        sampling = Some(describe_sampling(draft, disk, planned, &choice, source.tools, output)?);
        online::describe_validation(draft, split.validation)?;
    }
    let limits = (sampling.as_ref().map_or(0, |it| it.completion_tokens), limit);
    let measured =
        lengths::describe((&mut *draft, disk), (table, &choice), limits, source.tools, output)?;
    let tasks = validation::task_rows(planned, &found, output)?.unwrap_or(split.validation);
    let may_split = measured.images.is_none()
        && draft.written()?.task.unwrap_or_default() == FinetuningTask::Sft
        && !draft.is_given(&["over_length", "truncation_mode", "packing_strategy"]);
    let label = choice.answer.as_ref().and_then(Answer::class);
    let classes = label.filter(|_| sampling.is_none()).map(|it| it.counts.len());
    Ok(ControlFlow::Continue(Rows {
        trained: split.trained,
        is_counted: table.rows < COUNTED_MAX,
        texts: texts.filter(|_| may_split),
        classes,
        validation: Validation {
            rows: split.validation,
            tasks,
            has_few_of_small_classes: label
                .is_some_and(|it| labels::has_few_of_small_classes(it, tasks)),
            ..measured.validation
        },
        columns: choice.columns,
        vision: match found.image_use {
            ImageUse::Seen(seen) => Some(seen.vision),
            ImageUse::NoImages | ImageUse::Unseen(_) => None,
        },
        sampling,
        ..measured
    }))
}

/// Gives each column its role.
fn choose<'a>(
    draft: &Draft,
    (Survey { table, recipe, image_use, .. }, reader): (&'a Survey, &RowReader),
    Source { columns, tools, .. }: Source<'_>,
) -> Result<Choice<'a>, Undecided> {
    let given = recipe.keys();
    let has_rewards = tools.and_then(Toolbox::reward).is_some() || draft.is_given(&["rewards"]);
    let of_prompts = match online::is_asked(given) {
        true => online::columns::choice(table, columns, given, has_rewards)?,
        false => None,
    };
    let choice = of_prompts.map_or_else(|| columns.choose(table, given, reader), Ok);
    let readings = Readings { table, args: columns, given };
    let choice = image_use.complete(readings, choice)?;
    match readings.of_format(&choice) {
        Some(question) => Err(Undecided::Open(question)),
        None => Ok(choice),
    }
}

/// Warns of images that no row names. Plain text beside images gets its warning where the files are selected.
fn missing_images_warning(found: &Survey) -> Option<Notice> {
    let remedy = found.image_remedy.as_ref()?;
    (matches!(found.image_use, ImageUse::NoImages) && found.table.columns.len() > 1)
        .then(|| Notice::warning(format!("no row names an image; {remedy}")))
}

/// Adds the key for the size of images, and returns the warnings about the table as a whole.
fn describe_table(
    draft: &mut Draft,
    Survey { table, recipe, image_use, .. }: &Survey,
    choice: &Choice<'_>,
    tools: Option<&Toolbox>,
) -> Result<Vec<Notice>, Failure> {
    let mut notes = Vec::new();
    let is_online = online::is_asked(recipe.keys());
    notes.extend(choice.answer.as_ref().and_then(|it| raw_data::constant_warning(&it.columns)));
    if tools.is_some() && !is_online && !table.columns.iter().any(turns::has_messages) {
        notes.push(Notice::warning(
            "the rows are no conversations, so they teach no call of a tool; with `--set task=grpo`, \
             the model learns its calls from their answers",
        ));
    }
    if let ImageUse::Seen(seen) = image_use {
        notes.extend(seen.describe_size(draft)?);
    }
    if table.has_more_columns {
        notes.push(Notice::warning(format!("only the first {COLUMNS_MAX} columns are considered")));
    }
    Ok(notes)
}

/// Adds to the role of plain text what a row of it is. Returns a note if each line is a row by default.
fn explain_plain_text(found: &Survey, choice: &mut Choice<'_>) -> Option<Notice> {
    let text = found.plain_text.as_ref()?;
    for it in choice.columns.iter_mut().filter(|it| it.name == "text") {
        it.reason = format!("{}; {}", it.reason, text.row());
    }
    let is_default = found.recipe.keys().sample_by.is_none() && text.running.is_none();
    is_default.then(|| running_text::lines_note(text))
}

/// Returns the plain texts of the rows, if they may become blocks.
fn texts_of(found: &Survey, choice: &Choice<'_>) -> Option<Texts> {
    let may_pack = found.recipe.keys().packing != Some(false);
    match found.table.those(|it| choice.role_of(&it.name) == Role::Text)[..] {
        [text] if may_pack => Some(Texts::of(text, found.plain_text.is_some())),
        _ => None,
    }
}

/// Prints `notes`, and then the notes of the `reader`.
fn print_notes(mut notes: Vec<Notice>, reader: RowFiles, output: &Output) {
    notes.extend(reader.into_notes().iter().map(|line| Notice::from_line(line)));
    notes.iter().for_each(|notice| output.notice(notice));
}

/// Adds the reward and the limits of the completions of GRPO or RLOO.
fn describe_sampling(
    draft: &mut Draft,
    disk: &mut RecipeOnDisk,
    planned: &ResolvedRecipe,
    choice: &Choice<'_>,
    tools: Option<&Toolbox>,
    output: &Output,
) -> Result<Sampling, Failure> {
    let limit = planned.spec.max_position_embeddings as u64;
    let Measured { check, expected, .. } = lengths::measure_whole(draft, disk, limit, tools)?;
    let evidence = Evidence {
        replies: &expected,
        kind: choice.answer.as_ref().map(|it| &it.kind),
        first: check.preview.sequences.iter().flatten().next(),
        format: &model_format(planned)?,
        model: &planned.spec,
        has_environment_reward: tools.and_then(Toolbox::reward).is_some(),
    };
    let sampling = online::describe(draft, &evidence)?;
    sampling.notices.iter().for_each(|notice| output.notice(notice));
    Ok(sampling)
}
