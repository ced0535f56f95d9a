//! Effects of a run's tools on its rows and rewards.

use fleetune_data::chat::episodes::episode_of;
use fleetune_data::{ModelFormat, Reply};
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::Recipe;
use fleetune_shared::recipe::settings::scorer::{HasScorers, Scorer, ScorerRole};
use fleetune_shared::recipe::settings::tools::HasTools;
use fleetune_shared::tool_use::ToolCounts;

use crate::{EngineError, Result};

/// Refuses `work` that names tools if the caller has started none.
pub(crate) fn require_toolbox(work: &impl HasTools, toolbox: Option<&Toolbox>) -> Result<()> {
    if work.tools().is_some() && toolbox.is_none() {
        return Err(EngineError::input(
            "`tools` and `environment_factory` are not available here; use the command `fleetune`",
        ));
    }
    Ok(())
}

/// Returns whether each completion of `work` has an environment.
pub(crate) fn has_environment(work: &impl HasTools) -> bool {
    work.tools().is_some_and(|tools| tools.environment.is_some())
}

/// Returns the format in which rows get the schemas of the tools, if there are any.
pub(crate) fn offering(format: ModelFormat, toolbox: Option<&Toolbox>) -> ModelFormat {
    match toolbox {
        Some(toolbox) => format.with_tools(&toolbox.description().schemas),
        None => format,
    }
}

/// Returns the calls and turns of a completion; nothing unless the model had a tool to call.
pub(crate) fn counts_of(reply: &Reply) -> ToolCounts {
    let mut counts = ToolCounts::default();
    episode_of(reply).into_iter().filter(|it| it.has_tools).for_each(|it| counts.count(it));
    counts
}

/// Returns the `listed` rewards or scorers, followed by the `get_reward` of an environment in this `role`.
pub(crate) fn with_environment(
    listed: &[Scorer],
    toolbox: Option<&Toolbox>,
    role: ScorerRole,
) -> Vec<Scorer> {
    let own = toolbox.and_then(Toolbox::reward).map(|reward| Scorer { role, ..reward });
    listed.iter().cloned().chain(own).collect()
}

/// Returns the rewards of a training that samples. Refuses started tools that leave it without any.
pub(crate) fn rewards_of_rollouts(
    recipe: &Recipe,
    toolbox: Option<&Toolbox>,
) -> Result<Vec<Scorer>> {
    let rewards = with_environment(recipe.reward_scorers(), toolbox, ScorerRole::Reward);
    if rewards.is_empty() && toolbox.is_some() {
        return Err(EngineError::input(
            "nothing scores the answers; add `rewards`, or give the class of \
             `environment_factory` a method `get_reward`",
        ));
    }
    Ok(rewards)
}
