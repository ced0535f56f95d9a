//! Changes of the registry in the log.
//!
//! The owner of a name is checked here as well as by the leader, because two users can register a new
//! name at the same time.

use std::collections::BTreeSet;

use fleetune_shared::RequestId;
use fleetune_shared::registry::{
    Alias, GateDecision, GateTest, ModelName, ModelRef, ModelVersion, PromotionOutcome, TestScores,
    VersionChoice, VersionId,
};
use serde::{Deserialize, Serialize};

use super::Registry;
use super::model::{RegisteredModel, StoredVersion};
use crate::state::effect::{Outcome, done};
use crate::state::{Refusal, State};

// Members apply these limits to entries of the log, so other values need a new protocol number.
/// Most names of models, with the names whose versions were all removed.
pub const MODELS_MAX: usize = 10_000;
/// Most versions of one model.
pub const VERSIONS_PER_MODEL_MAX: usize = 1_000;
/// Most aliases of one model.
pub const ALIASES_PER_MODEL_MAX: usize = 50;

/// User who changes the registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Editor {
    /// Name; empty if unknown.
    pub user: String,
    /// Whether the user may change the models of others.
    pub is_admin: bool,
    /// Whether a name without versions keeps its owner. In entries without this key, the editor takes it.
    #[serde(default)]
    pub keeps_owner: bool,
}

/// Change of the registry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum RegistryChange {
    /// Adds the next version of a model, unless the same request has done so.
    Register {
        /// The request.
        request: RequestId,
        /// Name of the model.
        name: ModelName,
        /// The version. Its time becomes that of the state.
        version: Box<ModelVersion>,
        /// Aliases that move to the version.
        aliases: Vec<Alias>,
        /// Sender of the request.
        editor: Editor,
    },
    /// Moves or removes an alias.
    SetAlias {
        /// Name of the model.
        name: ModelName,
        /// The alias.
        alias: Alias,
        /// Number of its new version; `None` removes the alias.
        number: Option<u64>,
        /// Sender of the request.
        editor: Editor,
    },
    /// Moves an alias through its gate. It is refused unless the alias still stands for the tested version.
    Promote {
        /// Name of the model.
        name: ModelName,
        /// Number of the candidate.
        number: u64,
        /// The leader's findings.
        decision: Box<GateDecision>,
        /// Sender of the request.
        editor: Editor,
    },
    /// Removes all these versions, or none.
    Remove {
        /// The versions.
        versions: Vec<VersionId>,
        /// Sender of the request.
        editor: Editor,
    },
    /// Gives a name another owner. The leader checks that an admin asks for it.
    Transfer {
        /// Name of the model, which need not have versions.
        name: ModelName,
        /// The new owner.
        owner: String,
    },
    /// Replaces the test scores of a version. The leader chooses them, since that rule may change.
    SetTests {
        /// The version.
        to: VersionId,
        /// The scores.
        tests: Vec<TestScores>,
    },
    /// Takes a model from the files of a lost database, unless the state has a later copy. A large
    /// model comes in [parts](RegisteredModel::parts).
    Recover {
        /// Name of the model.
        name: ModelName,
        /// The model.
        record: Box<RegisteredModel>,
    },
    /// Keeps all later versions from the numbers that a lost history may have given.
    SkipNumbers {
        /// The highest of them.
        up_to: u64,
    },
}

impl Editor {
    /// Returns whether the editor may change a model.
    #[must_use]
    pub fn may_change(&self, model: &RegisteredModel) -> bool {
        self.is_admin || self.takes(model) || model.owner == self.user
    }

    fn takes(&self, model: &RegisteredModel) -> bool {
        model.is_empty() && !self.keeps_owner
    }

    /// Returns an error unless the editor may change a model.
    ///
    /// # Errors
    /// A message for users that names the owner.
    pub fn require_own(&self, name: &ModelName, model: &RegisteredModel) -> Result<(), String> {
        match model.owner.as_str() {
            _ if self.may_change(model) => Ok(()),
            "" => Err(format!("model `{name}` belongs to no user; only admins can change it")),
            owner => Err(format!(
                "model `{name}` belongs to `{owner}`; only `{owner}` and admins can change it"
            )),
        }
    }

    /// Checks that the editor may add a version to a model.
    ///
    /// # Errors
    /// As [`Self::require_own`], with the advice for a name that is taken.
    pub fn require_own_to_register(
        &self,
        name: &ModelName,
        model: &RegisteredModel,
    ) -> Result<(), String> {
        self.require_own(name, model)
            .map_err(|why| why + ", so choose another name, or ask an admin to transfer this one")
    }
}

impl State {
    pub(in crate::state) fn change_registry(&mut self, change: RegistryChange) -> Outcome {
        self.registry = self.registry.changed(change, self.clock_ms).map_err(Refusal::Limit)?;
        self.timeline.versions_lost = self.registry.numbers_lost;
        done(Vec::new())
    }
}

