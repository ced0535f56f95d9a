//! Conversions of pipelines.

use fleetune_shared::{
    PipelinePhase, PipelineSpec, PipelineView, StageNeed, StagePhase, StageSpec, StageView,
    StageWork,
};

use super::json::{from_json, to_json};
use super::{ConvertError, Field, convert_struct, list, required, text};
use crate::v1;

super::convert_enum!(PipelinePhase, PipelinePhase, Running, Succeeded, Failed, Cancelled);
super::convert_enum!(StagePhase, StagePhase, Waiting, Running, Succeeded, Reused, Failed, Skipped);

impl From<PipelineSpec> for v1::PipelineSpec {
    fn from(spec: PipelineSpec) -> Self {
        Self {
            name: spec.name,
            user: Some(spec.user).filter(|user| !user.is_empty()),
            stages: spec.stages.into_iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::PipelineSpec> for PipelineSpec {
    type Error = ConvertError;
    fn try_from(spec: v1::PipelineSpec) -> Result<Self, ConvertError> {
        let stages: Vec<StageSpec> = list("stages", spec.stages)?;
        let is_later = |(index, stage): (usize, &StageSpec)| {
            stage.needs.iter().any(|need| need.stage as usize >= index)
        };
        if stages.iter().enumerate().any(is_later) {
            return Err(ConvertError::new("needs a later stage")).field("stages");
        }
        Ok(Self {
            name: text("name", spec.name)?,
            user: spec.user.map(|user| text("user", user)).transpose()?.unwrap_or_default(),
            stages,
        })
    }
}

impl From<StageSpec> for v1::StageSpec {
    fn from(stage: StageSpec) -> Self {
        Self {
            name: stage.name,
            needs: stage.needs.into_iter().map(Into::into).collect(),
            work: Some(match stage.work {
                StageWork::Job { spec } => v1::stage_spec::Work::Job((*spec).into()),
                StageWork::Sweep { spec } => v1::stage_spec::Work::Sweep((*spec).into()),
                StageWork::Register { spec } => v1::stage_spec::Work::Register(to_json(&spec)),
            }),
        }
    }
}

impl TryFrom<v1::StageSpec> for StageSpec {
    type Error = ConvertError;
    fn try_from(stage: v1::StageSpec) -> Result<Self, ConvertError> {
        Ok(Self {
            name: text("name", stage.name)?,
            needs: list("needs", stage.needs)?,
            work: match stage.work {
                Some(v1::stage_spec::Work::Job(spec)) => {
                    StageWork::Job { spec: Box::new(required("job", Some(spec))?) }
                }
                Some(v1::stage_spec::Work::Sweep(spec)) => {
                    StageWork::Sweep { spec: Box::new(required("sweep", Some(spec))?) }
                }
                Some(v1::stage_spec::Work::Register(spec)) => {
                    StageWork::Register { spec: from_json(&spec).field("register")? }
                }
                None => return Err(ConvertError::new("is missing")).field("work"),
            },
        })
    }
}

convert_struct! { StageNeed, StageNeed: stage, role }
convert_struct! { StageView, Stage: name, needs, phase, job, sweep, message }
convert_struct! { PipelineView, Pipeline: name, user, phase, submitted_ms, ended_ms, stages }
