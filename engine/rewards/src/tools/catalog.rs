//! Names that a model can call, and where each runs. Nothing else of a module or class is in its reach.

use std::collections::BTreeMap;
use std::time::Duration;

use fleetune_spec::recipe::settings::tools::{Tool, ToolSettings};

use super::messages::{EnvironmentDescription, ToolDescription};
use super::tasks::{Described, DescribedTool};
use crate::score::excerpt;

/// Function, method or factory in one of the files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Member {
    /// Position of the file among the hosts.
    pub(super) file: usize,
    /// Name in its module or class.
    pub(super) name: String,
    pub(super) is_method: bool,
    pub(super) timeout: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Catalog {
    /// Functions and methods by the names in their schemas.
    pub(super) tools: BTreeMap<String, Member>,
    pub(super) factory: Option<(Member, EnvironmentDescription)>,
}

/// Returns the Python files of the tools, each once.
pub(super) fn files_of(settings: &ToolSettings) -> Vec<&str> {
    let mut files = Vec::new();
    for (_, tool) in settings.entries() {
        if !files.contains(&tool.function.file.as_str()) {
            files.push(tool.function.file.as_str());
        }
    }
    files
}

impl Catalog {
    /// Joins what the hosts of [`files_of`] have `described`.
    pub(super) fn new(
        settings: &ToolSettings,
        described: &[Described],
    ) -> Result<(Self, ToolDescription), String> {
        let files = files_of(settings);
        let member = |tool: &Tool, name: &str, is_method| Member {
            file: files.iter().take_while(|file| **file != tool.function.file).count(),
            name: name.into(),
            is_method,
            timeout: tool.timeout,
        };
        let missing = |tool: &Tool| format!("{} was not described", tool.function.name);
        let mut found: Vec<(Member, &DescribedTool)> = Vec::new();
        for tool in &settings.functions {
            let member = member(tool, &tool.function.name, false);
            let one = described[member.file].functions.iter().find(|it| it.member == member.name);
            found.push((member, one.ok_or_else(|| missing(tool))?));
        }
        let mut catalog = Self::default();
        if let Some(tool) = &settings.environment {
            let factory = member(tool, &tool.function.name, false);
            let class =
                described[factory.file].environment.as_ref().ok_or_else(|| missing(tool))?;
            found.extend(class.methods.iter().map(|it| (member(tool, &it.member, true), it)));
            let (name, has_reward) = (class.name.clone(), class.has_reward);
            catalog.factory = Some((factory, EnvironmentDescription { name, has_reward }));
        }
        let schemas = found.iter().map(|(_, tool)| tool.schema.clone()).collect();
        for (member, tool) in found {
            let name = tool.schema["function"]["name"].as_str().unwrap_or(&tool.member);
            let file = files[member.file];
            if let Some(other) = catalog.tools.insert(name.into(), member) {
                return Err(format!(
                    "{}:{} and {file}:{} are both called {}; rename one",
                    files[other.file],
                    other.name,
                    tool.member,
                    excerpt(name)
                ));
            }
        }
        let environment = catalog.factory.as_ref().map(|(_, class)| class.clone());
        Ok((catalog, ToolDescription { schemas, environment }))
    }
}
