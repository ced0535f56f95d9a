//! The stage of a pipeline's file that registers a result.

use std::path::PathBuf;

use fleetune_shared::recipe::OneOrMany;
use fleetune_shared::registry::{Alias, GATE_TESTS_MAX, GateDemand, ModelName};
use serde::Deserialize;
use serde_json::Value;

use crate::commands::inference::eval::EvalKeys;
use crate::commands::options::annotation::parse_note;
use crate::output::disclosure;

/// Keys of the stage as written by a user.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RegisterKeys {
    register: String,
    of: String,
    alias: Option<OneOrMany>,
    note: Option<String>,
    disclose_tools: Option<bool>,
    better_on: Option<OneOrMany>,
    no_worse_on: Option<OneOrMany>,
    scorers: Option<Vec<Value>>,
}

/// File on which the stage tests its version, before it moves its alias.
#[derive(Debug)]
pub(super) struct GateFile {
    /// Name of the stage that evaluates the result on it.
    pub(super) stage: String,
    pub(super) demand: GateDemand,
    pub(super) rows: PathBuf,
}

/// The stage, before the others have their order.
#[derive(Debug)]
pub(super) struct RegisterFile {
    pub(super) name: String,
    /// Stage whose result is registered.
    pub(super) of: String,
    pub(super) model: ModelName,
    pub(super) aliases: Vec<Alias>,
    pub(super) note: String,
    pub(super) disclose_tools: bool,
    /// Empty for a stage without a gate.
    pub(super) gate: Vec<GateFile>,
    /// Options and scorers of the gate's evaluations.
    pub(super) options: EvalKeys,
    pub(super) scorers: Option<Vec<Value>>,
}

impl RegisterFile {
    /// Key that makes a stage one of this kind.
    pub(super) const KEY: &str = "register";
    /// Hint for a stage that cannot be read.
    pub(super) const FORM: &str =
        "write it as `{register: NAME, of: STAGE, alias: prod}`; it waits for all other stages";

    pub(super) fn read(name: &str, mut keys: Value) -> Result<Self, String> {
        let invalid = |why: &dyn std::fmt::Display| format!("stage `{name}`: {why}");
        let options = keys.as_object_mut().map(EvalKeys::take_from).unwrap_or_default();
        let RegisterKeys {
            register,
            of,
            alias,
            note,
            disclose_tools,
            better_on,
            no_worse_on,
            scorers,
        } = serde_json::from_value(keys).map_err(|why| invalid(&why))?;
        let aliases = alias.iter().flat_map(OneOrMany::to_vec).map(Alias::try_from);
        let aliases: Vec<Alias> = aliases.collect::<Result<_, _>>().map_err(|why| invalid(&why))?;
        let mut gate = Vec::new();
        for (demand, files) in [(GateDemand::Better, better_on), (GateDemand::NoWorse, no_worse_on)]
        {
            for rows in files.iter().flat_map(OneOrMany::to_vec) {
                let stage = format!("{name}-{}", gate.len() + 1);
                gate.push(GateFile { stage, demand, rows: rows.into() });
            }
        }
        let setting =
            options.keys().map(String::as_str).chain(scorers.as_ref().map(|_| "scorers")).next();
        if let Some(key) = setting.filter(|_| gate.is_empty()) {
            return Err(invalid(&format!("`{key}` needs `better_on` or `no_worse_on`")));
        } else if !gate.is_empty() && aliases.len() != 1 {
            return Err(invalid(&"`better_on` and `no_worse_on` need exactly one `alias`"));
        } else if gate.len() > GATE_TESTS_MAX {
            return Err(invalid(&format!(
                "{} files, expected at most {GATE_TESTS_MAX}",
                gate.len()
            )));
        }
        let mut options = EvalKeys::read(options).map_err(|why| invalid(&why))?;
        options.no_base = true;
        Ok(Self {
            name: name.to_owned(),
            of,
            model: register.parse().map_err(|why| invalid(&why))?,
            aliases,
            note: parse_note(&note.unwrap_or_default()).map_err(|why| invalid(&why))?,
            disclose_tools: disclose_tools.unwrap_or_default(),
            gate,
            options,
            scorers,
        })
    }

    /// Says what the stage discloses, as `model register` does.
    pub(super) fn disclosure(&self) -> String {
        let Self { of, model, .. } = self;
        let tools = if self.disclose_tools { ", read and run the code of its tools" } else { "" };
        disclosure(&format!(
            "will be able to load the result of `{of}` and its base as model:{model}{tools}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_note_without_a_value_is_empty() {
        let keys = json!({"register": "m", "of": "sft", "note": null});
        assert_eq!(RegisterFile::read("keep", keys).unwrap().note, "");
    }
}
