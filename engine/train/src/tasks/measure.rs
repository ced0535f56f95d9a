//! The loop of every evaluation: all answers on the batched decoder, then the likelihoods.

use std::collections::{BTreeSet, HashMap, HashSet};

use fleetune_analysis::spoiled::Spoiler;
use fleetune_compute::memory;
use fleetune_data::Question;
use fleetune_data::batch::TokenRow;
use fleetune_data::encoding::prompt_id::PromptId;
use fleetune_data::tokens::Tokens;
use fleetune_model::decode::End;
use fleetune_model::decode::driver::Allocation;
use fleetune_model::generate::{AdaptedModel, Likelihood, Response, Settings, TextCodec};
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::DecodeLimits;

use super::encode::{Encoded, at};
use super::item::{Expected, Item};
use super::scored_rows::scored_row;
use super::scores::Scores;
use super::spoiled::spoilers;
use super::stops::Stops;
use super::verdict::Verdict;
use crate::Result;
use crate::answering::{Answering, Completion, Reading, seed_of};
use crate::result_cache::{CacheKey, ResultCache};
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
    /// Probability of the response, if it was asked for.
    pub(super) probability: Option<f64>,
    /// Whether no earlier row got this response.
    pub(super) is_first: bool,
    /// Comparison with what the row expects.
    pub(super) verdict: Option<Verdict>,
    /// Its result, if the answer counts for `exact_match`.
    pub(super) is_correct: Option<bool>,
    pub(super) spoilers: Vec<Spoiler>,
}

/// Response with its probability, if that was asked for.
type Generated = (Response, Option<f64>);

/// Responses of one model to the prompts that later rows repeat.
pub(super) type SharedResponses = HashMap<PromptId, Generated>;

/// A model, and the way in which it answers.
pub(super) struct Measurement<'a> {
    pub(super) weights: AdaptedModel<'a>,
    pub(super) codec: &'a TextCodec,
    pub(super) settings: &'a Settings,
    pub(super) stops: Stops<'a>,
    /// Whether answers get their probability.
    pub(super) has_probability: bool,
    pub(super) limits: DecodeLimits,
    pub(super) allocation: Allocation,
    /// Tokens up to which short rows, or the choices of a row, share a pass; 0 gives each its own.
    pub(super) pass_tokens: usize,
    /// Answers and likelihoods that these weights have given in earlier runs.
    pub(super) cache: Option<&'a ResultCache>,
    /// Tools that the model can call. Answers with tools are not cached, since their results can change.
    pub(super) tools: Option<&'a Toolbox>,
    /// Columns of all rows. An environment gets null for a column that its row lacks.
    pub(super) columns: &'a BTreeSet<String>,
}

/// Prompt that gets an answer.
struct Asked<'a> {
    /// Index of its task.
    task: usize,
    item: &'a Item,
    question: &'a Question,
    prompt: &'a Tokens,
    /// Limit of its answer in place of that of the settings.
    raised_limit: Option<usize>,
}

