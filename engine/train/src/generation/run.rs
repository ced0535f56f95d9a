//! Set-up of a run, and its way from prompts to scored answers.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use fleetune_compute::ops::Backend;
use fleetune_estimate::streaming::StreamingLevel;
use fleetune_model::decode::driver::Allocation;
use fleetune_model::decode::{Request, ResidentAdapter};
use fleetune_model::generate::{Response, TextCodec};
use fleetune_model::{Model, ModelFingerprint, adapter, head_warning};
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::{DataSettings, Quantization};
use fleetune_shared::{
    DecodeLimits, ModelSpec, Notice, Recipe, TrainOrder, TrainSummary, TrainerEvent,
};

use super::output::Output;
use super::pairs::Expected;
use super::rows::Rows;
use crate::answering::{Answering, Reading, sampling, seed_of};
use crate::checkpoint::Inputs;
use crate::checkpoint::state::State;
use crate::encoder_folders::{encoder_folders, reward_model_folders};
use crate::scoring::Rewarded;
use crate::setup::base::hash_of_models;
use crate::setup::{fitted_recipe, format};
use crate::step_source::Halt;
use crate::streaming::{level_of_run, load_for_answers, slow_answers_note};
use crate::tasks::{EvalOptions, Rewards};
use crate::{Observer, Result};

/// Runs an order of `task: generate`. `resume` is a verified checkpoint with its state.
pub(crate) fn generate(
    order: &TrainOrder,
    ops: Arc<dyn Backend>,
    resume: Option<(&Path, State)>,
    tools: Option<&Toolbox>,
    observer: &mut dyn Observer,
) -> Result<TrainSummary> {
    let (device, base) = (ops.device_name().to_owned(), ModelFingerprint::of(&order.model)?);
    let (mut model, adapter) = load(order, &ops, observer)?;
    let vocab_size = adapter.as_ref().map_or(model.spec().vocab_size, |it| it.vocab_size());
    let spec = &ModelSpec { vocab_size, ..model.spec().clone() };
    let recipe = &fitted_recipe(order, spec, None, observer)?;
    let tokenising = Phase::begin("tokenising rows", 0);
    let earlier = resume.as_ref().map(|(_, state)| state);
    let inherited = |order: &TrainOrder| format::inherited_with(order, tools);
    let (format, data) =
        format::with_data(order, (recipe, spec), inherited, earlier, None, observer)?;
    drop(tokenising);
    let rows = &Rows::new(recipe, format.as_ref(), &data, tools)?.with_spellings()?;
    data.describe(recipe, observer);

    let steps_total = rows.prompts.len() as u64;
    let mut state =
        State::new(recipe.keys(), steps_total, hash_of_models(order, spec)?, data.hash());
    let inputs = Inputs::of(order, Some(base.clone()))?;
    if let Some((folder, earlier)) = &resume {
        state.check_resumes(earlier, folder, Some(spec))?;
        inputs
            .check_resumes(order, (folder, &earlier.recipe), |then| Ok(base.is_identical(then)))?;
        state.step = earlier.step;
        let message = format!("resuming after {} of {steps_total} prompts", state.step);
        observer.event(TrainerEvent::Log { message });
    }
    let codec = TextCodec::of(format.expect("`Rows::new` requires a format"), spec)?;
    let settings = recipe.data.inheriting(codec.format().prompting());
    let run = Run { recipe, rows, codec, settings, adapter, tools };
    let options = EvalOptions {
        recipe: Some(recipe.clone()),
        reward_models: reward_model_folders(order).to_vec(),
        encoders: encoder_folders(order),
        toolbox: tools.cloned(),
        ..EvalOptions::default()
    };
    let mut rewards = Rewards::load(&options, &model, &order.model)?;
    let limits = DecodeLimits::for_generation(&rows.online.generation, rows.tokens_max());
    let answering = Answering::new(&model, (limits, Allocation::AtOnceOnGpu), tools)?;

    let mut output = Output::open(order, rows, (state, inputs), resume.map(|it| it.0), device)?;
    if recipe.keys().first_part.is_some() {
        let message = format!("starting at prompt {} of {steps_total}", output.done() + 1);
        observer.event(TrainerEvent::Log { message });
    } else if recipe.generates_in_parts() {
        observer.notice(Notice::note("`use_idle_gpus` has no effect outside a fleet"));
    }
    observer.event(TrainerEvent::Started { step: output.done() as u64, steps_total });
    match run.answer((&mut model, rewards.as_mut()), answering, &mut output, observer) {
        Ok(()) => output.finish(observer),
        Err(Halt::Error(error)) => Err(error),
        Err(halt) => output.save(observer).and(Err(halt.into_error(output.done() as u64))),
    }
}

fn load(
    order: &TrainOrder,
    ops: &Arc<dyn Backend>,
    observer: &mut dyn Observer,
) -> Result<(Model, Option<Arc<ResidentAdapter>>)> {
    let how =
        Some(order.recipe.quantization).filter(|it| !matches!(it, Quantization::AsStored { .. }));
    let allows_other_base = order.recipe.keys().allows_other_base();
    let read = |folder| adapter::load_for(&order.model, folder, allows_other_base);
    let adapter = order.init_adapter.as_deref().map(read).transpose()?;
    let mut level = StreamingLevel::default();
    if order.recipe.keys().layer_offloading == Some(true) {
        let spec = fleetune_model::spec_of(&order.model)?;
        let recipe = order.recipe.clone().fit_model(&spec);
        let recipe = recipe.map_err(|error| crate::EngineError::input(error.to_string()))?;
        let limit = order.memory_bytes_budget.or(order.memory_bytes_limit).or(ops.free_memory()?);
        level = level_of_run(&spec, &recipe, order.device, limit, observer);
        if let Some(note) = slow_answers_note(&spec, &level) {
            observer.notice(Notice::note(note));
        }
    }
    let model = load_for_answers(&order.model, how, ops, &level)?;
    if let Some(text) = head_warning(&order.model, model.spec())? {
        observer.notice(Notice::warning(text));
    }
    let adapter = adapter.map(|it| ResidentAdapter::new(&model, it).map(Arc::new)).transpose()?;
    Ok((model, adapter))
}

