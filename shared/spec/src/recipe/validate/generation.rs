//! Validation of keys about the sampling of answers.

use super::super::enums::{FinetuningTask as Task, OneOrMany};
use super::super::{
    Batching, DataFormat, Generation, Keep, Recipe, RecipeError, RecipeKeys, response_schema,
};
use super::range::{Rules, SMALLEST, refuse};

/// Most answers of a generation.
const BATCH_MAX: u64 = 65_536;
/// Answers that `task: generate` scores together by default.
const SCORED_TOGETHER: usize = 32;
/// Most tokens of a prompt or an answer.
const TOKENS_MAX: u64 = 1 << 23;

fn max_completion_length(rules: Rules, file: &RecipeKeys) -> Result<usize, RecipeError> {
    const KEY: &str = "max_completion_length";
    let (other, its_value, default) = match file.task.unwrap_or_default() {
        Task::OnlineDpo => ("max_new_tokens", file.max_new_tokens, 64),
        Task::Ppo => ("response_length", file.response_length, 53),
        Task::Generate => (KEY, None, file.max_length.map_or(256, |all| (all / 2).clamp(1, 256))),
        _ => (KEY, None, 512),
    };
    if file.max_completion_length.is_none() {
        return rules.count(other, its_value, default, 1, TOKENS_MAX);
    }
    rules.absent(&[(other, its_value.is_some())], "where `max_completion_length` is set")?;
    rules.count(KEY, file.max_completion_length, default, 1, TOKENS_MAX)
}