impl Registry {
    /// Returns the registry after a change at the time `now_ms`.
    ///
    /// # Errors
    /// A message for users if the change is refused.
    pub fn changed(&self, change: RegistryChange, now_ms: u64) -> Result<Self, String> {
        let mut next = self.clone();
        match change {
            RegistryChange::Register { request, name, version, aliases, editor } => {
                let version = ModelVersion { created_ms: now_ms, ..*version };
                next.register(&name, StoredVersion { request, version }, aliases, &editor)?;
            }
            RegistryChange::SetAlias { name, alias, number, editor } => {
                next.set_alias(&name, (alias, number), Vec::new(), &editor, now_ms)?;
            }
            RegistryChange::Promote { name, number, decision, editor } => {
                let promotion = self.promotion(&name, number, *decision);
                if promotion.outcome != PromotionOutcome::Promoted {
                    return Err(promotion.summary());
                }
                let moved = (promotion.alias, Some(number));
                next.set_alias(&name, moved, promotion.tests, &editor, now_ms)?;
            }
            RegistryChange::Remove { versions, editor } => {
                versions.iter().try_for_each(|id| next.remove(id, &editor))?;
            }
            RegistryChange::Transfer { name, owner } => {
                if self.named(&name).is_none() {
                    self.model(&name)?;
                }
                next.edit(&name).owner = owner;
            }
            RegistryChange::SetTests { to, tests } => next.set_tests(&to, tests)?,
            RegistryChange::Recover { name, record } => {
                next.models.entry(name).or_default().recover(*record);
            }
            RegistryChange::SkipNumbers { up_to } => {
                next.numbers_lost = self.numbers_lost.max(up_to);
            }
        }
        Ok(next)
    }

    /// Checks that an editor can add a version with these aliases to a model.
    ///
    /// # Errors
    /// A message for users about the owner or a limit.
    pub fn require_registrable(
        &self,
        name: &ModelName,
        aliases: &[Alias],
        editor: &Editor,
    ) -> Result<(), String> {
        let model = self.named(name);
        match model {
            Some(model) => editor.require_own_to_register(name, model)?,
            None if self.models.len() >= MODELS_MAX => {
                return Err(format!(
                    "the fleet has used {MODELS_MAX} names of models, which is the limit; add a \
                     version to one of your models, or ask an admin to transfer a name"
                ));
            }
            None => {}
        }
        if model.is_some_and(|model| model.count() >= VERSIONS_PER_MODEL_MAX) {
            return Err(format!(
                "model `{name}` has {VERSIONS_PER_MODEL_MAX} versions, which is the limit; `fleetune \
                 model remove {name}@NUMBER` removes one"
            ));
        }
        let known = model.into_iter().flat_map(|model| model.aliases.keys());
        require_few_aliases(name, BTreeSet::from_iter(known.chain(aliases)).len())
    }

    /// Returns a model for a change, which is counted.
    fn edit(&mut self, name: &ModelName) -> &mut RegisteredModel {
        let model = self.models.entry(name.clone()).or_default();
        model.changes += 1;
        model
    }

    fn register(
        &mut self,
        name: &ModelName,
        stored: StoredVersion,
        aliases: Vec<Alias>,
        editor: &Editor,
    ) -> Result<(), String> {
        let known = self.named(name);
        if known.is_some_and(|model| model.registered_by(&stored.request).is_some()) {
            return Ok(());
        }
        self.require_registrable(name, &aliases, editor)?;
        let takes_name = known.is_none_or(|model| editor.takes(model));
        let numbers_lost = self.numbers_lost;
        let model = self.edit(name);
        if takes_name {
            model.owner.clone_from(&editor.user);
        }
        model.last_number = model.last_number.max(numbers_lost) + 1;
        let (number, now_ms) = (model.last_number, stored.version.created_ms);
        model.versions.insert(number, stored.into());
        let mut moves = aliases.into_iter().map(|alias| (alias, Some(number)));
        moves.try_for_each(|moved| self.set_alias(name, moved, Vec::new(), editor, now_ms))
    }

    fn set_alias(
        &mut self,
        name: &ModelName,
        (alias, number): (Alias, Option<u64>),
        tests: Vec<GateTest>,
        editor: &Editor,
        now_ms: u64,
    ) -> Result<(), String> {
        editor.require_own(name, self.model(name)?)?;
        // A removal needs the alias, and a move needs the version.
        let choice =
            number.map_or_else(|| VersionChoice::Alias(alias.clone()), VersionChoice::Number);
        self.find(&ModelRef { name: name.clone(), choice: Some(choice) })?;
        let model = self.edit(name);
        model.move_alias((alias, number), tests, &editor.user, now_ms);
        require_few_aliases(name, model.aliases.len())
    }

    fn remove(&mut self, id: &VersionId, editor: &Editor) -> Result<(), String> {
        let VersionId { name, number } = id;
        editor.require_own(name, self.model(name)?)?;
        self.find(&id.clone().into())?;
        let model = self.edit(name);
        if let Some(alias) = model.aliases_of(*number).first() {
            return Err(format!(
                "{id} has the alias `{alias}`, nothing was removed; move the alias to another \
                 version, or remove it with `fleetune model alias {name} {alias} --remove`"
            ));
        }
        model.versions.remove(number);
        if model.is_empty() {
            model.history.clear();
        }
        Ok(())
    }

    fn set_tests(&mut self, to: &VersionId, tests: Vec<TestScores>) -> Result<(), String> {
        self.find(&to.clone().into())?;
        if let Some(stored) = self.edit(&to.name).versions.get_mut(&to.number) {
            stored.version.tests = tests;
        }
        Ok(())
    }
}

fn require_few_aliases(name: &ModelName, count: usize) -> Result<(), String> {
    if count > ALIASES_PER_MODEL_MAX {
        return Err(format!(
            "a model has at most {ALIASES_PER_MODEL_MAX} aliases; `fleetune model alias {name} ALIAS \
             --remove` removes one"
        ));
    }
    Ok(())
}
