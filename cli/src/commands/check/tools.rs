//! Trial of tools on this machine, for `data check` and dry runs.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use fleetune_rewards::Externals;
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::episode::Episode;
use fleetune_shared::recipe::settings::scorer::{HasScorers, ScorerRole};
use fleetune_shared::recipe::settings::tools::{HasTools, ToolSettings};
use fleetune_shared::{Notice, Recipe};
use fleetune_train::preflight::Checked;
use fleetune_train::reward_check::RewardCheck;
use fleetune_train::reward_check::environments::try_environment;
use fleetune_train::tasks::TaskSet;
use fleetune_train::tasks::scorers::try_environment_on_tasks;

use crate::Failure;
use crate::output::{Output, sanitize_line, shortened};
use crate::recipe::start_tools;

/// Number of characters that are shown of an observation.
const CHARS_SHOWN: usize = 120;

/// Tools of one command's checks. Consecutive trials and stages with equal tools share one process.
pub(crate) struct ToolTrial {
    output: Output,
    started: Option<Started>,
    /// Notes that were printed for other tools.
    said: HashSet<String>,
}

struct Started {
    settings: ToolSettings,
    folder: PathBuf,
    toolbox: Toolbox,
    has_tried_environment: bool,
}

impl ToolTrial {
    pub(crate) fn new(output: &Output) -> Self {
        Self { output: *output, started: None, said: HashSet::new() }
    }

    /// Starts the tools of `work`, whose files are relative to `folder`, and prints their names.
    pub(crate) fn start(
        &mut self,
        work: &impl HasTools,
        folder: &Path,
    ) -> Result<Option<Toolbox>, Failure> {
        let Some(settings) = work.tools() else { return Ok(None) };
        if self.started.as_ref().is_none_or(|it| it.settings != *settings || it.folder != folder) {
            let (settings, folder) = (settings.clone(), folder.to_owned());
            let Some(toolbox) = start_tools(Some(&settings), &folder, &self.output)? else {
                return Ok(None);
            };
            self.note(offered(&toolbox));
            self.started =
                Some(Started { settings, folder, toolbox, has_tried_environment: false });
        }
        Ok(self.started.as_ref().map(|it| it.toolbox.clone()))
    }

    /// Gives the made-up answers of a `check` the environments of up to `rows_max` rows. Returns whether
    /// the started tools have an environment.
    pub(super) fn add_environments(
        &mut self,
        (role, check): (ScorerRole, &mut RewardCheck),
        rows_max: usize,
    ) -> Result<bool, Failure> {
        let Some(started) = &self.started else { return Ok(false) };
        let episode = try_environment(check, &started.toolbox, role, rows_max)?;
        self.report(episode.as_ref());
        Ok(episode.is_some())
    }

    /// Tries the environment of a run on its first row, and then the Python functions that may read it.
    pub(crate) fn try_run(&mut self, recipe: &Recipe, checked: &Checked) -> Result<(), Failure> {
        let Some(folder) = self.untried().map(|it| it.folder.clone()) else { return Ok(()) };
        let roles = [ScorerRole::Reward, ScorerRole::Metric];
        for (role, check) in roles.into_iter().zip(checked.checks()) {
            let Some(mut check) = check else { continue };
            if !self.add_environments((role, &mut check), 1)? {
                break;
            }
            let listed = recipe.scorers_as(role).iter().cloned().enumerate();
            let (positions, functions): (Vec<_>, Vec<_>) =
                listed.filter(|(_, it)| it.python().is_some()).unzip();
            if !functions.is_empty() {
                let mut externals = Externals::new(&functions, &folder)?;
                check.add_externals(&positions, |request| externals.score(request, &|| false));
                check.require_success()?;
            }
        }
        Ok(())
    }

    /// Tries the environment of an evaluation on its first question.
    pub(crate) fn try_tasks(&mut self, tasks: &TaskSet) -> Result<(), Failure> {
        let Some(started) = self.untried() else { return Ok(()) };
        let episode = try_environment_on_tasks(tasks, &started.toolbox)?;
        self.report(episode.as_ref());
        Ok(())
    }

    fn untried(&self) -> Option<&Started> {
        self.started.as_ref().filter(|it| !it.has_tried_environment)
    }

    /// Prints the outcome of the environment's first trial.
    fn report(&mut self, episode: Option<&Episode>) {
        let Some((episode, started)) = episode.zip(self.started.as_mut()) else { return };
        if !std::mem::replace(&mut started.has_tried_environment, true) {
            let text = tried(episode, started.toolbox.reward().is_some());
            self.note(text);
        }
    }

    fn note(&mut self, text: String) {
        let notice = Notice::note(sanitize_line(&text));
        if self.said.insert(text) {
            self.output.notice(&notice);
        }
    }
}

/// Names the tools that a model is offered.
fn offered(toolbox: &Toolbox) -> String {
    let schemas = toolbox.description().schemas.iter();
    let names = Vec::from_iter(schemas.filter_map(|it| it["function"]["name"].as_str()));
    if names.is_empty() {
        return "the environment has no public method, so the model has no tool".into();
    }
    format!("the model can call `{}`", names.join("`, `"))
}

/// Describes an episode without a turn.
fn tried(episode: &Episode, has_reward: bool) -> String {
    let observation = episode.observation.as_deref().map(|it| shortened(it, CHARS_SHOWN));
    let reset = observation.map_or("nothing".into(), |text| format!("{text:?}"));
    let reward = match episode.reward {
        _ if !has_reward => String::new(),
        Some(reward) => format!(", and `get_reward` gives {reward} before any call"),
        None => ", and `get_reward` gives no number before any call".into(),
    };
    format!("for the first row, the environment's `reset` adds {reset} to the prompt{reward}")
}
