//! The stage of a pipeline's file that registers a result.

use fleetune_shared::recipe::OneOrMany;
use fleetune_shared::registry::{Alias, ModelName};
use serde::Deserialize;
use serde_json::Value;

use crate::commands::options::annotation::parse_note;
use crate::output::disclosure;

/// Keys of the stage as written by a user.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RegisterKeys {
    register: String,
    of: String,
    alias: Option<OneOrMany>,
    #[serde(default)]
    note: String,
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
}

impl RegisterFile {
    /// Key that makes a stage one of this kind.
    pub(super) const KEY: &str = "register";
    /// Hint for a stage that cannot be read.
    pub(super) const FORM: &str =
        "write it as `{register: NAME, of: STAGE, alias: prod}`; it waits for all other stages";

    pub(super) fn read(name: &str, keys: Value) -> Result<Self, String> {
        let invalid = |why: &dyn std::fmt::Display| format!("stage `{name}`: {why}");
        let RegisterKeys { register, of, alias, note } =
            serde_json::from_value(keys).map_err(|why| invalid(&why))?;
        let aliases = alias.iter().flat_map(OneOrMany::to_vec).map(Alias::try_from);
        Ok(Self {
            name: name.to_owned(),
            of,
            model: register.parse().map_err(|why| invalid(&why))?,
            aliases: aliases.collect::<Result<_, _>>().map_err(|why| invalid(&why))?,
            note: parse_note(&note).map_err(|why| invalid(&why))?,
        })
    }

    /// Says what the stage discloses, as `model register` does.
    pub(super) fn disclosure(&self) -> String {
        let Self { of, model, .. } = self;
        disclosure(&format!(
            "will be able to load the result of `{of}` and its base as model:{model}"
        ))
    }
}
