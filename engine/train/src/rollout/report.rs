//! Metrics and samples of scored answers.

use fleetune_rewards::externals::judge_prompt::text_of;
use fleetune_shared::episode::transcript;
use fleetune_shared::recipe::Algorithm;
use fleetune_shared::tool_use::ToolCounts;
use fleetune_shared::{SampleAnswer, TrainerEvent};
use serde::Serialize;

use super::answer::Answer;
use super::context::Context;
use super::score::{Scored, by_reward, totals};
use crate::objective::{Moments, has_spread, metrics_of_rewards};
use crate::step_source::Metrics;

/// Characters of a prompt or an answer in a sample.
const SAMPLE_CHARS_MAX: usize = 2000;

/// Returns TRL's metrics of the rewards and lengths of answers in groups of `group`.
pub(super) fn generation_metrics(
    context: &Context<'_>,
    answers: &[Scored],
    group: usize,
) -> Metrics {
    let (algorithm, rewards) = (&context.online.algorithm, context.rewards.scorers());
    let mut metrics =
        metrics_of_rewards(algorithm, rewards, &by_reward(answers), &totals(answers), group);
    for name in answers.iter().flat_map(|scored| scored.logged.keys()) {
        let values = answers.iter().filter_map(|scored| scored.logged.get(name).copied());
        metrics.entry(name.clone()).or_insert_with(|| Moments::of(values).mean);
    }
    let mut tool_counts = ToolCounts::default();
    answers.iter().for_each(|scored| tool_counts.add(&scored.tool_counts));
    metrics.extend(tool_counts.metrics().map(|(name, value)| (name.into(), value)));
    let answers = answers.iter().map(|scored| &scored.answer);
    for (name, only_ended) in [("length", false), ("terminated_length", true)] {
        let lengths = answers.clone().filter(|it| it.ended || !only_ended).map(Answer::sampled);
        let mean = Moments::of(lengths.clone().map(|length| length as f64)).mean;
        // As in TRL, the lengths of no answers are 0.
        metrics.insert(format!("completions/mean_{name}"), mean.max(0.0));
        metrics
            .insert(format!("completions/min_{name}"), lengths.clone().min().unwrap_or(0) as f64);
        metrics.insert(format!("completions/max_{name}"), lengths.max().unwrap_or(0) as f64);
    }
    let (ended, all) = (answers.clone().filter(|it| it.ended).count() as f64, answers.len() as f64);
    metrics.insert("completions/clipped_ratio".into(), (all - ended) / all);
    metrics.extend(match context.online.algorithm {
        Algorithm::Ppo(_) => Some(("val/num_eos_tokens".into(), ended)),
        Algorithm::OnlineDpo(_) => Some(("val/contain_eos_token".into(), ended / all)),
        Algorithm::Grpo(_) | Algorithm::Rloo(_) | Algorithm::Generate => None,
    });
    metrics
}

/// Line of `completions.jsonl`.
#[derive(Serialize)]
pub(super) struct LoggedAnswer {
    pub(super) step: u64,
    #[serde(flatten)]
    pub(super) answer: SampleAnswer,
}

/// Returns an answer with its whole texts.
pub(super) fn described(context: &Context<'_>, scored: &Scored) -> SampleAnswer {
    let prompt = &scored.input.prompt;
    let last_message = prompt.as_array().and_then(|messages| messages.last()?.get("content"));
    let named = context.rewards.scorers().iter().zip(&scored.scores);
    let has_advantage = matches!(context.online.algorithm, Algorithm::Grpo(_) | Algorithm::Rloo(_));
    SampleAnswer {
        prompt: text_of(last_message.unwrap_or(prompt)),
        completion: match scored.input.episode() {
            Some(episode) => transcript(&episode.messages),
            None => scored.input.raw().to_owned(),
        },
        reward: scored.reward,
        rewards: named
            .filter_map(|(reward, score)| Some((reward.name.clone(), (*score)?)))
            .collect(),
        advantage: has_advantage.then_some(scored.answer.advantage),
    }
}

/// Returns the samples of a generation, if the recipe wants any. They begin with the first group
/// whose rewards differ, from its best and worst answers inwards.
pub(super) fn samples(
    context: &Context<'_>,
    answers: &[Scored],
    step: u64,
) -> Option<TrainerEvent> {
    let (settings, group) = (context.online.reporting, context.online.generation.group);
    let mut groups = Vec::from_iter(answers.chunks(group));
    groups.sort_by_key(|group| !has_spread(&totals(group)));
    let each = if settings.unique_prompts { 1 } else { settings.samples };
    let chosen = groups.into_iter().flat_map(|group| extremes(group, each)).take(settings.samples);
    let shortened = |scored| {
        let answer = described(context, scored);
        SampleAnswer {
            prompt: shorten(&answer.prompt),
            completion: shorten(&answer.completion),
            ..answer
        }
    };
    (settings.samples > 0)
        .then(|| TrainerEvent::Samples { step, answers: chosen.map(shortened).collect() })
}

/// Returns `count` answers with the highest and the lowest rewards, the best first.
fn extremes(group: &[Scored], count: usize) -> Vec<&Scored> {
    let mut sorted = Vec::from_iter(group);
    let reward = |scored: &Scored| scored.reward.unwrap_or(f64::MIN);
    sorted.sort_by(|a, b| reward(b).total_cmp(&reward(a)));
    let count = count.min(sorted.len());
    sorted.drain(count.div_ceil(2)..sorted.len() - count / 2);
    sorted
}

/// Replaces the middle of a long text by an ellipsis, because a result often stands at its end.
fn shorten(text: &str) -> String {
    let (chars, half) = (text.chars().count(), SAMPLE_CHARS_MAX / 2);
    if chars <= SAMPLE_CHARS_MAX {
        return text.to_owned();
    }
    text.chars().take(half - 1).chain(['…']).chain(text.chars().skip(chars - half)).collect()
}
