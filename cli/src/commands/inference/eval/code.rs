//! The Python files that travel with an evaluation job: those of its rewards, scorers and tools.

use std::collections::BTreeSet;

use fleetune_shared::recipe::reward::PythonFunction;
use fleetune_shared::recipe::settings::scorer::{HasScorers, Scorer};
use fleetune_shared::recipe::settings::tools::{HasTools, ToolSettings};
use fleetune_shared::{Input, InputSlot};
use fleetune_train::tasks::EvalOptions;

use crate::Failure;
use crate::commands::submission::Submitter;
use crate::recipe::{CodeSource, InputFile};

/// Returns the Python files of an evaluation: the inputs that the coordinator has, and the files of this machine.
pub(super) fn python_inputs(
    options: &EvalOptions,
    [of_scorers, of_tools]: [&CodeSource; 2],
    submitter: &mut Submitter,
) -> Result<(Vec<Input>, Vec<InputFile>), Failure> {
    let mut scorers = Vec::from_iter(options.all_scorers().filter_map(Scorer::python));
    let tools = options.tools().into_iter().flat_map(ToolSettings::entries);
    let mut tools = Vec::from_iter(tools.map(|(_, tool)| &tool.function));
    if of_scorers.is_same(of_tools) {
        scorers.append(&mut tools);
    } else if let Some(file) = files_of(&scorers).intersection(&files_of(&tools)).next() {
        return Err(Failure::usage(&format!(
            "the scorers and the tools come from different places, but both have a file {file}"
        ))
        .hint("name both the scorers and the tools, or give one of these files an absolute path"));
    }
    let (mut stored, mut local) = (Vec::new(), Vec::new());
    for (source, functions) in [(of_scorers, scorers), (of_tools, tools)] {
        match source {
            CodeSource::Folder(folder) => {
                local.extend(submitter.python_inputs(&functions, folder)?);
            }
            CodeSource::Job(inputs) => {
                for file in files_of(&functions) {
                    let slot = InputSlot::RewardFile(file.into());
                    stored.extend(inputs.iter().filter(|input| input.fills(&slot)).cloned());
                }
            }
        }
    }
    Ok((stored, local))
}

fn files_of<'a>(functions: &[&'a PythonFunction]) -> BTreeSet<&'a str> {
    functions.iter().map(|it| it.file.as_str()).collect()
}
