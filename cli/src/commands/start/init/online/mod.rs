//! Keys of GRPO and RLOO, whose rows are prompts that the model answers by itself.
//!
//! ```text
//!   columns ─▶ expected replies ─▶ reward, and the instruction that it needs ─▶ room for a completion
//! ```

pub(super) mod columns;
mod reward;
mod room;
#[cfg(test)]
mod tests;

use fleetune_data::encoding::text::TextEncoder;
use fleetune_data::sets::preview::ExpectedReply;
use fleetune_data::{ModelFormat, ReplyStart, RowPreview, RowRules};
use fleetune_shared::recipe::validate::tools::ToolKeys;
use fleetune_shared::recipe::{FinetuningTask, RecipeKeys};
use fleetune_shared::{ModelSpec, Notice};

use self::reward::Check;
use self::room::{ITERATIONS, Needs};
use super::answer::Kind;
use super::draft::Draft;
use crate::Failure;

/// Proposed `num_generations`.
const GROUP_SIZE: u64 = 8;
/// Most prompts of a step. Their groups of eight fill a decoding pass of a GPU.
const STEP_PROMPTS_MAX: u64 = 8;
/// Completions that an evaluation samples, if it has fewer prompts.
const EVAL_COMPLETIONS: u64 = 200;

/// Result of [`describe`].
#[derive(Debug)]
pub(super) struct Sampling {
    /// Value of `max_completion_length`.
    pub(super) completion_tokens: u64,
    /// Sentence about the reward, if `init` has chosen one.
    pub(super) summary: Option<String>,
    pub(super) notices: Vec<Notice>,
}

/// What the first prompts and their model show.
pub(super) struct Evidence<'a> {
    pub(super) replies: &'a [ExpectedReply],
    /// Kind of the answer's column, if the choice of columns knows one.
    pub(super) kind: Option<&'a Kind>,
    /// First prompt.
    pub(super) first: Option<&'a RowPreview>,
    pub(super) format: &'a ModelFormat,
    pub(super) model: &'a ModelSpec,
    /// Whether the run has an environment with `get_reward`.
    pub(super) has_environment_reward: bool,
}

/// Returns whether the keys ask for GRPO or RLOO.
pub(super) fn is_asked(keys: &RecipeKeys) -> bool {
    matches!(keys.task, Some(FinetuningTask::Grpo | FinetuningTask::Rloo))
}

/// Returns the completions that training samples for a prompt; 1 for a task that samples none.
pub(super) fn group_size(keys: &RecipeKeys) -> u64 {
    if is_asked(keys) { keys.num_generations.unwrap_or(GROUP_SIZE).max(1) } else { 1 }
}

/// Refuses the other tasks that learn from rewards, and makes a draft of GRPO or RLOO a valid recipe.
pub(super) fn begin(draft: &mut Draft) -> Result<(), Failure> {
    let keys = draft.written()?;
    if is_asked(&keys) {
        draft.put("rewards", vec!["normalized_match"], "");
        draft.put("num_generations", GROUP_SIZE, "completions for each prompt");
        draft.put("max_completion_length", 1, "");
        // A generation has whole groups and whole steps, whichever of these keys the user sets.
        let group = if keys.generation_batch_size.is_some() { 1 } else { group_size(&keys) };
        draft.put("per_device_train_batch_size", group, "");
        draft.put("gradient_accumulation_steps", group, "");
    } else if keys.task.unwrap_or_default().is_online() {
        let message = "of the tasks that learn from rewards, init writes only `grpo` and `rloo`";
        return Err(Failure::usage(message)
            .hint("set `task=grpo`, or start from ppo.yaml of `fleetune example --name methods`"));
    }
    Ok(())
}

