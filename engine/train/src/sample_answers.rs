//! Answers to a few prompts, for a run that has no tasks. The check of its result reads them, and
//! they are kept like the answers to tasks.

use std::ops::Range;

use fleetune_analysis::are_labels;
use fleetune_data::chat::reply::context_of_words;
use fleetune_data::sets::sample_prompts::{SamplePrompt, sample_prompts};
use fleetune_data::{Dataset, Datasets, ModelFormat, Reply, ReplyContext};
use fleetune_estimate::RunDecoders;
use fleetune_model::Model;
use fleetune_model::decode::End;
use fleetune_model::decode::driver::Allocation;
use fleetune_model::generate::{AdaptedModel, Response, Settings, TextCodec};
use fleetune_shared::DecodeLimits;
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::Objective;
use fleetune_shared::result_check::is_json_answer;
use fleetune_shared::sample_answers::SAMPLE_ANSWER_TOKENS_MAX;
use serde_json::{Value, json};

use crate::answering::Answering;
use crate::result_cache::{CacheKey, ResultCache};
use crate::step_source::Halt;
use crate::tasks::{TaskSizing, is_right_reply};
use crate::{Observer, Result};

/// Number of prompts that every run answers, and of those that a result answers if the first leave doubt.
const FIRST_PROMPTS: usize = 10;
const PROMPTS_MAX: usize = 30;
/// An answer may have this many times the tokens of the expected one, and always the second number.
const LENGTH_FACTOR: usize = 4;
const TOKENS_MIN: usize = 64;

/// Tokens of an answer, and whether it has ended by itself.
type Answer = (Vec<u32>, bool);

/// Prompt with what its row expects.
struct Sample {
    asked: SamplePrompt,
    expected: Reply,
    /// Context in which the expected calls are found; the default for a row without calls.
    context: ReplyContext,
    is_trained: bool,
}

/// Returns the expected reply with the context in which it was read; `None` if the reply has no calls.
fn calls_of(asked: &SamplePrompt, codec: &TextCodec) -> Result<Option<(Reply, ReplyContext)>> {
    let context = context_of_words(&codec.tokenizer().decode(&asked.expected)?);
    Ok(Some(expected_in(context, asked, codec)?).filter(|(reply, _)| !reply.calls.is_empty()))
}

fn expected_in(
    context: ReplyContext,
    asked: &SamplePrompt,
    codec: &TextCodec,
) -> Result<(Reply, ReplyContext)> {
    Ok((codec.reader(&asked.prompt, &context)?.read(&asked.expected)?, context))
}

/// Prompts of a run, with all that it needs to answer them.
pub(crate) struct SampleAnswers {
    samples: Vec<Sample>,
    /// Whether the run teaches the expected answers, and does not only prefer them to others.
    is_sft: bool,
    are_labels: bool,
    codec: TextCodec,
    limits: DecodeLimits,
}

impl SampleAnswers {
    /// Takes prompts of the held-out rows, and those of the training rows if these are too few.
    pub(crate) fn new(
        data: &Datasets,
        format: ModelFormat,
        sizing: TaskSizing<'_>,
    ) -> Result<Self> {
        let held_out = data.held_out.iter().map(|rows| (rows, false));
        Self::of_rows(held_out.chain([(&data.train, true)]), PROMPTS_MAX, format, sizing)
    }

