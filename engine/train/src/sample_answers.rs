//! Answers to a few prompts, for a run that has no tasks. The check of its result reads them, and
//! they are kept like the answers to tasks.

use fleetune_data::internal::{SamplePrompt, sample_prompts};
use fleetune_data::{Datasets, ModelFormat, ReplyContext};
use fleetune_estimate::RunDecoders;
use fleetune_model::Model;
use fleetune_model::decode::End;
use fleetune_model::generate::{AdaptedModel, Response, Settings, TextCodec};
use fleetune_model::internal::Allocation;
use fleetune_shared::DecodeLimits;
use fleetune_shared::internal::SAMPLE_ANSWER_TOKENS_MAX;
use fleetune_shared::phase::Phase;
use serde_json::json;

use crate::answering::Answering;
use crate::result_cache::{CacheKey, ResultCache};
use crate::step_source::Halt;
use crate::tasks::TaskSizing;
use crate::{Observer, Result};

/// Number of prompts.
const PROMPTS: usize = 10;
/// An answer may have this many times the tokens of the expected one, and always the second number.
const LENGTH_FACTOR: usize = 4;
const TOKENS_MIN: usize = 64;

/// Tokens of an answer, and whether it has ended by itself.
type Answer = (Vec<u32>, bool);

/// Prompts of a run, with all that it needs to answer them.
pub(crate) struct SampleAnswers {
    prompts: Vec<SamplePrompt>,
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
        let TaskSizing { spec, recipe, device, memory, .. } = sizing;
        let mut prompts = Vec::new();
        for rows in data.held_out.iter().chain([&data.train]) {
            if prompts.len() < PROMPTS {
                prompts.extend(sample_prompts(rows, PROMPTS - prompts.len())?);
            }
        }
        let longest = prompts.iter().map(|it| it.prompt.ids().len() + wanted_tokens(it)).max();
        let decoders = RunDecoders::new(spec, recipe, device, memory);
        let limits = decoders.tasks(prompts.len(), longest.unwrap_or(0));
        Ok(Self { prompts, codec: TextCodec::of(format, spec)?, limits })
    }

    /// Returns the answers of the model as JSON lines. `cache` is given if it has its initial weights.
    pub(crate) fn answer(
        &self,
        model: &Model,
        cache: Option<&ResultCache>,
        observer: &mut dyn Observer,
    ) -> Result<String, Halt> {
        let entry = cache.map(|cache| cache.answers(self.key()));
        let answers = if let Some(cached) = entry.as_ref().and_then(|it| it.read_answers()) {
            cached
        } else {
            let answers = self.decode(model, observer)?;
            entry.inspect(|entry| entry.write_answers(&answers));
            answers
        };
        cache.inspect(|cache| cache.report(observer));
        let lines = (1..).zip(&self.prompts).zip(answers);
        Ok(lines
            .map(|((row, asked), answer)| self.line(row, asked, answer))
            .collect::<Result<_>>()?)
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

    fn decode(&self, model: &Model, observer: &dyn Observer) -> Result<Vec<Answer>, Halt> {
        let phase = Phase::begin("answering sample prompts", self.prompts.len());
        let weights = AdaptedModel { model, adapter: None };
        let mut answering = Answering::new(model, self.limits, Allocation::AtOnce)?;
        for (choice, asked) in (0..).zip(&self.prompts) {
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
        Ok(decoded.into_iter().map(|(it, _)| (it.ids, it.end == End::Stop)).collect())
    }

    /// Hashes all but the weights that decides the answers.
    fn key(&self) -> CacheKey {
        let mut key = CacheKey::default();
        key.add(self.codec.stop_ids());
        for asked in &self.prompts {
            key.add((&asked.prompt, self.settings(asked)));
            key.add_images(asked.prompt.image_runs());
        }
        key
    }

    /// Returns the record of an answer, with the keys that those of tasks have.
    fn line(&self, row: usize, asked: &SamplePrompt, (ids, has_ended): Answer) -> Result<String> {
        let read = |ids: &[u32]| -> Result<_> {
            Ok(self.codec.reader(&asked.prompt, &ReplyContext::default())?.read(ids)?)
        };
        let prompt = asked.prompt.ids();
        let shown = crate::tasks::with_short_runs(prompt, asked.prompt.image_runs());
        let shown = self.codec.tokenizer().decode(&shown)?;
        let (reply, expected) = (read(&ids)?, read(&asked.expected)?);
        let end = if has_ended { End::Stop } else { End::Length };
        let mut record = Response::new(prompt.to_vec(), ids, end, reply).json_after([
            ("row", json!(row)),
            ("kind", json!(fleetune_analysis::Kind::Answer)),
            ("question", json!(shown)),
            ("correct", json!(null)),
            ("expected", json!(expected.raw)),
        ]);
        record["prompt"] = json!(shown);
        record["row_hash"] =
            json!(blake3::hash(format!("{shown}{}", expected.raw).as_bytes()).to_string());
        if asked.is_text {
            record["continues_text"] = json!(true);
        }
        Ok(format!("{record}\n"))
    }
}

fn wanted_tokens(asked: &SamplePrompt) -> usize {
    if asked.is_text {
        return asked.expected.len();
    }
    (LENGTH_FACTOR * asked.expected.len()).clamp(TOKENS_MIN, SAMPLE_ANSWER_TOKENS_MAX)
}