/// Adds the reward, the system prompt that asks for what the reward reads, and the limits of a completion.
/// Refuses rows whose replies cannot be checked, unless the user has a reward.
pub(super) fn describe(draft: &mut Draft, evidence: &Evidence<'_>) -> Result<Sampling, Failure> {
    let Evidence { replies, kind, format, model, .. } = *evidence;
    let (mut summary, mut notices, mut answer_tokens) = (None, Vec::new(), None);
    if evidence.has_environment_reward {
        draft.remove("rewards");
    } else if !draft.is_given(&["rewards"]) {
        let table = reward::table_of(replies, kind);
        let check = Check::of(&table, replies, kind)?;
        draft.put("rewards", vec![check.entry.clone()], check.comment);
        // A trained model is asked as it was trained.
        let keys = draft.written()?;
        let is_instructed = keys.system_prompt.is_some()
            || keys.init_adapter.is_some()
            || format.prompting().system_prompt.is_some();
        if !is_instructed {
            let instruction = check.instruction(draft, model)?;
            draft.put("system_prompt", instruction, "asks for what the reward reads");
        }
        summary = Some(check.summary());
        notices.extend(check.unscored_warning(replies.len()));
        answer_tokens = Some(check.answer_tokens(longest_reply(replies, format)?));
    }
    let mut keys = draft.written()?;
    let has_tools = ToolKeys::of(&keys).settings()?.is_some();
    if has_tools {
        draft.put("max_tool_calling_iterations", ITERATIONS, "turns whose calls get results");
        keys = draft.written()?;
    }
    let needs = Needs {
        answer_tokens,
        reasons: reasons(evidence)?,
        iterations: has_tools.then(|| keys.max_tool_calling_iterations.unwrap_or(ITERATIONS)),
        has_environment: keys.environment_factory.is_some(),
    };
    let context = keys.max_length.unwrap_or(model.max_position_embeddings as u64);
    let (tokens, comment) = needs.limit(context);
    draft.put("max_completion_length", tokens, &comment);
    let recipe = draft.recipe()?;
    let generation = recipe.objective.online().map(|online| online.generation);
    Ok(Sampling {
        completion_tokens: generation.map_or(tokens, |it| it.max_completion_length as u64),
        summary,
        notices,
    })
}

/// Limits the completions that an evaluation samples for each of its `prompts`.
pub(super) fn describe_validation(draft: &mut Draft, prompts: u64) -> Result<(), Failure> {
    let each = (EVAL_COMPLETIONS / prompts.max(1)).max(1);
    if each < group_size(&draft.written()?) {
        draft.put("num_generations_eval", each, "completions for each validation prompt");
    }
    Ok(())
}

/// Returns the rows of an optimizer step that has `rows` in supervised training. In RL, each completion is a row.
pub(super) fn rows_per_step(keys: &RecipeKeys, rows: u64) -> u64 {
    if !is_asked(keys) {
        return rows;
    }
    keys.generation_batch_size.unwrap_or_else(|| rows.min(STEP_PROMPTS_MAX) * group_size(keys))
}

/// Returns the tokens of the longest expected reply, without the longest hundredth.
fn longest_reply(replies: &[ExpectedReply], format: &ModelFormat) -> Result<u64, Failure> {
    let mut texts = Vec::from_iter(replies.iter().map(reward::text_of_reply));
    texts.sort_by_key(String::len);
    let Some(text) = texts.get(texts.len() * 99 / 100) else { return Ok(0) };
    Ok(format.tokenizer().encode(text)?.len() as u64)
}

/// Returns whether the first prompt lets the model reason before it replies.
fn reasons(evidence: &Evidence<'_>) -> Result<bool, Failure> {
    let encoder = TextEncoder::new(evidence.format.tokenizer(), evidence.model, RowRules::Current)?;
    let tail = evidence.first.and_then(|row| row.segments.last());
    let Some((template, tail)) = encoder.template().zip(tail) else { return Ok(false) };
    Ok(ReplyStart::of(template.markup(), &tail.text, None) != ReplyStart::Text)
}
