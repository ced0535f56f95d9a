//! The stage with which a pipeline registers its result.
//!
//! One entry changes the registry and ends the stage. A new leader therefore finds both or neither,
//! and a stop that reaches the log first prevents both. `crate::pipeline::registration` says when the
//! stage is due.

use fleetune_shared::RequestId;
use fleetune_shared::pipeline::RegisterSpec;
use fleetune_shared::registry::{GateDecision, ModelVersion, Promotion, PromotionOutcome};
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
        /// The leader's findings about each alias of the stage.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        decisions: Vec<GateDecision>,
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
        let registered = match result {
            StageVersion::Ready { version, editor, decisions } => {
                self.register_and_promote(request, spec, (version, editor), decisions)
            }
            StageVersion::Refused(why) => Err(why),
        };
        let (end, promotions) =
            registered.unwrap_or_else(|why| (RegisterEnd::Refused(why), Vec::new()));
        self.set_stage(name, index, Stage::Registration { end, promotions });
        done(vec![Effect::Replan])
    }

    /// Adds a version unless an equal one exists, and moves the aliases that the decisions allow. The state
    /// compares the versions, and not the leader, because the same weights may be registered between a
    /// decision and its entry. An error changes nothing.
    fn register_and_promote(
        &mut self,
        request: RequestId,
        RegisterSpec { model: name, aliases, .. }: RegisterSpec,
        (version, editor): (Box<ModelVersion>, Editor),
        decisions: Vec<GateDecision>,
    ) -> Result<(RegisterEnd, Vec<Promotion>), String> {
        let (mut next, now_ms) = (self.registry.clone(), self.clock_ms);
        let discloses = |it: &ModelVersion| it.tools.as_ref().is_some_and(|it| it.is_disclosed);
        let (end, number) = if let Ok(model) = self.registry.model(&name)
            && let Some(number) = model.equal_version(&version.weights, u64::MAX)
            // A version with private tools cannot stand in for one that discloses them.
            && (!discloses(&version) || model.versions().any(|(at, it)| at == number && discloses(it)))
        {
            editor.require_own(&name, model)?;
            (RegisterEnd::Equal(number), number)
        } else {
            let change = RegistryChange::Register {
                request,
                name: name.clone(),
                version,
                aliases: Vec::new(),
                editor: editor.clone(),
            };
            next = next.changed(change, now_ms)?;
            let number = next.model(&name)?.newest_number();
            (RegisterEnd::Added(number), number)
        };
        // An entry of version 0.8.0 has no decisions.
        for alias in aliases.into_iter().filter(|_| decisions.is_empty()) {
            let (name, number, editor) = (name.clone(), Some(number), editor.clone());
            next =
                next.changed(RegistryChange::SetAlias { name, alias, number, editor }, now_ms)?;
        }
        let mut promotions = Vec::new();
        for decision in decisions {
            let promotion = next.promotion(&name, number, decision.clone());
            if promotion.outcome == PromotionOutcome::Promoted {
                let (name, decision, editor) = (name.clone(), Box::new(decision), editor.clone());
                let change = RegistryChange::Promote { name, number, decision, editor };
                next = next.changed(change, now_ms)?;
            }
            promotions.push(promotion);
        }
        self.registry = next;
        Ok((end, promotions))
    }
}
