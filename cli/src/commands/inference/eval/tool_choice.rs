//! The tools of a request: their choice, their note, and their trial in a dry run.

use fleetune_shared::recipe::settings::tools::HasTools;
use fleetune_train::tasks::TaskSet;
use fleetune_train::tasks::options::{set_toolbox, set_tools};

use super::code::CodeSource;
use super::request::EvalRequest;
use super::tools::over;
use crate::Failure;
use crate::commands::options::tools::tools_of_flags;
use crate::commands::submission::Submitter;

impl EvalRequest {
    /// Decides the tools, from the request's own keys and [`Self::tools`].
    pub(crate) fn choose_tools(&mut self) -> Result<(), Failure> {
        let own = self.keys.tool_keys();
        if own.names_tools() {
            self.tools.source = CodeSource::Folder(self.folder.clone());
        }
        set_tools(&mut self.options, tools_of_flags(&over(own, &self.tools.keys))?);
        Ok(())
    }

    /// Returns the note for weights that `were_trained_with_tools`, if the evaluation has none.
    /// `remedy` says how to get them.
    pub(crate) fn lacking_tools(
        &self,
        were_trained_with_tools: bool,
        remedy: &str,
    ) -> Option<String> {
        let text = "the model was trained with tools, and is evaluated without any";
        (were_trained_with_tools && self.options.tools().is_none()).then(|| {
            if self.keys.tool_keys().names_tools() {
                text.into()
            } else {
                format!("{text}; {remedy}")
            }
        })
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
