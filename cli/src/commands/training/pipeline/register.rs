//! The stage of a pipeline's file that registers a result.

use fleetune_shared::ArtifactKind;
use fleetune_shared::internal::registry::{Alias, ModelName, RegisterStage};
use fleetune_shared::recipe::OneOrMany;
use serde::Deserialize;
use serde_json::Value;

use super::file::refused;
use super::stage::PlannedStage;
use crate::Failure;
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
    of: String,
    model: ModelName,
    aliases: Vec<Alias>,
    note: String,
}

impl RegisterFile {
    /// Key that makes a stage one of this kind.
    pub(super) const KEY: &str = "register";

    pub(super) fn read(name: &str, keys: Value) -> Result<Self, Failure> {
        let invalid = |why: &dyn std::fmt::Display| {
            refused(format!("stage `{name}`: {why}")).hint(
                "write it as `{register: NAME, of: STAGE, alias: prod}`; it waits for all other stages",
            )
        };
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

    /// Returns the stage as it follows all `others`.
    pub(super) fn after(&self, others: &[PlannedStage]) -> Result<RegisterStage, Failure> {
        let Self { name, of, model, aliases, note } = self;
        let invalid = |why: String| refused(format!("stage `{name}`: {why}"));
        let found = (0..).zip(others).find(|(_, stage)| stage.written_name == *of);
        let (index, source) =
            found.ok_or_else(|| invalid(format!("no other stage is named `{of}`")))?;
        if source.makes_rows()
            || !matches!(source.result.kind, ArtifactKind::Adapter | ArtifactKind::Model)
        {
            return Err(invalid(format!(
                "`{of}` has no weights to register, expected a training, a sweep or a merge"
            )));
        }
        let (name, model) = (name.clone(), model.clone());
        Ok(RegisterStage { name, of: index, model, aliases: aliases.clone(), note: note.clone() })
    }

    /// Says what the stage discloses, as `model register` does.
    pub(super) fn disclosure(&self) -> String {
        let Self { of, model, .. } = self;
        disclosure(&format!(
            "will be able to load the result of `{of}` and its base as model:{model}"
        ))
    }
}