    /// Takes up to `prompts_max` prompts of `sets`, in their order. Each set comes with whether the run trains on it.
    pub(crate) fn of_rows<'a>(
        sets: impl IntoIterator<Item = (&'a Dataset, bool)>,
        prompts_max: usize,
        format: ModelFormat,
        sizing: TaskSizing<'_>,
    ) -> Result<Self> {
        let TaskSizing { spec, recipe, device, memory, .. } = sizing;
        let (codec, is_sft) =
            (TextCodec::of(format, spec)?, matches!(recipe.objective, Objective::Sft(_)));
        let mut samples = Vec::new();
        for (rows, is_trained) in sets {
            if samples.len() < prompts_max {
                let count = prompts_max - samples.len();
                for (asked, calls) in sample_prompts(rows, count, |it| calls_of(it, &codec))? {
                    let plain = || expected_in(ReplyContext::default(), &asked, &codec);
                    let (expected, context) = calls.map_or_else(plain, Ok)?;
                    samples.push(Sample { asked, expected, context, is_trained });
                }
            }
        }
        let are_labels = is_sft
            && samples.iter().all(|it| !it.asked.is_text && it.expected.calls.is_empty())
            && are_labels(samples.iter().map(|it| it.expected.content.as_str()));
        let tokens = |it: &Sample| it.asked.prompt.ids().len() + wanted_tokens(&it.asked);
        let decoders = RunDecoders::new(spec, recipe, device, memory);
        let longest = samples.iter().map(tokens).max().unwrap_or(0);
        let limits = decoders.tasks(samples.len().min(FIRST_PROMPTS), longest);
        Ok(Self { samples, is_sft, are_labels, codec, limits })
    }

    /// Returns whether the rows expect labels.
    pub(crate) fn are_labels(&self) -> bool {
        self.are_labels
    }

    /// Replaces the limits of the decoder.
    pub(crate) fn within(self, limits: DecodeLimits) -> Self {
        Self { limits, ..self }
    }

    /// Returns the records of the model's answers to all prompts.
    pub(crate) fn records(
        &self,
        model: &Model,
        observer: &dyn Observer,
    ) -> Result<Vec<Value>, Halt> {
        let answers = self.decode(model, 0..self.samples.len(), observer)?.into_iter().enumerate();
        Ok(answers.map(|(row, answer)| self.record(row, answer)).collect::<Result<_>>()?)
    }

    /// Returns the prompts that both the base and the result answer. Labels are short, and few of them do not show
    /// the classes.
    fn first(&self) -> Range<usize> {
        0..if self.are_labels { self.samples.len() } else { self.samples.len().min(FIRST_PROMPTS) }
    }

    /// Returns the answers of the initial weights to the first prompts, as JSON lines.
    pub(crate) fn of_base(
        &self,
        model: &Model,
        cache: Option<&ResultCache>,
        observer: &mut dyn Observer,
    ) -> Result<String, Halt> {
        let entry = cache.map(|cache| cache.answers(self.key()));
        let answers = if let Some(cached) = entry.as_ref().and_then(|it| it.read_answers()) {
            cached
        } else {
            let answers = self.decode(model, self.first(), observer)?;
            entry.inspect(|entry| entry.write_answers(&answers));
            answers
        };
        cache.inspect(|cache| cache.report(observer));
        Ok(self.lines(self.first(), answers)?)
    }

    /// Puts the answers of the result into `lines`: those to the first prompts, and to the others too if the check
    /// `needs_more` than these.
    pub(crate) fn of_result(
        &self,
        model: &Model,
        lines: &mut String,
        needs_more: impl FnOnce(&str) -> bool,
        observer: &dyn Observer,
    ) -> Result<(), Halt> {
        let first = self.first();
        let rest = first.end..self.samples.len();
        *lines = self.lines(first.clone(), self.decode(model, first, observer)?)?;
        if !rest.is_empty() && needs_more(lines) {
            *lines += &self.lines(rest.clone(), self.decode(model, rest, observer)?)?;
        }
        Ok(())
    }

    fn lines(&self, rows: Range<usize>, answers: Vec<Answer>) -> Result<String> {
        rows.zip(answers)
            .map(|(row, answer)| Ok(format!("{}\n", self.record(row, answer)?)))
            .collect()
    }

