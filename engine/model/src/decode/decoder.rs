//! The decoder: takes requests, and runs one pass for all of them at each step.

use std::collections::BTreeMap;

use fleetune_compute::memory;
use fleetune_compute::ops::sampling::Samples;
use fleetune_data::tokens::Tokens;
use fleetune_spec::decode_limits::prompt_states;
use fleetune_spec::model_spec::Mixer;
use fleetune_spec::vision::ImageMask;
use fleetune_spec::{DecodeLimits, ModelSpec, RopeScaling};

use super::answer::{Answer, Next, not_finite};
use super::cache::PagedCache;
use super::pass::Run;
use super::queue::{Owner, Planned, Queue, SequenceId, Shape};
use super::request::{End, Event, Request};
use crate::resident::ResidentAdapter;
use crate::{EngineError, Model, Result};

/// State of a decoder, and its work since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Answers under way.
    pub running: usize,
    /// Requests that wait for a place or for blocks.
    pub waiting: usize,
    /// Blocks of the cache that answers hold.
    pub blocks_used: usize,
    /// Blocks that the cache may have.
    pub blocks_total: usize,
    pub passes: u64,
    /// Tokens in the prompts of all requests that started.
    pub prompt_tokens: u64,
    /// Those of them that were in the cache.
    pub cached_tokens: u64,
    pub generated_tokens: u64,
    /// Times that an answer gave up its blocks for an older one.
    pub preemptions: u64,
}

/// Queue and KV cache of the answers of one model. Every method must get the model that
/// [`Self::new`] got, with unchanged weights.
pub struct Decoder {
    limits: DecodeLimits,
    queue: Queue,
    cache: PagedCache,
    answers: BTreeMap<SequenceId, Answer>,
    /// The adapter that is attached to the model; usually empty.
    attached: ResidentAdapter,
    /// Scores of the latest pass.
    scores: BTreeMap<SequenceId, f32>,
    totals: Stats,
}

impl std::fmt::Debug for Decoder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Decoder").field(&self.stats()).finish()
    }
}

impl Decoder {
    /// Creates a decoder whose cache grows on demand.
    ///
    /// # Errors
    /// [`EngineError::input`] for a limit of 0 or a context beyond the model's; also if the device
    /// fails.
    pub fn new(model: &Model, limits: DecodeLimits) -> Result<Self> {
        let DecodeLimits { context_tokens, batch_tokens, sequences, .. } = limits;
        let longest = model.spec().max_position_embeddings;
        if !(1..=longest).contains(&context_tokens) {
            return Err(EngineError::input(format!(
                "a context of {context_tokens} tokens, expected 1 to the model's {longest}"
            )));
        }
        if batch_tokens == 0 || sequences == 0 {
            return Err(EngineError::input(format!(
                "passes of {batch_tokens} tokens for {sequences} sequences, expected at least 1 of each"
            )));
        }
        Ok(Self {
            limits,
            queue: Queue::new(limits, shape(model.spec(), &limits)),
            cache: PagedCache::default(),
            answers: BTreeMap::new(),
            attached: model.attached()?,
            scores: BTreeMap::new(),
            totals: Stats::default(),
        })
    }

    /// Allocates the whole cache now, so that no request fails for lack of memory and prefixes stay
    /// cached as long as possible.
    ///
    /// # Errors
    /// If the device fails or is out of memory.
    pub fn allocate_cache(&mut self, model: &Model) -> Result<()> {
        self.cache.grow(model, self.queue.pool.limit(), self.queue.slots.limit())?;
        self.queue.pool.grow(usize::MAX);
        Ok(())
    }

    /// Queues a request.
    ///
    /// # Errors
    /// As [`Request::check`].
    pub fn submit(&mut self, model: &Model, request: Request) -> Result<SequenceId> {
        self.submit_for(None, model, request.into())
    }

    /// Ends an answer without an event, and frees its blocks. Does nothing if it has ended.
    pub fn cancel(&mut self, id: SequenceId) {
        self.queue.remove(id);
        self.answers.remove(&id);
    }

    /// Returns the score of a prompt that ended in the latest pass, if its model or adapter is a reward
    /// model and its request asked for no tokens and no log-probabilities.
    #[must_use]
    pub fn score(&self, id: SequenceId) -> Option<f32> {
        self.scores.get(&id).copied()
    }

