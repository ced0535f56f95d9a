//! The loop of every evaluation: all answers on the batched decoder, then the likelihoods.

use std::collections::{HashMap, HashSet};

use fleetune_compute::memory;
use fleetune_data::ReplyContext;
use fleetune_data::internal::{PromptId, normalised};
use fleetune_model::generate::{AdaptedModel, Response, Settings, TextCodec};
use fleetune_model::internal::{Allocation, Decoded, log_likelihoods};
use fleetune_shared::DecodeLimits;

use super::encode::{Encoded, at};
use super::item::Expected;
use super::scores::Scores;
use super::verdict::Verdict;
use crate::Result;
use crate::answering::Answering;
use crate::step_source::Halt;

/// Name of an evaluation in progress messages.
pub(super) const PHASE: &str = "evaluating tasks";
/// Name of the second evaluation, of the base.
pub(super) const BASE_PHASE: &str = "evaluating the base";

/// Generated answer to a task.
pub(super) struct Answered {
    /// Index of the task.
    pub(super) task: usize,
    pub(super) response: Response,
    /// Whether no earlier row got this response.
    pub(super) is_first: bool,
    /// Comparison with what the row expects.
    pub(super) verdict: Option<Verdict>,
    /// Its result, if the answer counts for `exact_match`.
    pub(super) is_correct: Option<bool>,
}

/// Responses of one model to the prompts that later rows repeat.
pub(super) type SharedResponses = HashMap<PromptId, Response>;

/// A model, and the way in which it answers.
pub(super) struct Measurement<'a> {
    pub(super) weights: AdaptedModel<'a>,
    pub(super) codec: &'a TextCodec,
    pub(super) settings: &'a Settings,
    /// Texts that end an answer.
    pub(super) stops: &'a [String],
    pub(super) limits: DecodeLimits,
    pub(super) allocation: Allocation,
}

impl Measurement<'_> {
    /// Adds `tasks` to `scores`, and returns their answers in order. After each pass, `advance` gets
    /// the number of prompts, answers and likelihoods that it completed.
    pub(super) fn run(
        &self,
        tasks: &[Encoded],
        scores: &mut Scores,
        shared: &mut SharedResponses,
        advance: &mut dyn FnMut(usize) -> Result<(), Halt>,
    ) -> Result<Vec<Answered>, Halt> {
        let scored = tasks.iter().filter_map(|task| Some((task, task.item.texts.as_ref()?)));
        let answers = self.answers(tasks, shared, advance)?;
        for is_correct in answers.iter().filter_map(|answer| answer.is_correct) {
            scores.count_answer(is_correct);
        }
        for (task, texts) in scored {
            let found = log_likelihoods(self.weights, &task.rows).map_err(at(&task.item))?;
            scores.count_texts(texts, &found);
            memory::check()?;
            advance(1)?;
        }
        Ok(answers)
    }

    fn answers(
        &self,
        tasks: &[Encoded],
        shared: &mut SharedResponses,
        advance: &mut dyn FnMut(usize) -> Result<(), Halt>,
    ) -> Result<Vec<Answered>, Halt> {
        let mut generated = self.generate(tasks, shared, advance)?.into_iter().peekable();
        let learnable =
            |text: &str| -> Result<String> { Ok(normalised(self.codec.tokenizer(), text)?) };
        let mut answers = Vec::new();
        for (task, Encoded { item, prompt, .. }) in tasks.iter().enumerate() {
            let mut response = generated.next_if(|it| it.0 == task).map(|it| it.1);
            let is_first = response.is_some();
            if let Some(repeat) = item.repeat {
                if let Some(own) = &response {
                    shared.insert(repeat.prompt, own.clone());
                } else if prompt.is_some() {
                    response = shared.get(&repeat.prompt).cloned();
                    // Its prompt and its answer are complete.
                    advance(2)?;
                }
                if repeat.is_last {
                    shared.remove(&repeat.prompt);
                }
            }
            let Some(response) = response else { continue };
            let verdict = item
                .expected
                .as_ref()
                .map(|it| Verdict::of(it, &response.reply, self.codec.markup(), &learnable));
            let verdict = verdict.transpose()?;
            let is_correct = match &verdict {
                Some(verdict) if item.is_judged() => Some(verdict.is_correct),
                _ => None,
            };
            answers.push(Answered { task, response, is_first, verdict, is_correct });
        }
        Ok(answers)
    }

    /// Answers each prompt that `shared` lacks once. Returns the responses in order, each after the
    /// index of its task.
    fn generate(
        &self,
        tasks: &[Encoded],
        shared: &SharedResponses,
        advance: &mut dyn FnMut(usize) -> Result<(), Halt>,
    ) -> Result<Vec<(usize, Response)>, Halt> {
        let mut asked = Vec::from_iter(tasks.iter().enumerate().filter_map(|(index, task)| {
            Some((index, &task.item, task.item.question.as_ref()?, task.prompt.as_ref()?))
        }));
        let mut seen = HashSet::new();
        asked.retain(|(_, item, ..)| {
            item.repeat.is_none_or(|it| !shared.contains_key(&it.prompt) && seen.insert(it.prompt))
        });
        if asked.is_empty() {
            return Ok(Vec::new());
        }
        let model = self.weights.model;
        let mut answering = Answering::new(model, self.limits, self.allocation)?;
        for &(task, item, question, prompt) in &asked {
            let context = match &item.expected {
                Some(Expected::Message(message)) => ReplyContext::of(question).expecting(message),
                _ => ReplyContext::of(question),
            };
            let request = prompt.clone().map(|ids| {
                let mut request = self.weights.request(ids, self.settings, self.codec);
                // Each task has random numbers of its own.
                request.sampling.choice = task as u64;
                request
            });
            let reader = self.codec.reader(prompt, &context)?.with_stops(self.stops.into(), true);
            answering.submit(model, request, Some(reader)).map_err(at(item))?;
        }
        let decoded = answering.finish(model, |passed| advance(passed.prompts + passed.answers))?;
        let mut responses = Vec::with_capacity(asked.len());
        for ((task, .., prompt), (Decoded { ids, end, .. }, reply)) in
            asked.into_iter().zip(decoded)
        {
            responses.push((task, Response::new(prompt.to_vec(), ids, end, reply)));
        }
        Ok(responses)
    }
}
