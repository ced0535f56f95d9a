//! The tools of a run, as the engine sees them.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fleetune_spec::BasicError;
use fleetune_spec::recipe::settings::scorer::{Scorer, ScorerKind, ScorerRole};

use super::messages::{EpisodeId, ToolDescription, ToolReply, ToolRequest};

/// Process that runs tools, or the way to such a process. Requests of different episodes run side by
/// side, and their replies come in any order.
pub trait ToolRunner: Debug + Send + Sync {
    /// Queues a request, and returns without waiting for its reply.
    ///
    /// # Errors
    /// As [`Self::receive`].
    fn send(&self, episode: EpisodeId, request: ToolRequest) -> Result<(), BasicError>;

    /// Returns the next reply, or `None` if none arrives within `wait`.
    ///
    /// # Errors
    /// If the process has died, or `reset` or `get_reward` has failed. A call that fails is a reply.
    fn receive(&self, wait: Duration) -> Result<Option<(EpisodeId, ToolReply)>, BasicError>;
}

/// Described tools with their runner. Clones share the runner, and only one of them may wait for
/// replies at a time.
#[derive(Clone, Debug)]
pub struct Toolbox {
    runner: Arc<dyn ToolRunner>,
    description: Arc<ToolDescription>,
    iterations_max: Option<usize>,
    episodes: Arc<AtomicU64>,
}

/// Toolboxes are equal if they share their runner.
impl PartialEq for Toolbox {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.episodes, &other.episodes)
    }
}

impl Toolbox {
    /// Creates a toolbox. `iterations_max` is the recipe's `max_tool_calling_iterations`.
    #[must_use]
    pub fn new(
        runner: Arc<dyn ToolRunner>,
        description: ToolDescription,
        iterations_max: Option<usize>,
    ) -> Self {
        Self { runner, description: description.into(), iterations_max, episodes: Arc::default() }
    }

    /// Returns the process that runs the tools.
    #[must_use]
    pub fn runner(&self) -> &dyn ToolRunner {
        &*self.runner
    }

    /// Returns the schemas and the environment.
    #[must_use]
    pub fn description(&self) -> &ToolDescription {
        &self.description
    }

    /// Returns a number that no other episode of the runner has.
    #[must_use]
    pub fn new_episode(&self) -> EpisodeId {
        self.episodes.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns whether calls get results after `iterations` earlier turns with results.
    #[must_use]
    pub fn allows_calls_after(&self, iterations: usize) -> bool {
        self.iterations_max.is_none_or(|most| iterations < most)
    }

    /// Returns the reward of the environment, if its class has `get_reward`. As in TRL, the reward has
    /// the name of the class and the weight 1.
    #[must_use]
    pub fn reward(&self) -> Option<Scorer> {
        let environment = self.description.environment.as_ref().filter(|it| it.has_reward)?;
        let (name, kind) = (environment.name.clone(), ScorerKind::Environment);
        Some(Scorer { name, weight: 1.0, kind, role: ScorerRole::Reward })
    }
}