    /// Returns whether all requests have ended.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.answers.is_empty()
    }

    #[must_use]
    pub fn stats(&self) -> Stats {
        let ((running, waiting), pool) = (self.queue.counts(), &self.queue.pool);
        let (blocks_used, blocks_total) = (pool.used(), pool.limit());
        let preemptions = self.queue.preemptions;
        Stats { running, waiting, blocks_used, blocks_total, preemptions, ..self.totals }
    }

    /// Answers all `requests` on an idle decoder. After each pass, `on_events` gets its events with the
    /// index of their request. It is also called for a pass without events, so it can stop a long prompt.
    ///
    /// # Errors
    /// The first error of a request, of the memory limit or of `on_events`, which never gets
    /// [`Event::Failed`]. The other answers are cancelled, and the decoder stays usable.
    pub fn run<E: From<EngineError>>(
        &mut self,
        model: &Model,
        requests: impl IntoIterator<Item = Request>,
        mut on_events: impl FnMut(Vec<(usize, Event)>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut indices = BTreeMap::new();
        let answer_all = || {
            for (index, request) in requests.into_iter().enumerate() {
                indices.insert(self.submit(model, request)?, index);
            }
            while !self.is_idle() {
                let mut events = Vec::new();
                for (id, event) in self.step(model) {
                    match event {
                        Event::Failed(error) => return Err(error.into()),
                        event => events.extend(indices.get(&id).map(|index| (*index, event))),
                    }
                }
                fleetune_spec::progress::advance();
                memory::check()?;
                on_events(events)?;
            }
            Ok(())
        };
        answer_all().inspect_err(|_| indices.keys().for_each(|id| self.cancel(*id)))
    }

    /// Runs one pass and returns its events. If the pass fails, so do all answers in it; the decoder
    /// stays usable.
    pub fn step(&mut self, model: &Model) -> Vec<(SequenceId, Event)> {
        self.scores.clear();
        let mut plan = self.queue.plan();
        let mut events = self.start(&plan);
        // An image that cannot be read fails only its own answer.
        plan.retain(|planned| {
            let prepared = self.prepare_images(model, planned);
            prepared.map_err(|error| events.push((planned.id, Event::Failed(error)))).is_ok()
        });
        self.cache.images.free_unused();
        match self.pass(model, &plan, &mut events) {
            Ok(outcomes) => {
                for (planned, next) in plan.iter().zip(outcomes) {
                    self.queue.advance(planned);
                    match next {
                        Ok(Next::Prompt) => {}
                        Ok(Next::Token(token)) => self.queue.push(planned.id, token),
                        Ok(Next::End(end)) => events.push((planned.id, Event::Finished(end))),
                        Err(error) => events.push((planned.id, Event::Failed(error))),
                    }
                }
            }
            Err(error) => {
                let copies: Vec<_> = plan.iter().skip(1).map(|_| copy_of(&error)).collect();
                let errors = std::iter::once(error).chain(copies).map(Event::Failed);
                events.extend(plan.iter().map(|planned| planned.id).zip(errors));
            }
        }
        for (id, event) in &events {
            match event {
                Event::Token(_) => self.totals.generated_tokens += 1,
                Event::Finished(_) | Event::Failed(_) => self.cancel(*id),
                Event::Started { .. } | Event::Prompt(_) => {}
            }
        }
        events
    }

    /// Returns the events of the answers that are in a pass for the first time.
    fn start(&mut self, plan: &[Planned]) -> Vec<(SequenceId, Event)> {
        let mut events = Vec::new();
        for Planned { id, positions } in plan {
            let Some(answer) = self.answers.get_mut(id).filter(|it| !it.started) else { continue };
            answer.started = true;
            self.totals.prompt_tokens += answer.prompt_tokens as u64;
            self.totals.cached_tokens += positions.start as u64;
            events.push((*id, Event::Started { cached_tokens: positions.start }));
        }
        events
    }

    /// Runs the tower for the images among the tokens of `planned`.
    fn prepare_images(&mut self, model: &Model, planned: &Planned) -> Result<()> {
        let tokens = self.queue.get(planned.id).tokens.part(planned.positions.clone());
        let adapter =
            self.answers[&planned.id].request.adapter.as_deref().unwrap_or(&self.attached);
        self.cache.images.prepare(model, adapter, tokens.image_runs())
    }

    /// Computes `plan`, and returns what follows for each of its sequences.
    fn pass(
        &mut self,
        model: &Model,
        plan: &[Planned],
        events: &mut Vec<(SequenceId, Event)>,
    ) -> Result<Vec<Result<Next>>> {
        let mut outcomes: Vec<_> = plan.iter().map(|_| Ok(Next::Prompt)).collect();
        if plan.is_empty() {
            return Ok(outcomes);
        }
        let Self { queue, cache, answers, attached, limits, .. } = self;
        cache.grow(model, queue.pool.capacity(), queue.slots.capacity())?;
        // A copy that fails stays due, because its slot counts as valid.
        while let Some(copy) = queue.slots.copies.front() {
            cache.copy_states(*copy)?;
            queue.slots.copies.pop_front();
        }
        let adapters: Vec<_> =
            plan.iter().map(|it| answers[&it.id].request.adapter.clone()).collect();
        let mut runs = Vec::with_capacity(plan.len());
        for (Planned { id, positions }, adapter) in plan.iter().zip(&adapters) {
            let sequence = queue.get(*id);
            let (adapter, request) = (adapter.as_deref().unwrap_or(attached), &answers[id].request);
            let is_scored = adapter.has_score_head()
                && request.max_new_tokens == 0
                && request.prompt_logprobs.is_none();
            let logits = answers[id].wanted(positions, sequence.tokens.len()).len();
            runs.push(Run {
                text: sequence.tokens.part(0..positions.end),
                slot: sequence.slot,
                position: positions.start,
                length: sequence.tokens.len(),
                blocks: &sequence.blocks,
                adapter,
                logits: if is_scored { 0 } else { logits },
            });
        }
        let tokens = |run: usize| &queue.get(plan[run].id).tokens;
        let (mut samples, mut places) = (Vec::new(), Vec::new());
        let scores = model.decode(&runs, cache, limits.sequences, |logits, rows| {
            for (row, &(run, position)) in rows.iter().enumerate() {
                if let Some(answer) = answers.get_mut(&plan[run].id) {
                    answer.prepare(tokens(run), position, (logits, row))?;
                }
            }
            let tasks = rows.iter().enumerate().map(|(row, &(run, position))| {
                answers[&plan[run].id].task(tokens(run), position, row)
            });
            samples.push(model.ops.decoding().sample(logits, &Vec::from_iter(tasks))?);
            places.extend_from_slice(rows);
            Ok(())
        })?;
        for ((run, position), outcome) in places.into_iter().zip(Samples::read(samples)?) {
            let id = plan[run].id;
            if let (Ok(_), Some(answer)) = (&outcomes[run], answers.get_mut(&id)) {
                let emit = &mut |event| events.push((id, event));
                outcomes[run] = answer.take(tokens(run).len(), position, outcome, emit);
            }
        }
        for (run, score) in scores {
            if score.is_finite() {
                self.scores.insert(plan[run].id, score);
                outcomes[run] = Ok(Next::End(End::Length));
            } else {
                outcomes[run] = Err(not_finite(tokens(run).len()));
            }
        }
        self.totals.passes += 1;
        Ok(outcomes)
    }

    /// Queues a request that an `owner` waits for. Owners share the passes, and their short prompts
    /// overtake long ones.
    ///
    /// # Errors
    /// As [`Request::check`].
    pub fn submit_for(
        &mut self,
        owner: Option<Owner>,
        model: &Model,
        request: Tokens<Request>,
    ) -> Result<SequenceId> {
        request.check(model, &self.limits)?;
        let is_two_way =
            !request.image_runs().is_empty() && model.vision()?.mask != ImageMask::Causal;
        let prompt = request.map_ref(|request| request.prompt.clone());
        let mut request = Request { prompt: Vec::new(), ..request.into_holder() };
        let tokens = prompt.len();
        request.max_new_tokens = request.max_new_tokens.min(self.limits.context_tokens - tokens);
        let adapter = request.adapter.as_deref().unwrap_or(&self.attached).id;
        let shares = request.prompt_logprobs.is_none();
        let id = self.queue.submit(prompt, (adapter, request.cache_salt), shares, owner);
        if is_two_way {
            self.queue.keep_images_whole(id);
        }
        self.answers.insert(id, Answer::new(request, tokens));
        Ok(id)
    }
}

pub(super) fn shape(spec: &ModelSpec, limits: &DecodeLimits) -> Shape {
    let attends = |layer: &usize| matches!(spec.block(*layer).mixer, Some(Mixer::Attention(_)));
    let windows: Option<Vec<usize>> =
        (0..spec.num_hidden_layers).filter(attends).map(|it| spec.window(it)).collect();
    let short_rope_tokens = match &spec.rope_scaling {
        Some(RopeScaling::LongRope { original_max_position_embeddings, .. }) => {
            Some(*original_max_position_embeddings)
        }
        _ => None,
    };
    let window = windows.and_then(|windows| windows.into_iter().max());
    let prompt_states = spec.is_recurrent().then(|| prompt_states(spec, limits.sequences));
    Shape { window, short_rope_tokens, prompt_states }
}

/// Returns an error with the text of `error`, for the other answers of a failed pass.
fn copy_of(error: &EngineError) -> EngineError {
    EngineError::machine(error.to_string())
}
