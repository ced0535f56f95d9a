//! Sampling of answers with the batched decoder.

use std::time::Duration;

use fleetune_data::chat::episodes::episode_of;
use fleetune_data::tokens::Tokens;
use fleetune_data::{Prompt, Reply};
use fleetune_model::Model;
use fleetune_model::decode::driver::{Allocation, Decoded};
use fleetune_model::decode::{End, Request};
use fleetune_shared::DecodeLimits;
use fleetune_shared::phase::Phase;
use serde_json::Value;

use super::answer::Answer;
use super::context::Context;
use crate::answering::{Answering, Completion, Completions, TOOL_POLL, sampling};
use crate::step_source::Halt;
use crate::{EngineError, Observer, Result};

/// Prompt with the seed of its answers.
pub(super) struct Draw {
    pub(super) prompt: Tokens<Prompt>,
    /// Reply that its row expects, or null.
    pub(super) expected: Value,
    pub(super) seed: u64,
}

/// Returns the limits of a decoder for prompts of up to `prompt_tokens`.
pub(super) fn limits(context: &Context<'_>, prompt_tokens: usize) -> DecodeLimits {
    let (settings, largest) = (&context.online.generation, context.decoder);
    DecodeLimits {
        context_tokens: prompt_tokens + settings.max_completion_length,
        cache_tokens: largest.cache_tokens.min(settings.cache_tokens(prompt_tokens, false)),
        ..largest
    }
}

/// Sampled answer before its rewards.
pub(super) struct Drawn {
    pub(super) answer: Answer,
    /// Last turn, which is empty if the model has no tokenizer.
    pub(super) reply: Reply,
    /// See [`Completion::computed`].
    pub(super) computed: usize,
}

impl From<Completion> for Drawn {
    fn from(Completion { prompt, decoded, reply, computed }: Completion) -> Self {
        let answer = Answer {
            prompt,
            tokens: decoded.ids,
            results: episode_of(&reply).map(|it| it.result_tokens.clone()).unwrap_or_default(),
            ended: decoded.end == End::Stop,
            sampled_logps: decoded.logps.into_iter().map(f64::from).collect(),
            sampled_entropies: decoded.entropies.into_iter().map(f64::from).collect(),
            ..Answer::default()
        };
        Self { answer, reply, computed }
    }
}

/// Returns `group` answers to each prompt. Their tokens do not depend on the other answers.
pub(super) fn sample(
    context: &Context<'_>,
    model: &Model,
    draws: &[Draw],
    group: usize,
    observer: &mut dyn Observer,
) -> Result<Vec<Drawn>, Halt> {
    let settings = &context.online.generation;
    let longest = draws.iter().map(|draw| draw.prompt.input_ids.len()).max().unwrap_or(0);
    let limits = limits(context, longest);
    let mut completions = Completions::new(limits, context.tools);
    for Draw { prompt, seed, .. } in draws {
        let reading = context.reading(prompt)?;
        for choice in 0..group {
            let request = prompt.map_ref(|prompt| Request {
                prompt: prompt.input_ids.clone(),
                sampling: sampling(settings, *seed, choice),
                max_new_tokens: settings.max_completion_length,
                stop_ids: context.stop_ids.clone(),
                for_training: true,
                ..Request::default()
            });
            completions.add(request, reading.clone())?;
        }
    }
    let tokens = draws.len() * group * settings.max_completion_length;
    let phase = Phase::begin("sampling answers", tokens);
    take_given_turns(&mut completions, context, observer)?;
    let ended = if completions.have_ended() {
        completions.take_all()
    } else {
        Answering::of(model, (limits, Allocation::AtOnce), completions)?.finish(
            model,
            |passed| {
                (0..passed.tokens).for_each(|_| phase.advance());
                Halt::if_requested(observer)
            },
        )?
    };
    Ok(ended.into_iter().map(Drawn::from).collect())
}

/// Lets the observer give the tokens of each round of turns, until it leaves them to the model.
fn take_given_turns(
    completions: &mut Completions<'_>,
    context: &Context<'_>,
    observer: &mut dyn Observer,
) -> Result<(), Halt> {
    loop {
        completions.exchange(Duration::ZERO, &mut |_| {})?;
        if completions.awaits_tools() {
            Halt::if_requested(observer)?;
            completions.take_reply(TOOL_POLL, &mut |_| {})?;
            continue;
        }
        let prompts = Vec::from_iter(completions.turns().iter().map(|(_, it)| &it.prompt[..]));
        let count = prompts.len();
        let Some(given) = (count > 0).then(|| observer.answers(&prompts)).flatten() else {
            return Ok(());
        };
        if given.len() != count || given.iter().any(Vec::is_empty) {
            let why = format!("the observer must give {count} answers that are not empty");
            return Err(EngineError::input(why).into());
        }
        for ((number, request), mut ids) in completions.take_turns().into_iter().zip(given) {
            if context.tools.is_some() {
                ids.truncate(request.max_new_tokens);
            }
            ids.iter().try_for_each(|id| completions.push(number, *id, &mut |_| {}).map(drop))?;
            let has_ended = ids.last().is_some_and(|last| context.stop_ids.contains(last));
            let turn = Decoded::of(ids, if has_ended { End::Stop } else { End::Length });
            completions.end_turn(number, turn, &mut |_| {})?;
        }
    }
}
