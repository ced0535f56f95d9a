//! The tools of a request: their choice, and their trial in a dry run.

use fleetune_train::tasks::TaskSet;
use fleetune_train::tasks::options::{set_toolbox, set_tools};

use super::request::EvalRequest;
use super::tools::{DefaultTools, over};
use crate::Failure;
use crate::commands::options::tools::tools_of_flags;
use crate::commands::submission::Submitter;
use crate::recipe::{Asker, CodeSource, OwnTools};

impl EvalRequest {
    /// Decides the tools, from the request's own keys and [`Self::tools`].
    pub(super) fn choose_tools(&mut self) -> Result<(), Failure> {
        let own = self.keys.tool_keys();
        if own.names_tools() {
            self.tools.source = CodeSource::Folder(self.folder.clone());
        }
        set_tools(&mut self.options, tools_of_flags(&over(own, &self.tools.keys))?);
        Ok(())
    }

    /// Returns whether the request or its recipe says which tools the model has.
    pub(super) fn names_tools(&self) -> bool {
        self.keys.tool_keys().names_tools() || self.tools.keys.names_tools()
    }

    /// Decides the tools of a job for weights with these `own` tools. Their limits hold unless the request
    /// `has_recipe`, also beside named tools, so that both tests are alike.
    pub(crate) fn choose_job_tools(
        &mut self,
        own: Option<&OwnTools>,
        has_recipe: bool,
    ) -> Result<(), Failure> {
        if let Some(own) = own {
            let source = if self.names_tools() {
                own.source.as_ref().filter(|_| !has_recipe)
            } else {
                Some(own.code_for(Asker::Evaluation)?)
            };
            if let Some(source) = source.cloned() {
                let (keys, max_new_tokens) =
                    (own.keys.clone(), own.max_new_tokens.filter(|_| !has_recipe));
                self.tools = DefaultTools { keys, source, has_any: true, max_new_tokens };
            }
        }
        self.choose_tools()
    }

    /// Starts the tools of a dry run for its checks, and tries their environment on the first of `tasks`.
    /// Tools that a job has stored never run on this machine.
    pub(crate) fn try_tools(
        &mut self,
        tasks: &TaskSet,
        submitter: &mut Submitter,
    ) -> Result<(), Failure> {
        let CodeSource::Folder(folder) = &self.tools.source else { return Ok(()) };
        let Some(toolbox) = submitter.start_tools(&self.options, folder)? else { return Ok(()) };
        set_toolbox(&mut self.options, Some(toolbox));
        submitter.tools.try_tasks(tasks)
    }
}
