//! Models that are being served. Removals and retention keep them.

use std::collections::BTreeMap;

use fleetune_shared::JobId;

use super::model::ModelOrigin;
use super::target::{Base, weights_of};
use crate::state::registry::Registry;
use crate::state::{Job, State};

/// Recent requests for models, as the leader knows them. The log has nothing about requests.
#[derive(Clone, Debug, Default)]
pub struct ModelsInUse {
    /// Time since the last request for each model that has had one; 0 during a request.
    pub idle_ms: BTreeMap<ModelOrigin, u64>,
    /// Time after a request for which its model counts as being served.
    pub idle_ms_max: u64,
    /// Last job before this leader, while its predecessor's requests may still count. A server up
    /// to that number may have answered with any model of its base.
    pub inherited_up_to: Option<JobId>,
}

impl ModelsInUse {
    /// Returns whether a model is being served, or may be.
    #[must_use]
    pub fn is_served(&self, state: &State, model: &ModelOrigin) -> bool {
        self.idle_ms.get(model).is_some_and(|ms| *ms <= self.idle_ms_max)
            || self.has_inherited_server(state, model)
    }

    fn has_inherited_server(&self, state: &State, model: &ModelOrigin) -> bool {
        let Some(last) = self.inherited_up_to else { return false };
        let has_base = |server: &Job| {
            base_of(state, model).is_some_and(|base| base.is_loaded_by(&server.spec))
        };
        state.servers().filter(|server| server.id <= last && !server.is_final()).any(has_base)
    }
}

/// Returns the base that a server loads for a model; `None` if there is nothing to serve.
fn base_of(state: &State, model: &ModelOrigin) -> Option<Base> {
    match model {
        ModelOrigin::Job(id) => Some(weights_of(state, state.job(*id)?, None).ok()?.base),
        ModelOrigin::Version(id) => {
            let (_, version) = Registry::of(state).find(&id.clone().into()).ok()?;
            Some(Base::of_version(&version.weights))
        }
    }
}