/// The parts of a run that no answer changes.
struct Run<'a> {
    recipe: &'a Recipe,
    rows: &'a Rows,
    codec: TextCodec,
    /// Settings by which the prompts were read, with those of the model's training.
    settings: DataSettings,
    adapter: Option<Arc<ResidentAdapter>>,
    tools: Option<&'a Toolbox>,
}

impl Run<'_> {
    /// Answers the prompts that `output` lacks.
    fn answer<'a>(
        &'a self,
        (model, mut rewards): (&mut Model, Option<&mut Rewards<'_>>),
        mut answering: Answering<'a>,
        output: &mut Output<'_>,
        observer: &mut dyn Observer,
    ) -> Result<(), Halt> {
        let (prompts, settings) = (&self.rows.prompts, &self.rows.online.generation);
        let mut unasked = output.done()..prompts.len();
        while output.done() < prompts.len() {
            let count = settings.prompts().min(prompts.len() - output.done());
            let Some(decoded) = answering.take(count * settings.group) else {
                Halt::if_requested(observer)?;
                while answering.busy() < settings.wave
                    && let Some(index) = unasked.next()
                {
                    self.ask(index, model, &mut answering, observer)?;
                }
                answering.pass(model)?;
                continue;
            };
            let (mut asked, mut responses) = (Vec::new(), Vec::new());
            let (mut references, mut probabilities) = (Vec::new(), Vec::new());
            for (at, completion) in decoded.into_iter().enumerate() {
                let index = output.done() + at / settings.group;
                let (response, probability) = completion.into_response();
                references.push(prompts.expected_at(index)?);
                responses.push(response);
                probabilities.push(probability);
                asked.push(prompts.get(index)?.into_holder());
            }
            let answers = Vec::from_iter(asked.into_iter().zip(&responses));
            let scores = match &mut rewards {
                Some(rewards) => {
                    rewards.score_batch(model, &self.codec, &answers, &references, observer)?
                }
                None => {
                    answers.iter().map(|_| Rewarded { scores: Vec::new(), total: None }).collect()
                }
            };
            let indices = output.done()..output.done() + count;
            let expected = self.expected(indices, model, rewards.as_deref_mut(), observer)?;
            output.add(&answers, (&scores, &probabilities), &expected, observer)?;
        }
        Ok(())
    }

    /// Returns for each of these prompts the expected answer that competes for its pair, if any.
    /// They get a request of their own, so the scores of the samples do not depend on them.
    fn expected(
        &self,
        indices: Range<usize>,
        model: &mut Model,
        rewards: Option<&mut Rewards<'_>>,
        observer: &mut dyn Observer,
    ) -> Result<Vec<Option<Expected>>, Halt> {
        let (Some(pairs), Some(rewards)) = (&self.rows.pairs, rewards) else {
            return Ok(indices.map(|_| None).collect());
        };
        let (mut asked, mut responses) = (Vec::new(), Vec::new());
        let mut references = Vec::new();
        for index in indices {
            let prompt = self.rows.prompts.get(index)?.into_holder();
            let response = pairs.competing(index, &prompt, &self.codec)?;
            if response.is_some() {
                asked.push(prompt);
                references.push(self.rows.prompts.expected_at(index)?);
            }
            responses.push(response);
        }
        let batch = Vec::from_iter(asked.into_iter().zip(responses.iter().flatten()));
        let scores = if batch.is_empty() {
            Vec::new()
        } else {
            rewards.score_batch(model, &self.codec, &batch, &references, observer)?
        };
        let mut totals = scores.into_iter().map(|it| it.total);
        let scored = |response: Option<Response>| {
            response.map(|response| Expected { response, reward: totals.next().flatten() })
        };
        Ok(responses.into_iter().map(scored).collect())
    }

    /// Queues the answers to the prompt with this index.
    fn ask<'a>(
        &'a self,
        index: usize,
        model: &Model,
        answering: &mut Answering<'a>,
        observer: &mut dyn Observer,
    ) -> Result<()> {
        let prompt = self.rows.prompts.get(index)?;
        let settings = &self.rows.online.generation;
        let reading = Reading::of_prompt(&self.codec, (&prompt, &self.settings), self.tools)?;
        let (reading, ids) =
            (reading.with_stops(self.recipe.stop_strings(), true), &prompt.input_ids);
        let seed = seed_of([self.recipe.seed, 0, 0, index as u64]);
        let format = self.recipe.json_response_format();
        for choice in 0..settings.group {
            let constraint = format.map(|it| observer.grammar(it, &self.codec, ids)).transpose()?;
            let request = prompt.map_ref(|prompt| Request {
                prompt: prompt.input_ids.clone(),
                adapter: self.adapter.clone(),
                sampling: sampling(settings, seed, choice),
                max_new_tokens: settings.max_completion_length,
                stop_ids: self.codec.stop_ids().to_vec(),
                logprobs: self.rows.has_probability.then_some(0),
                constraint,
                ..Request::default()
            });
            answering.submit(model, request, Some(reading.clone()))?;
        }
        Ok(())
    }
}
