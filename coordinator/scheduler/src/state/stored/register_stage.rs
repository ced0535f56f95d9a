//! The stage that registers a result, as version 0.8.0 kept it: apart from the stages of its pipeline.

use std::collections::BTreeMap;

use fleetune_shared::pipeline::RegisterSpec;
use fleetune_shared::registry::{Alias, ModelName};
use fleetune_shared::{StageNeed, StageSpec, StageWork};
use serde::Deserialize;

use crate::state::{Pipeline, RegisterEnd, Stage};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RegisterStage {
    name: String,
    /// Index of the stage whose result is registered.
    pub(super) of: u32,
    model: ModelName,
    aliases: Vec<Alias>,
    note: String,
}

/// The stage in a snapshot.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::state) struct StoredRegisterStage {
    spec: RegisterStage,
    /// `None` until it has run.
    end: Option<RegisterEnd>,
}

impl RegisterStage {
    pub(super) fn into_stage(self) -> StageSpec {
        let Self { name, of, model, aliases, note } = self;
        let work = StageWork::Register {
            spec: RegisterSpec {
                model,
                aliases,
                note,
                gate: None,
                goal: None,
                disclose_tools: false,
            },
        };
        StageSpec { name, needs: vec![StageNeed { stage: of, role: None }], work }
    }
}

/// Makes each of a snapshot's `stages` the last one of the pipeline under whose name it is stored.
pub(in crate::state) fn add_register_stages(
    pipelines: &mut BTreeMap<String, Pipeline>,
    mut stages: BTreeMap<String, StoredRegisterStage>,
) {
    for (name, pipeline) in pipelines {
        let Some(StoredRegisterStage { spec, end }) = stages.remove(name) else { continue };
        pipeline.spec.stages.push(spec.into_stage());
        let ended = |end| Stage::Registration { end, promotions: Vec::new() };
        pipeline.stages.push(end.map_or(Stage::Waiting, ended));
    }
}
