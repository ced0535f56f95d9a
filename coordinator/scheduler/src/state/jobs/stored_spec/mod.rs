//! Specification of a job in the state. A whole [`JobSpec`] takes about 8 KiB, and most of it is the
//! same in many jobs.
//!
//! ```text
//!   JobSpec ──▶ own part:    name, user, priority, sweep, seed, learning rate, …   in each job
//!           └─▶ common part: the rest of the recipe, inputs, model, estimates      stored once
//! ```

mod common;
mod own_keys;
mod shared_values;

use std::collections::BTreeMap;
use std::sync::Arc;

use fleetune_estimate::stored::evaluation::convert_evaluation;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::recipe::Duration;
use fleetune_shared::registry::names_stored_weights;
use fleetune_shared::{InputRole, JobSpec, Recipe, Work};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub(in crate::state) use common::{Common, Commons};
pub(in crate::state) use own_keys::OwnKeys;

/// Specification that shares its large parts with similar jobs. Its JSON is that of a [`JobSpec`].
#[derive(Clone, Debug, PartialEq)]
pub struct StoredSpec {
    /// See [`JobSpec::name`].
    pub name: String,
    /// See [`JobSpec::priority`].
    pub priority: i32,
    /// See [`JobSpec::user`].
    pub user: String,
    /// See [`JobSpec::sweep`].
    pub sweep: Option<String>,
    /// See [`JobSpec::sweep_keys`].
    pub sweep_keys: BTreeMap<String, String>,
    recipe: OwnKeys,
    pub(in crate::state) common: Arc<Common>,
}

/// Own part of a specification in a snapshot.
#[derive(Serialize, Deserialize)]
pub(in crate::state) struct OwnPart {
    /// Position of its common part among those of the snapshot.
    pub(in crate::state) common: usize,
    name: String,
    priority: i32,
    user: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sweep: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    sweep_keys: BTreeMap<String, String>,
    recipe: OwnKeys,
}

impl StoredSpec {
    /// Returns the whole specification.
    #[must_use]
    pub fn to_spec(&self) -> JobSpec {
        let common = &self.common.spec;
        JobSpec {
            name: self.name.clone(),
            priority: self.priority,
            user: self.user.clone(),
            sweep: self.sweep.clone(),
            sweep_keys: self.sweep_keys.clone(),
            work: self.to_work(),
            inputs: common.inputs.clone(),
            model: common.model.clone(),
            estimates: common.estimates.clone(),
        }
    }

    /// Returns the work with the job's own recipe.
    #[must_use]
    pub fn to_work(&self) -> Work {
        match self.to_recipe() {
            Some(recipe) => Work::Train { recipe: Box::new(recipe) },
            None => self.common.spec.work.clone(),
        }
    }

    /// Returns the job's own recipe; `None` for other work than training.
    #[must_use]
    pub fn to_recipe(&self) -> Option<Recipe> {
        self.common.spec.recipe().map(|common| self.recipe.join(common))
    }

    /// Returns the part that similar jobs share. Its work needs the same memory and time as the job's,
    /// but its recipe has placeholders for name, seed, learning rate and similar hyperparameters.
    #[must_use]
    pub fn common(&self) -> &JobSpec {
        &self.common.spec
    }

    /// Returns the epochs of a training whose length they decide.
    pub(crate) fn epochs(&self) -> Option<f64> {
        let Duration::Epochs(common) = self.common.spec.recipe()?.duration else { return None };
        Some(self.recipe.epochs().unwrap_or(common))
    }

    /// Returns the main score of a training.
    pub(crate) fn main_score(&self) -> Option<MainScore> {
        let recipe = self.common.spec.recipe().filter(|it| it.kind().trains())?;
        Some(MainScore::of_training(&recipe.evaluation.best.metric))
    }

    /// Returns the role and the name of the weights that a training continues: its `init_adapter`, or
    /// else a model that it names as a result in the fleet.
    pub(crate) fn continued_weights(&self) -> Option<(InputRole, &str)> {
        let recipe = self.common.spec.recipe()?;
        match &recipe.keys().init_adapter {
            Some(name) => Some((InputRole::Adapter, name.as_str())),
            None => names_stored_weights(&recipe.model)
                .then_some((InputRole::Model, recipe.model.as_str())),
        }
    }

    /// Returns the own part for a snapshot that has the common part at this position.
    pub(in crate::state) fn into_own(self, common: usize) -> OwnPart {
        let Self { name, priority, user, sweep, sweep_keys, recipe, .. } = self;
        OwnPart { common, name, priority, user, sweep, sweep_keys, recipe }
    }

    /// Joins the parts from a snapshot.
    pub(in crate::state) fn join(own: OwnPart, common: Arc<Common>) -> Self {
        let OwnPart { name, priority, user, sweep, sweep_keys, recipe, common: _ } = own;
        Self { name, priority, user, sweep, sweep_keys, recipe, common }
    }
}

impl From<JobSpec> for StoredSpec {
    fn from(mut spec: JobSpec) -> Self {
        use std::mem::take;
        Self {
            name: take(&mut spec.name),
            priority: take(&mut spec.priority),
            user: take(&mut spec.user),
            sweep: take(&mut spec.sweep),
            sweep_keys: take(&mut spec.sweep_keys),
            recipe: match &mut spec.work {
                Work::Train { recipe } => OwnKeys::take_from(recipe),
                Work::Merge(_) | Work::Eval(_) | Work::Serve(_) => OwnKeys::default(),
            },
            common: Common::new(spec),
        }
    }
}

impl Serialize for StoredSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_spec().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for StoredSpec {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let mut spec = JobSpec::deserialize(from)?;
        convert_evaluation(&mut spec);
        Ok(spec.into())
    }
}
