//! The stage with which a pipeline registers its result.
//!
//! One entry changes the registry and ends the stage. A new leader therefore finds both or neither,
//! and a stop that reaches the log first prevents both. `crate::pipeline::registration` says when the
//! stage is due.

use fleetune_shared::RequestId;
use fleetune_shared::pipeline::RegisterSpec;
use fleetune_shared::registry::ModelVersion;
use serde::{Deserialize, Serialize};

use super::effect::{Outcome, done};
use super::registry::change::{Editor, RegistryChange};
use super::{Effect, Refusal, RegisterEnd, Stage, State};

/// Outcome of the leader's attempt to register the result of a pipeline.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum StageVersion {
    /// A version whose files are on a majority.
    Ready {
        /// The version.
        version: Box<ModelVersion>,
        /// The pipeline's user.
        editor: Editor,
    },
    /// Reason why there is none, for users.
    Refused(String),
}

impl State {
    pub(super) fn end_register_stage(&mut self, name: &str, result: StageVersion) -> Outcome {
        let pipeline = self.unstopped_pipeline(name)?;
        let (Some((_, spec)), None) = (pipeline.spec.register_stage(), pipeline.register_end())
        else {
            return Err(Refusal::pipeline(name, "has nothing left to register".into()));
        };
        let (spec, index) = (spec.clone(), pipeline.spec.working_stages().len() as u32);
        let request = RequestId(format!("pipeline/{name}/{}", pipeline.request.0));
        let end = match result {
            StageVersion::Ready { version, editor } => self
                .register_unless_equal(request, &spec, version, editor)
                .unwrap_or_else(RegisterEnd::Refused),
            StageVersion::Refused(why) => RegisterEnd::Refused(why),
        };
        self.set_stage(name, index, Stage::Registration { end });
        done(vec![Effect::Replan])
    }

    /// Adds a version, or moves the aliases to an equal one. The state compares them, and not the
    /// leader, because the same weights may be registered between a decision and its entry.
    fn register_unless_equal(
        &mut self,
        request: RequestId,
        stage: &RegisterSpec,
        version: Box<ModelVersion>,
        editor: Editor,
    ) -> Result<RegisterEnd, String> {
        let (name, aliases, now_ms) = (stage.model.clone(), stage.aliases.clone(), self.clock_ms);
        if let Ok(model) = self.registry.model(&name)
            && let Some(number) = model.equal_version(&version.weights, u64::MAX)
        {
            editor.require_own(&name, model)?;
            self.registry =
                aliases.into_iter().try_fold(self.registry.clone(), |next, alias| {
                    let (name, number, editor) = (name.clone(), Some(number), editor.clone());
                    next.changed(RegistryChange::SetAlias { name, alias, number, editor }, now_ms)
                })?;
            return Ok(RegisterEnd::Equal(number));
        }
        let change = RegistryChange::Register { request, name, version, aliases, editor };
        self.registry = self.registry.changed(change, now_ms)?;
        Ok(RegisterEnd::Added(self.registry.model(&stage.model)?.newest_number()))
    }
}
