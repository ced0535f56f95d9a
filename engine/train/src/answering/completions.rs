//! The loop of turns and calls for many completions. Its caller supplies the tokens of each turn.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use fleetune_data::tokens::Tokens;
use fleetune_data::{ReplyParts, ReplyReader};
use fleetune_model::decode::Request;
use fleetune_model::decode::driver::Decoded;
use fleetune_rewards::documented_limits::ENVIRONMENTS_MAX;
use fleetune_rewards::tools::messages::{EpisodeId, ToolRequest};
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::{BasicError, DecodeLimits};
use serde_json::Value;

use super::completion::Completion;
use super::episode::{Next, Running};
use super::reading::Reading;
use crate::Result;
use crate::step_source::Halt;

/// Wait for a tool after which another episode may begin in its place.
const PATIENCE: Duration = Duration::from_millis(100);

/// News of a completion in progress.
#[derive(Clone, Copy, Debug)]
pub enum TurnEvent<'a> {
    /// Parts that a token has added to the model's turn.
    Parts(&'a ReplyParts),
    /// Messages with the results of a turn's calls.
    Results(&'a [Value]),
}

/// Work since the last report.
#[derive(Clone, Copy, Default)]
pub(crate) struct Passed {
    /// Prompts that were computed to their end.
    pub(crate) prompts: usize,
    /// Answers that ended.
    pub(crate) answers: usize,
    /// New tokens, and those that the ended answers left unused.
    pub(crate) tokens: usize,
}

/// Progress of a completion beyond its present turn.
enum Course<'a> {
    /// The only turn follows this prompt.
    OneTurn(Tokens),
    Episode(Box<Running<'a>>, EpisodeId),
}

/// Completion under way.
struct Open<'a> {
    course: Course<'a>,
    /// Reader of the turn that is being sampled.
    reader: Option<ReplyReader<'a>>,
    tokens_max: usize,
    sampled: usize,
}

/// Completions by their number, which counts the earlier requests.
pub(crate) struct Completions<'a> {
    tools: Option<Toolbox>,
    context_tokens: usize,
    /// Number of episodes that are under way at a time, beside those that wait for a slow tool.
    window: usize,
    open: BTreeMap<usize, Open<'a>>,
    /// Episodes that have not begun. If all began at once, the prompts of later episodes would evict the
    /// earlier turns of the others from the prefix cache.
    queued: VecDeque<usize>,
    /// Turns that are ready to be sampled.
    turns: Vec<(usize, Tokens<Request>)>,
    /// Requests that are ready to be sent.
    unsent: Vec<(EpisodeId, ToolRequest)>,
    /// Completion and start of each wait for the tools.
    waiting: BTreeMap<EpisodeId, (usize, Instant)>,
    /// A place for each completion after the `taken` ones, which is empty until it ends.
    places: VecDeque<Option<Completion>>,
    taken: usize,
    progress: Passed,
}

impl<'a> Completions<'a> {
    /// Creates an empty loop for a decoder with these `limits`.
    pub(crate) fn new(limits: DecodeLimits, tools: Option<&Toolbox>) -> Self {
        let (open, queued, turns, unsent, waiting, places, progress) = Default::default();
        let DecodeLimits { context_tokens, sequences, .. } = limits;
        let has_environment = tools.is_some_and(|it| it.description().environment.is_some());
        let window = if has_environment { sequences.min(ENVIRONMENTS_MAX / 2) } else { sequences };
        let tools = tools.cloned();
        Self {
            tools,
            context_tokens,
            window,
            open,
            queued,
            turns,
            unsent,
            waiting,
            places,
            taken: 0,
            progress,
        }
    }

    pub(super) fn has_tools(&self) -> bool {
        self.tools.is_some()
    }