    /// Answers are greedy, as in `eval`. Text is sampled, since greedy decoding makes even a good
    /// model repeat itself there.
    fn settings(&self, asked: &SamplePrompt) -> Settings {
        let free = self.limits.context_tokens.saturating_sub(asked.prompt.ids().len());
        let temperature = if asked.is_text { 1.0 } else { 0.0 };
        Settings {
            max_new_tokens: wanted_tokens(asked).min(free),
            temperature,
            ..Settings::default()
        }
    }

    fn decode(
        &self,
        model: &Model,
        rows: Range<usize>,
        observer: &dyn Observer,
    ) -> Result<Vec<Answer>, Halt> {
        let phase = Phase::begin("answering sample prompts", rows.len());
        let weights = AdaptedModel { model, adapter: None };
        let mut answering = Answering::new(model, (self.limits, Allocation::AtOnce), None)?;
        for (choice, Sample { asked, .. }) in
            (0..).zip(&self.samples).take(rows.end).skip(rows.start)
        {
            let request = asked.prompt.clone().map(|ids| {
                let mut request = weights.request(ids, &self.settings(asked), &self.codec);
                request.sampling.choice = choice;
                request
            });
            answering.submit(model, request, None)?;
        }
        let decoded = answering.finish(model, |passed| {
            (0..passed.answers).for_each(|_| phase.advance());
            Halt::if_requested(observer)
        })?;
        Ok(decoded.into_iter().map(|it| (it.decoded.ids, it.decoded.end == End::Stop)).collect())
    }

    /// Hashes all but the weights that decides the answers.
    fn key(&self) -> CacheKey {
        let mut key = CacheKey::default();
        key.add(self.codec.stop_ids());
        for Sample { asked, .. } in &self.samples[self.first()] {
            key.add((&asked.prompt, self.settings(asked)));
            key.add_images(asked.prompt.image_runs());
        }
        key
    }

    /// Returns the record of an answer, with the keys that those of tasks have.
    fn record(&self, index: usize, (ids, has_ended): Answer) -> Result<Value> {
        let Sample { asked, expected, context, is_trained } = &self.samples[index];
        let prompt = asked.prompt.ids();
        let shown = crate::tasks::with_short_runs(prompt, asked.prompt.image_runs());
        let shown = self.codec.tokenizer().decode(&shown)?;
        let reply = self.codec.reader(&asked.prompt, context)?.read(&ids)?;
        let has_calls = !expected.calls.is_empty();
        let is_json = self.is_sft && !asked.is_text && is_json_answer(&expected.content);
        // Free text has many right answers.
        let is_judged = self.are_labels || is_json || self.is_sft && has_calls;
        let correct =
            is_judged.then(|| is_right_reply(expected, &reply, &self.codec)).transpose()?;
        let wanted = if is_judged && !has_calls { expected.content.trim() } else { &expected.raw };
        let end = if has_ended { End::Stop } else { End::Length };
        let mut record = Response::new(prompt.to_vec(), ids, end, reply).json_after([
            ("row", json!(index + 1)),
            ("kind", json!(fleetune_analysis::Kind::Answer)),
            ("question", json!(shown)),
            ("correct", json!(null)),
            ("expected", json!(wanted)),
        ]);
        record["prompt"] = json!(shown);
        record["row_hash"] =
            json!(blake3::hash(format!("{shown}{}", expected.raw).as_bytes()).to_string());
        if has_calls {
            record["expected_tool_calls"] = json!(expected.tool_calls());
        }
        // With `correct`, `answers` would list only the wrong ones, and score rows that were trained on.
        if let Some(correct) = correct {
            record["sample_correct"] = json!(correct);
        }
        if *is_trained {
            record["trained"] = json!(true);
        }
        if asked.is_text {
            record["continues_text"] = json!(true);
        }
        Ok(record)
    }
}

fn wanted_tokens(asked: &SamplePrompt) -> usize {
    if asked.is_text {
        return asked.expected.len();
    }
    (LENGTH_FACTOR * asked.expected.len()).clamp(TOKENS_MIN, SAMPLE_ANSWER_TOKENS_MAX)
}
