//! Trial of the largest passes of a run, so that a long answer does not end it hours later.

use std::cmp::Reverse;

use fleetune_compute::memory;
use fleetune_data::Prompts;
use fleetune_data::sets::images::prompts_have_images;
use fleetune_data::tokens::Tokens;
use fleetune_model::decode::Request;
use fleetune_model::decode::driver::{Allocation, Driver};
use fleetune_model::score::last_tokens;
use fleetune_model::{Model, PolicyGradient};
use fleetune_shared::phase::Phase;

use super::answer::Answer;
use super::companions::Companions;
use super::context::Context;
use super::sample::limits;
use super::score::scoring_batches;
use crate::{Result, trial_pass};

/// Runs the largest pass of sampling, scoring and training, with the longest prompt and answers of
/// the maximum length. Discards the gradients. Returns the tokens of the training pass.
pub(super) fn probe_memory(
    context: &Context<'_>,
    model: &mut Model,
    companions: &mut Companions,
) -> Result<usize> {
    let _phase = Phase::begin("trying the longest answers", 0);
    let (settings, longest) = (&context.online.generation, context.longest_prompt);
    let vocab = model.spec().head_rows();
    // Equal tokens would have equal rows, which hide a kernel that reads the wrong one.
    let tokens = |number: usize, count: usize| {
        Vec::from_iter((0..count).map(|at| ((number + 31 * at) % vocab) as u32))
    };
    let real = longest_if_images(&context.prompts.train, settings.prompts())?;
    let prompt = |number: usize| {
        real.get(number).cloned().unwrap_or_else(|| Tokens::from(tokens(number, longest)))
    };

    let mut driver = Driver::new(model, limits(context, longest), Allocation::AtOnce)?;
    let filling = context.decoder.batch_tokens.div_ceil(longest);
    for number in 0..filling.min(settings.wave.div_ceil(settings.group)) {
        let request = prompt(number).map(|prompt| Request { prompt, ..Request::default() });
        driver.submit(model, request, ())?;
    }
    driver.pass(model, |(), _| Ok(false), |(), answer| answer.map(drop))?;
    drop(driver);

    let answer = |at: usize| Answer {
        prompt: prompt(at / settings.group),
        tokens: tokens(at, settings.max_completion_length),
        ..Answer::default()
    };
    let answers = Vec::from_iter((0..settings.step_answers).map(answer));
    let rows = answers.iter().take(context.limits.answers).map(Answer::row);
    for batch in scoring_batches(context, &Vec::from_iter(rows)).iter().take(1) {
        let (rewards, base) = companions.rewards(model);
        rewards.iter_mut().try_for_each(|reward| reward.probe(base, batch))?;
    }

    let answers = Vec::from_iter(&answers);
    let passes = context.limits.split(&answers).into_iter();
    let largest = passes.max_by_key(|pass| context.limits.tokens_computed(pass));
    let batch = largest.map(|pass| context.limits.batch(pass)).unwrap_or_default();
    trial_pass::run(model, |model, fingerprint| {
        // A spoilt pass may have left some.
        companions.trainables().for_each(|trainable| trainable.clear());
        // Later passes of a step find the gradients of earlier ones.
        for trainable in model.trainables_mut().chain(companions.trainables()) {
            trainable.gradient()?;
        }
        model.forward_backward_policy(&batch, context.temperature(), |tokens| {
            let entropies = if context.has_entropy_bonus() { tokens.entropies } else { Vec::new() };
            ((), PolicyGradient { logps: tokens.logps, entropies })
        })?;
        let values = |model: &mut Model| {
            model.forward_backward_scored_at(&batch, &last_tokens(&batch), |it| {
                Ok(((), it.to_vec()))
            })
        };
        companions.with_value(model, values).transpose()?;
        memory::check()?;
        companions.trainables().try_for_each(|trainable| fingerprint.take_gradient(trainable))
    })?;
    Ok(batch.tokens_computed())
}

/// Returns the `count` longest prompts of a set with images, because made-up tokens run no tower; none
/// of any other set.
fn longest_if_images(prompts: &Prompts, count: usize) -> Result<Vec<Tokens>> {
    if !prompts_have_images(prompts) {
        return Ok(Vec::new());
    }
    let mut indices = Vec::from_iter(0..prompts.len());
    indices.sort_by_key(|index| Reverse(prompts.tokens_of(*index)));
    let mut longest = Vec::new();
    for index in indices.into_iter().take(count) {
        longest.push(prompts.get(index)?.map(|prompt| prompt.input_ids));
    }
    Ok(longest)
}