/// Answer as the cache holds it: its tokens, whether it has ended by itself, and the bits of its
/// probability.
type CachedAnswer = (Vec<u32>, bool, Option<u64>);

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
        let answers = self.answers(tasks, shared, advance)?;
        for is_correct in answers.iter().filter_map(|answer| answer.is_correct) {
            scores.count_answer(is_correct);
        }
        let measured = || tasks.iter().flat_map(|task| task.measured().map(move |it| (task, it)));
        let cache = self.cache.filter(|_| measured().next().is_some());
        let entry = cache.map(|it| it.answers(key_of_rows(measured().map(|(_, it)| it.1))));
        let _claim = entry.as_ref().map(|it| it.claim(|| advance(0))).transpose()?;
        let cached = entry.as_ref().and_then(|it| it.read_likelihoods());
        let (groups, mut all) = (Vec::from_iter(measured()), Vec::new());
        while let rest @ [(first, _), ..] = &groups[all.len()..] {
            let count = measured_together(rest.iter().map(|it| it.1.1), self.pass_tokens);
            let together = || rest[..count].iter().map(|it| it.1);
            let found = match &cached {
                Some(cached) => cached[all.len()..][..count].to_vec(),
                None => match self.likelihoods(together().map(|it| it.1)) {
                    Err(error) if count == 1 => Err(at(&first.item)(error)),
                    found => found,
                }?,
            };
            together().zip(&found).for_each(|((texts, _), found)| scores.count_texts(texts, found));
            all.extend(found);
            memory::check()?;
            advance(count)?;
        }
        if let (Some(entry), None) = (entry, cached) {
            entry.write_likelihoods(&all);
        }
        Ok(answers)
    }

    /// Returns the likelihoods of each group of rows.
    fn likelihoods<'r>(
        &self,
        groups: impl Iterator<Item = &'r [TokenRow]>,
    ) -> Result<Vec<Vec<Likelihood>>> {
        let groups = Vec::from_iter(groups);
        let mut found =
            self.weights.log_likelihoods(&groups.concat(), self.pass_tokens)?.into_iter();
        Ok(groups.iter().map(|rows| found.by_ref().take(rows.len()).collect()).collect())
    }

    fn answers(
        &self,
        tasks: &[Encoded],
        shared: &mut SharedResponses,
        advance: &mut dyn FnMut(usize) -> Result<(), Halt>,
    ) -> Result<Vec<Answered>, Halt> {
        let mut generated = self.generate(tasks, shared, advance)?.into_iter().peekable();
        let learnable =
            |text: &str| -> Result<String> { Ok(self.codec.tokenizer().normalised(text)?) };
        let mut answers = Vec::new();
        for (task, encoded @ Encoded { item, prompt, .. }) in tasks.iter().enumerate() {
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
            let Some((response, probability)) = response else { continue };
            let verdict = item.expected.as_ref().map(|it| {
                Verdict::of(
                    (it, item.calls.as_ref()),
                    &response.reply,
                    self.codec.markup(),
                    &learnable,
                )
            });
            let verdict = verdict.transpose()?;
            let is_correct = match &verdict {
                Some(verdict) if item.is_judged() => Some(verdict.is_correct),
                _ => None,
            };
            let spoilers = spoilers(encoded, &response, self.stops, self.codec);
            answers.push(Answered {
                task,
                response,
                probability,
                is_first,
                verdict,
                is_correct,
                spoilers,
            });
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
    ) -> Result<Vec<(usize, Generated)>, Halt> {
        let mut asked = Vec::from_iter(tasks.iter().enumerate().filter_map(|(task, encoded)| {
            let (item, prompt) = (&encoded.item, encoded.prompt.as_ref()?);
            let raised_limit = encoded.raised_limit;
            Some(Asked { task, item, question: item.question.as_ref()?, prompt, raised_limit })
        }));
        let mut seen = HashSet::new();
        asked.retain(|Asked { item, .. }| {
            item.repeat.is_none_or(|it| !shared.contains_key(&it.prompt) && seen.insert(it.prompt))
        });
        if asked.is_empty() {
            return Ok(Vec::new());
        }
        let cache = self.cache.filter(|_| self.tools.is_none());
        let entry = cache.map(|cache| cache.answers(self.key(&asked)));
        let _claim = entry.as_ref().map(|it| it.claim(|| advance(0))).transpose()?;
        let responses = match entry.as_ref().and_then(|entry| entry.read_answers()) {
            Some(cached) => {
                advance(2 * asked.len())?;
                self.replay(&asked, cached)?
            }
            None => {
                let responses = self.decode(&asked, advance)?;
                if let Some(entry) = entry {
                    let cached = responses.iter().map(|(it, probability)| {
                        (&it.ids, it.end == End::Stop, probability.map(f64::to_bits))
                    });
                    entry.write_answers(&Vec::from_iter(cached));
                }
                responses
            }
        };
        Ok(asked.iter().map(|it| it.task).zip(responses).collect())
    }

    fn decode(
        &self,
        asked: &[Asked<'_>],
        advance: &mut dyn FnMut(usize) -> Result<(), Halt>,
    ) -> Result<Vec<Generated>, Halt> {
        let model = self.weights.model;
        let mut answering = Answering::new(model, (self.limits, self.allocation), self.tools)?;
        for one in asked {
            let request = one.prompt.clone().map(|ids| {
                let mut request = self.weights.request(ids, self.settings, self.codec);
                request.max_new_tokens = one.raised_limit.unwrap_or(request.max_new_tokens);
                // Each task has random numbers of its own.
                if self.tools.is_some() {
                    // An environment draws its task from the seed alone.
                    let seed = &mut request.sampling.seed;
                    *seed = seed_of([*seed, 0, 0, one.item.index as u64]);
                } else {
                    request.sampling.choice = one.task as u64;
                }
                request.logprobs = self.has_probability.then_some(0);
                request
            });
            answering.submit(model, request, Some(self.reading(one)?)).map_err(at(one.item))?;
        }
        let decoded = answering.finish(model, |passed| advance(passed.prompts + passed.answers))?;
        Ok(decoded.into_iter().map(Completion::into_response).collect())
    }

    /// Reads cached answers as [`Self::decode`] has read them.
    fn replay(&self, asked: &[Asked<'_>], cached: Vec<CachedAnswer>) -> Result<Vec<Generated>> {
        let mut responses = Vec::with_capacity(asked.len());
        for (one, (ids, has_ended, bits)) in asked.iter().zip(cached) {
            let reply = self.reading(one)?.reader(one.prompt)?.read(&ids)?;
            let end = if has_ended { End::Stop } else { End::Length };
            let response = Response::new(one.prompt.to_vec(), ids, end, reply);
            responses.push((response, bits.map(f64::from_bits)));
        }
        Ok(responses)
    }

    fn reading(&self, Asked { item, question, .. }: &Asked<'_>) -> Result<Reading<'_>> {
        let row = || scored_row(item, self.columns);
        let reading = Reading::of_question(self.codec, &item.asked(question), row, self.tools);
        let mut reading = reading.map_err(at(item))?;
        if let Some(Expected::Message(message)) = &item.expected {
            reading = reading.expecting(message);
        }
        Ok(reading.with_stops(&self.stops.texts_for(item), self.stops.are_kept))
    }

    /// Hashes all but the weights that decides the answers. The size of the decoder is left out: it changes
    /// only the rounding, on a GPU, and the trials of a sweep get different amounts of memory.
    fn key(&self, asked: &[Asked<'_>]) -> CacheKey {
        let mut settings = self.settings.clone();
        if settings.temperature == 0.0 {
            settings.seed = 0;
        }
        let mut key = CacheKey::default();
        key.add((settings, self.stops, self.codec.stop_ids(), self.limits.context_tokens));
        key.add(self.has_probability);
        for Asked { task, item, prompt, raised_limit, .. } in asked {
            key.add((task, prompt, item.fewshot.is_some(), raised_limit));
            key.add_images(prompt.image_runs());
        }
        key
    }
}

/// Returns how many of the first groups of rows are measured together: single rows without images for about a pass,
/// or else one group. Rows that begin alike fill a pass only with more than its tokens.
fn measured_together<'a>(
    groups: impl Iterator<Item = &'a [TokenRow]>,
    pass_tokens: usize,
) -> usize {
    let mut tokens = 0;
    let fits = |rows: &&[TokenRow]| {
        let [row] = rows else { return false };
        tokens += row.input_ids.len();
        tokens <= 2 * pass_tokens && row.image_runs().is_empty()
    };
    groups.take_while(fits).count().max(1)
}

/// Hashes all but the weights that decides the likelihoods of some rows.
fn key_of_rows<'a>(groups: impl Iterator<Item = &'a [TokenRow]>) -> CacheKey {
    let mut key = CacheKey::default();
    for rows in groups {
        key.add(rows);
        rows.iter().for_each(|row| key.add_images(row.image_runs()));
    }
    key
}