/// Returns the most tokens of a prompt with its answer.
pub(super) fn max_length(rules: Rules, file: &RecipeKeys) -> Result<usize, RecipeError> {
    let answer = max_completion_length(rules, file)?;
    if file.max_length.is_none() {
        let prompt = if file.kind().makes_rows() { 2048 } else { 512 };
        return Ok(answer
            + rules.count("max_prompt_length", file.max_prompt_length, prompt, 1, TOKENS_MAX)?);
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

pub(super) fn max_num_seqs(rules: Rules, file: &RecipeKeys) -> Result<usize, RecipeError> {
    rules.count("max_num_seqs", file.max_num_seqs, 64, 1, BATCH_MAX)
}

pub(super) fn generation(
    rules: Rules,
    file: &RecipeKeys,
    batching: Batching,
) -> Result<Generation, RecipeError> {
    let task = file.task.unwrap_or_default();
    let rows = batching.micro_batch * batching.accumulation;
    let groups =
        |default| rules.count("num_generations", file.num_generations, default, 2, BATCH_MAX);
    let (group, step_answers, temperature) = match task {
        Task::OnlineDpo => (2, 2 * rows, 0.9),
        Task::Ppo => (1, rows, 0.7),
        Task::Generate => {
            let group = rules.count("num_generations", file.num_generations, 1, 1, BATCH_MAX)?;
            (group, group, f64::from(group > 1))
        }
        _ => (groups(default_group(file))?, rows, 1.0),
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
    let stops = file.stop.as_ref().map(OneOrMany::to_vec).unwrap_or_default();
    if stops.len() > 16 || stops.iter().any(|text| !(1..=256).contains(&text.len())) {
        rules.refuse(
            "stop",
            format!("{:.80}", format!("{stops:?}")),
            "up to 16 texts of 1 to 256 bytes",
        )?;
    }
    let wave = max_num_seqs(rules, file)?;
    let temperature = if file.kind().makes_rows() && file.temperature.unwrap_or(temperature) == 0.0
    {
        let drawn = [
            ("num_generations", group > 1),
            ("top_p", top_p < 1.0),
            ("top_k", top_k > 0),
            ("min_p", min_p > 0.0),
        ];
        rules.absent(&drawn, "unless `temperature` is above 0").map(|()| 0.0)?
    } else {
        rules.number("temperature", file.temperature, temperature, 0.01, 100.0)?
    };
    let in_eval = file.num_generations_eval;
    Ok(Generation {
        group,
        group_eval: rules.count("num_generations_eval", in_eval, group as u64, 1, BATCH_MAX)?,
        batch,
        step_answers,
        iterations,
        wave: if file.kind().makes_rows() { wave } else { wave.min(batch) },
        resample_rounds: if resamples { rounds } else { 0 },
        max_completion_length: max_completion_length(rules, file)?,
        temperature,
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

impl Recipe {
    /// Returns the texts that end a sampled answer.
    #[must_use]
    pub fn stop_strings(&self) -> &[String] {
        match &self.keys().stop {
            Some(OneOrMany::One(text)) => std::slice::from_ref(text),
            Some(OneOrMany::Many(texts)) => texts,
            None => &[],
        }
    }
}

impl RecipeKeys {
    /// Raises `gradient_accumulation_steps` if a step has fewer answers than one prompt gets, and
    /// returns its new value. The memory of a pass stays the same.
    pub fn fill_group(&mut self) -> Option<u64> {
        let sizes =
            ["num_generations", "per_device_train_batch_size", "gradient_accumulation_steps"];
        let is_free = matches!(self.task, Some(Task::Grpo | Task::Rloo))
            && self.generation_batch_size.or(self.steps_per_generation).is_none()
            && sizes.iter().all(|key| !self.varies(key));
        // Each micro-batch size is valid with two answers to a prompt and an even number of passes.
        let probe = || Self {
            num_generations: Some(2),
            gradient_accumulation_steps: Some(2),
            ..self.clone().without_sweep()
        };
        let rows = Recipe::try_from(is_free.then(probe)?).ok()?.batching.micro_batch as u64;
        let group = self.num_generations.unwrap_or(default_group(self)).min(BATCH_MAX);
        let is_short = self.gradient_accumulation_steps.is_none_or(|steps| steps > 0)
            && rows.saturating_mul(self.gradient_accumulation_steps.unwrap_or(1)) < group;
        let steps = (1..=group).find(|steps| is_short && (steps * rows).is_multiple_of(group))?;
        Some(*self.gradient_accumulation_steps.insert(steps))
    }
}

fn default_group(file: &RecipeKeys) -> u64 {
    if file.task == Some(Task::Rloo) { 2 } else { 8 }
}

/// Returns the answers of a generation.
fn batch(
    rules: Rules,
    file: &RecipeKeys,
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
        (None, None) if file.kind().makes_rows() => {
            ("num_generations", SCORED_TOGETHER.next_multiple_of(group))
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

fn check_prefix(rules: Rules, file: &RecipeKeys) -> Result<(), RecipeError> {
    let Some(ends) = file.prefix_tokens.as_deref() else { return Ok(()) };
    if !matches!(*ends, [min @ 1..=TOKENS_MAX, max @ 1..=TOKENS_MAX] if min <= max) {
        let expected = format!("two numbers from 1 to {TOKENS_MAX} in order, as in [2, 8]");
        return refuse("prefix_tokens", format!("{ends:?}"), expected);
    }
    let is_other = file.dataset_format != Some(DataFormat::Text);
    rules.absent(&[("prefix_tokens", is_other)], "unless `dataset_format` is text")
}

/// Checks the keys that decide what `task: generate` writes.
pub(super) fn check_output(rules: Rules, file: &RecipeKeys) -> Result<(), RecipeError> {
    check_prefix(rules, file)?;
    let best = ("keep", file.keep.unwrap_or_default() != Keep::All);
    let includes_expected = file.include_expected == Some(true);
    let is_unused = includes_expected && file.keep != Some(Keep::Pairs);
    rules.absent(&[("include_expected", is_unused)], "unless `keep` is pairs")?;
    let is_unused = file.with_probability == Some(true) && file.keep == Some(Keep::Pairs);
    rules.absent(&[("with_probability", is_unused)], "where `keep` is pairs")?;
    let is_unused = file.first_part.is_some() && file.use_idle_gpus != Some(true);
    rules.absent(&[("first_part", is_unused)], "without `use_idle_gpus`")?;
    if file.rewards.is_none() {
        // An environment can give a reward too, which has no weight.
        let is_unscored = file.environment_factory.is_none();
        let scored = [
            (best.0, best.1 && is_unscored),
            ("min_reward", file.min_reward.is_some() && is_unscored),
            ("reward_weights", file.reward_weights.is_some()),
            ("missing_eos_penalty", file.missing_eos_penalty.is_some() && is_unscored),
        ];
        rules.absent(&scored, "without `rewards`")?;
    }
    if file.num_generations.unwrap_or(1) == 1 && !includes_expected {
        let or = if file.keep == Some(Keep::Pairs) { " or `include_expected` is true" } else { "" };
        rules.absent(&[best], &format!("unless `num_generations` is above 1{or}"))?;
    }
    rules.number("min_reward", file.min_reward, 0.0, -1e15, 1e15)?;
    if let Some(format) = file.response_format.clone().map(Into::into)
        && let Err(expected) = response_schema(&format)
    {
        return refuse("response_format", format, expected);
    }
    let mut names = file.rename_columns.iter().flatten();
    names.try_for_each(|(_, name)| rules.path("rename_columns", Some(name)).map(drop))
}