    /// Adds a completion. It is an episode if `reading` was made with tools.
    pub(crate) fn add(
        &mut self,
        request: Tokens<Request>,
        reading: Option<Reading<'a>>,
    ) -> Result<()> {
        let (number, tokens_max) = (self.taken + self.places.len(), request.max_new_tokens);
        let with_tools = reading.as_ref().and_then(|it| it.with_tools.clone());
        let (course, reader) = match (reading, with_tools.zip(self.tools.clone())) {
            (Some(reading), Some((asked, tools))) => {
                let (id, context) = (tools.new_episode(), self.context_tokens);
                let running = Running::new(request, (reading, asked), tools, context);
                self.queued.push_back(number);
                (Course::Episode(Box::new(running), id), None)
            }
            (reading, _) => {
                let prompt = request.map_ref(|it| it.prompt.clone());
                let reader = reading.map(|it| it.reader(&prompt)).transpose()?;
                self.turns.push((number, request));
                (Course::OneTurn(prompt), reader)
            }
        };
        self.open.insert(number, Open { course, reader, tokens_max, sampled: 0 });
        self.places.push_back(None);
        Ok(())
    }

    /// Returns whether all completions have ended.
    pub(crate) fn have_ended(&self) -> bool {
        self.open.is_empty()
    }

