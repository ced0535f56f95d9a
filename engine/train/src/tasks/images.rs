//! Images of tasks: their check before any work, and their tokens before a tokenizer is at hand.

use fleetune_data::sources::image_check::ImageCheck;
use fleetune_shared::Recipe;
use fleetune_shared::recipe::settings::tools::{HasTools, ToolSettings};
use fleetune_shared::vision::{ImageProcessor, Size, Vision};

use super::encode::at;
use super::options::EvalOptions;
use super::read::TaskSet;
use crate::{EngineError, Result};

/// Fewest pixels of a token in the families whose tokens follow an image's size.
const TOKEN_PIXELS: usize = 28 * 28;
/// Most tokens of an image in the families that enlarge it, and in all, by their published settings.
const ENLARGED_TOKENS_MAX: usize = 1_120;
const TOKENS_MAX: usize = 16_384;
/// Allowance for the schema of one tool, and for a template's text about calls. A job is sized without Python.
const SCHEMA_TOKENS: usize = 150;
/// Tools that an environment is taken to have.
const ENVIRONMENT_TOOLS: usize = 4;

/// Returns whether a task has an image.
#[must_use]
pub fn tasks_have_images(tasks: &TaskSet) -> bool {
    tasks.survey.has_images
}

/// Returns [`TaskSet::tokens_of_longest`] with the tokens of images, tools and raised limits. Without the model's `vision`, each
/// image counts with the most that any family makes of it.
///
/// # Errors
/// If the rows have changed, or the model refuses an image or a key of the recipe.
pub fn task_tokens(tasks: &TaskSet, options: &EvalOptions, vision: Option<&Vision>) -> Result<u32> {
    let of_tools = options.tools().map_or(0, schema_tokens) as u32;
    // A raised limit is twice the tokens of an answer, which are taken for half its bytes.
    let raised = if options.limit_follows_answers { tasks.survey.answer_tokens_max } else { 0 };
    let more = of_tools.saturating_add(u32::try_from(raised).unwrap_or(u32::MAX));
    Ok(tokens_with_images(tasks, options, vision)?.saturating_add(more))
}

fn schema_tokens(tools: &ToolSettings) -> usize {
    let of_environment = if tools.environment.is_some() { ENVIRONMENT_TOOLS } else { 0 };
    SCHEMA_TOKENS * (1 + tools.functions.len() + of_environment)
}

fn tokens_with_images(
    tasks: &TaskSet,
    options: &EvalOptions,
    vision: Option<&Vision>,
) -> Result<u32> {
    let mut most = tasks.tokens_of_longest();
    if !tasks.survey.has_images {
        return Ok(most);
    }
    let keys = options.recipe.as_ref().map(Recipe::image_options).unwrap_or_default();
    let processor = vision.map(|it| it.processor.with(&keys)).transpose();
    let processor = processor.map_err(EngineError::input)?;
    tasks.for_each(|item| {
        let mut all = tasks.survey.text_tokens(&item) as usize;
        for (image, _) in &item.images {
            all += image_tokens(image.size(), processor.as_ref()).map_err(at(&item))?;
        }
        most = most.max(u32::try_from(all).unwrap_or(u32::MAX));
        Ok(())
    })?;
    Ok(most)
}

/// Returns the tokens of an image, with an allowance for the marks of its tiles or lines.
fn image_tokens(size: Size, processor: Option<&ImageProcessor>) -> Result<usize> {
    let tokens = match processor {
        Some(processor) => processor.layout(size).map_err(EngineError::input)?.tokens(),
        None => (size.area() / TOKEN_PIXELS).clamp(ENLARGED_TOKENS_MAX, TOKENS_MAX),
    };
    Ok(tokens + tokens / 8)
}

/// Decodes the images of the measured rows, so that a damaged file is named before any answer.
/// Returns the warnings about them.
pub(super) fn check_measured_images(tasks: &TaskSet) -> Result<Vec<String>> {
    if !tasks.survey.has_images {
        return Ok(Vec::new());
    }
    let mut check = ImageCheck::default();
    tasks.for_each(|item| {
        for (image, reference) in item.images {
            check.add(&item.place, image, &reference);
        }
        Ok(())
    })?;
    Ok(check.finish()?)
}
