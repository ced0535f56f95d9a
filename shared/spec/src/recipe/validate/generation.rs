//! Validation of keys about the sampling of answers.

use super::super::enums::FinetuningTask as Task;
use super::super::{Batching, Generation, RecipeError, RecipeFile};
use super::range::{Rules, SMALLEST, refuse};

/// Most answers of a generation.
const BATCH_MAX: u64 = 65_536;
/// Most tokens of a prompt or an answer.
const TOKENS_MAX: u64 = 1 << 23;

fn max_completion_length(rules: Rules, file: &RecipeFile) -> Result<usize, RecipeError> {
    const KEY: &str = "max_completion_length";
    let (other, its_value, default) = match file.task.unwrap_or_default() {
        Task::OnlineDpo => ("max_new_tokens", file.max_new_tokens, 64),
        Task::Ppo => ("response_length", file.response_length, 53),
        _ => (KEY, None, 512),
    };
    if file.max_completion_length.is_none() {
        return rules.count(other, its_value, default, 1, TOKENS_MAX);
    }
    rules.absent(&[(other, its_value.is_some())], "where `max_completion_length` is set")?;
    rules.count(KEY, file.max_completion_length, default, 1, TOKENS_MAX)
}

/// Returns the most tokens of a prompt with its answer.
pub(super) fn max_length(rules: Rules, file: &RecipeFile) -> Result<usize, RecipeError> {
    let answer = max_completion_length(rules, file)?;
    if file.max_length.is_none() {
        return Ok(answer
            + rules.count("max_prompt_length", file.max_prompt_length, 512, 1, TOKENS_MAX)?);
    }
    let other = [("max_prompt_length", file.max_prompt_length.is_some())];
    rules.absent(&other, "where `max_length` is set")?;
    match rules.count("max_length", file.max_length, 0, 2, 2 * TOKENS_MAX)? {
        length if length > answer => Ok(length),
        length => refuse(
            "max_length",
            length,
            format!(
                "more than `max_completion_length`, {answer}, because it counts prompt and answer"
            ),
        ),
    }
}

pub(super) fn generation(
    rules: Rules,
    file: &RecipeFile,
    batching: Batching,
) -> Result<Generation, RecipeError> {
    let task = file.task.unwrap_or_default();
    let rows = batching.micro_batch * batching.accumulation;
    let groups =
        |default| rules.count("num_generations", file.num_generations, default, 2, BATCH_MAX);
    let (group, step_answers, temperature) = match task {
        Task::OnlineDpo => (2, 2 * rows, 0.9),
        Task::Ppo => (1, rows, 0.7),
        Task::Rloo => (groups(2)?, rows, 1.0),
        _ => (groups(8)?, rows, 1.0),
    };
    let batch = batch(rules, file, batching, step_answers, group)?;
    let iterations = match task {
        Task::Ppo => rules.count("num_ppo_epochs", file.num_ppo_epochs, 4, 1, 1000)?,
        _ => rules.count("num_iterations", file.num_iterations, 1, 1, 1000)?,
    };
    let resamples = file.dynamic_sampling.unwrap_or(false);
    let is_unused = !resamples && file.max_resample_times.is_some();
    rules.absent(&[("max_resample_times", is_unused)], "unless `dynamic_sampling` is true")?;
    let rounds = rules.count("max_resample_times", file.max_resample_times, 3, 1, 1000)?;
    let top_p = rules.number("top_p", file.top_p, 1.0, SMALLEST, 1.0)?;
    let top_k = rules.count("top_k", file.top_k, 0, 0, 1 << 24)?;
    let min_p = rules.number("min_p", file.min_p, 0.0, 0.0, 1.0)?;
    let in_eval = file.num_generations_eval;
    Ok(Generation {
        group,
        group_eval: rules.count("num_generations_eval", in_eval, group as u64, 1, BATCH_MAX)?,
        batch,
        step_answers,
        iterations,
        wave: rules.count("max_num_seqs", file.max_num_seqs, 64, 1, BATCH_MAX)?.min(batch),
        resample_rounds: if resamples { rounds } else { 0 },
        max_completion_length: max_completion_length(rules, file)?,
        temperature: rules.number("temperature", file.temperature, temperature, 0.01, 100.0)?,
        top_p: (top_p < 1.0).then_some(top_p),
        top_k: (top_k > 0).then_some(top_k),
        min_p: (min_p > 0.0).then_some(min_p),
        repetition_penalty: rules.number(
            "repetition_penalty",
            file.repetition_penalty,
            1.0,
            0.01,
            100.0,
        )?,
    })
}

/// Returns the answers of a generation.
fn batch(
    rules: Rules,
    file: &RecipeFile,
    batching: Batching,
    step_answers: usize,
    group: usize,
) -> Result<usize, RecipeError> {
    let count = |key, value| rules.count(key, Some(value), 1, 1, BATCH_MAX);
    let (key, batch) = match (file.generation_batch_size, file.steps_per_generation) {
        (Some(answers), steps) => {
            let other = [("steps_per_generation", steps.is_some())];
            rules.absent(&other, "where `generation_batch_size` is set")?;
            ("generation_batch_size", count("generation_batch_size", answers)?)
        }
        (None, Some(steps)) => {
            ("steps_per_generation", count("steps_per_generation", steps)? * batching.micro_batch)
        }
        (None, None) => {
            let steps = count("num_mini_batches", file.num_mini_batches.unwrap_or(1))?;
            ("per_device_train_batch_size", steps * step_answers)
        }
    };
    let expected = if batch as u64 > BATCH_MAX {
        format!("at most {BATCH_MAX}")
    } else if !batch.is_multiple_of(group) {
        format!("a multiple of `num_generations`, {group}")
    } else if !batch.is_multiple_of(step_answers) {
        format!(
            "a multiple of `per_device_train_batch_size` × `gradient_accumulation_steps`, {step_answers}"
        )
    } else {
        return Ok(batch);
    };
    refuse(key, format!("set for {batch} answers in a generation"), expected)
}