    /// Returns whether a completion waits for the tools.
    pub(crate) fn awaits_tools(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns the number of open completions, without those that wait for a slow tool. At most one
    /// window of completions is left out, which bounds the number of environments.
    pub(super) fn busy(&self) -> usize {
        let slow = self.waiting.values().filter(|(_, since)| since.elapsed() > PATIENCE);
        self.open.len() - slow.count().min(self.window)
    }

    /// Returns the turns that are ready to be sampled, each after the number of its completion.
    pub(crate) fn turns(&self) -> &[(usize, Tokens<Request>)] {
        &self.turns
    }

    /// Takes [`Self::turns`]. Their tokens go to [`Self::push`], and then to [`Self::end_turn`].
    pub(crate) fn take_turns(&mut self) -> Vec<(usize, Tokens<Request>)> {
        std::mem::take(&mut self.turns)
    }

    /// Adds a token to the turn of a completion. Returns whether it completes a stop string.
    pub(crate) fn push(
        &mut self,
        number: usize,
        id: u32,
        on_event: &mut dyn FnMut(TurnEvent<'_>),
    ) -> Result<bool> {
        let Some(open) = self.open.get_mut(&number) else { return Ok(true) };
        self.progress.prompts += usize::from(open.sampled == 0);
        self.progress.tokens = self.progress.tokens.saturating_add(1);
        open.sampled += 1;
        let Some(reader) = &mut open.reader else { return Ok(false) };
        on_event(TurnEvent::Parts(&reader.push(id)?));
        Ok(reader.stopped().is_some())
    }

    /// Ends the turn of a completion, whose tokens [`Self::push`] has got.
    pub(crate) fn end_turn(
        &mut self,
        number: usize,
        turn: Decoded,
        on_event: &mut dyn FnMut(TurnEvent<'_>),
    ) -> Result<()> {
        let Some(open) = self.open.get_mut(&number) else { return Ok(()) };
        let (rest, reply) =
            open.reader.take().map(ReplyReader::finish).transpose()?.unwrap_or_default();
        on_event(TurnEvent::Parts(&rest));
        match &mut open.course {
            Course::OneTurn(prompt) => {
                let prompt = std::mem::take(prompt);
                if let Some(open) = self.open.remove(&number) {
                    self.count_end(&open);
                }
                let completion = Completion { prompt, decoded: turn, reply, computed: 0 };
                self.places[number - self.taken] = Some(completion);
                Ok(())
            }
            Course::Episode(running, _) => {
                let next = running.after_turn(turn, reply);
                self.follow(number, next)
            }
        }
    }

    /// Begins the episodes that have room, sends their requests and takes the replies of the tools. Waits
    /// up to `wait` for a reply, unless a turn is ready.
    ///
    /// # Errors
    /// [`Halt::Reward`] if the tools have died or an environment has failed, since the model is sound.
    pub(crate) fn exchange(
        &mut self,
        mut wait: Duration,
        on_event: &mut dyn FnMut(TurnEvent<'_>),
    ) -> Result<(), Halt> {
        loop {
            // Replies come first, because a tool that has answered during a long pass is not slow.
            while self.take_reply(Duration::ZERO, on_event)? {}
            self.begin_episodes()?;
            if self.unsent.is_empty() {
                let is_idle = self.turns.is_empty() && !wait.is_zero();
                if !is_idle || !self.take_reply(std::mem::take(&mut wait), on_event)? {
                    return Ok(());
                }
            }
        }
    }

    /// Sends the requests that are ready, and follows the next reply. Returns whether a reply has
    /// arrived within `wait`.
    ///
    /// # Errors
    /// As [`Self::exchange`].
    pub(crate) fn take_reply(
        &mut self,
        wait: Duration,
        on_event: &mut dyn FnMut(TurnEvent<'_>),
    ) -> Result<bool, Halt> {
        let Some(tools) = self.tools.as_ref().filter(|_| !self.waiting.is_empty()) else {
            return Ok(false);
        };
        let failed = |error: BasicError| Halt::Reward(error.into());
        for (id, request) in self.unsent.drain(..) {
            tools.runner().send(id, request).map_err(failed)?;
        }
        let Some((id, reply)) = tools.runner().receive(wait).map_err(failed)? else {
            return Ok(false);
        };
        // A reply can be meant for an episode that an earlier loop has discarded.
        if let Some((number, _)) = self.waiting.remove(&id)
            && let Some(Open { course: Course::Episode(running, _), .. }) =
                self.open.get_mut(&number)
        {
            let next = running.after_reply(reply, |it| on_event(TurnEvent::Results(it)));
            self.follow(number, next.map_err(Halt::Reward)?)?;
        }
        Ok(true)
    }

    fn begin_episodes(&mut self) -> Result<()> {
        while self.busy() - self.queued.len() < self.window
            && let Some(number) = self.queued.pop_front()
        {
            if let Some(Open { course: Course::Episode(running, _), .. }) = self.open.get(&number) {
                self.follow(number, running.begin())?;
            }
        }
        Ok(())
    }

    /// Prepares the `next` step of an episode.
    fn follow(&mut self, number: usize, next: Next) -> Result<()> {
        let Some(Open { course: Course::Episode(running, id), reader, .. }) =
            self.open.get_mut(&number)
        else {
            return Ok(());
        };
        match next {
            Next::Sample(request) => {
                *reader = Some(running.reading.reader(&request.prompt)?);
                self.turns.push((number, request));
            }
            Next::Ask(request) => {
                self.waiting.insert(*id, (number, Instant::now()));
                self.unsent.push((*id, request));
            }
            Next::End => {
                let Some(open) = self.open.remove(&number) else { return Ok(()) };
                self.count_end(&open);
                if let Course::Episode(running, _) = open.course {
                    self.places[number - self.taken] = Some(running.finish());
                }
            }
        }
        Ok(())
    }

    fn count_end(&mut self, Open { tokens_max, sampled, .. }: &Open<'_>) {
        self.progress.prompts += usize::from(*sampled == 0);
        self.progress.answers += 1;
        self.progress.tokens =
            self.progress.tokens.saturating_add(tokens_max.saturating_sub(*sampled));
    }

    pub(super) fn take_progress(&mut self) -> Passed {
        std::mem::take(&mut self.progress)
    }

    /// Takes the next `count` completions if all of them have ended.
    pub(super) fn take(&mut self, count: usize) -> Option<Vec<Completion>> {
        if self.places.len() < count || self.places.range(..count).any(Option::is_none) {
            return None;
        }
        self.taken += count;
        self.places.drain(..count).collect()
    }

    /// Takes all completions, once they [have ended](Self::have_ended).
    pub(crate) fn take_all(&mut self) -> Vec<Completion> {
        self.take(self.places.len()).unwrap_or_default()
    }
}

/// Frees the environments of the episodes that a stop or an error has interrupted.
impl Drop for Completions<'_> {
    fn drop(&mut self) {
        let Some(tools) = &self.tools else { return };
        for (number, open) in &self.open {
            if let (Course::Episode(_, id), false) = (&open.course, self.queued.contains(number)) {
                // Tools that have died hold no environment, and the run has reported their error.
                let _ = tools.runner().send(*id, ToolRequest::Discard);
            }
        }
    }
}
