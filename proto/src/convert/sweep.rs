//! Conversions of sweeps.

use fleetune_shared::recipe::{RecipeKeys, SweepGoal, SweepStrategy};
use fleetune_shared::sweep::recipe_of_sweep;
use fleetune_shared::{
    RungResult, SweepChange, SweepInputs, SweepPhase, SweepSpec, SweepView, TrialView,
};

use super::job::{model_from_json, model_to_json};
use super::{ConvertError, Field, convert_struct, enumeration, list, printable, text};
use crate::v1;

super::convert_enum!(SweepPhase, SweepPhase, Running, Paused, Ended, Cancelled);
super::convert_enum!(SweepStrategy, SweepStrategy, Grid, Random, Asha, Hyperband, Tpe, Pbt);

impl From<SweepSpec> for v1::SweepSpec {
    fn from(spec: SweepSpec) -> Self {
        Self {
            recipe_json: serde_json::to_string(&recipe_of_sweep(&spec)).unwrap_or_default(),
            name: spec.name,
            user: Some(spec.user).filter(|user| !user.is_empty()),
            inputs: spec.inputs.into_iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::SweepSpec> for SweepSpec {
    type Error = ConvertError;
    fn try_from(spec: v1::SweepSpec) -> Result<Self, ConvertError> {
        let refused = |error| format!("is refused: {error}");
        let recipe = RecipeKeys::read(&spec.recipe_json)
            .map_err(|error| ConvertError::new(refused(error)))
            .and_then(|recipe| {
                let checked = recipe.check_received();
                checked.map_err(|error| ConvertError::forbidden(refused(error)))?;
                recipe.to_released().map_err(|error| ConvertError::new(refused(error)))
            });
        Ok(Self {
            name: text("name", spec.name)?,
            user: spec.user.map(|user| text("user", user)).transpose()?.unwrap_or_default(),
            recipe: recipe.field("recipe_json")?,
            inputs: list("inputs", spec.inputs)?,
            dtype_for: None,
        })
    }
}

impl From<SweepInputs> for v1::SweepInputs {
    fn from(inputs: SweepInputs) -> Self {
        let values = inputs.values.into_iter().map(|(key, value)| (key, value.to_string()));
        Self {
            values: values.collect(),
            files: inputs.files.into_iter().map(Into::into).collect(),
            model_json: model_to_json(&inputs.model),
        }
    }
}

impl TryFrom<v1::SweepInputs> for SweepInputs {
    type Error = ConvertError;
    fn try_from(inputs: v1::SweepInputs) -> Result<Self, ConvertError> {
        let value = |(key, json): (String, String)| {
            let value = serde_json::from_str(&json)
                .map_err(|error| ConvertError::new(format!("is not valid JSON: {error}")));
            Ok((key, value.field("values")?))
        };
        Ok(Self {
            values: inputs.values.into_iter().map(value).collect::<Result<_, ConvertError>>()?,
            files: list("files", inputs.files)?,
            model: model_from_json(&inputs.model_json).field("model_json")?,
        })
    }
}

impl From<SweepChange> for v1::change_sweep_request::Change {
    fn from(change: SweepChange) -> Self {
        match change {
            SweepChange::Pause => Self::Paused(true),
            SweepChange::Resume => Self::Paused(false),
            SweepChange::Cancel => Self::Cancel(true),
            SweepChange::Extend { trials } => Self::Extend(trials),
        }
    }
}

impl TryFrom<v1::change_sweep_request::Change> for SweepChange {
    type Error = ConvertError;
    fn try_from(change: v1::change_sweep_request::Change) -> Result<Self, ConvertError> {
        use v1::change_sweep_request::Change;
        match change {
            Change::Paused(true) => Ok(Self::Pause),
            Change::Paused(false) => Ok(Self::Resume),
            Change::Cancel(true) => Ok(Self::Cancel),
            Change::Cancel(false) => Err(ConvertError::new("is false")).field("cancel"),
            Change::Extend(trials) => Ok(Self::Extend { trials }),
        }
    }
}

impl From<SweepView> for v1::Sweep {
    fn from(sweep: SweepView) -> Self {
        let importance = |(key, part)| v1::Importance { key, part };
        Self {
            name: sweep.name,
            user: sweep.user,
            phase: v1::SweepPhase::from(sweep.phase).into(),
            note: sweep.note,
            submitted_ms: sweep.submitted_ms,
            ended_ms: sweep.ended_ms,
            strategy: v1::SweepStrategy::from(sweep.strategy).into(),
            metric: sweep.metric,
            maximize: sweep.goal == SweepGoal::Maximize,
            trials_max: sweep.trials_max,
            rungs: sweep.rungs,
            gpu_ms: sweep.gpu_ms,
            trials: sweep.trials.into_iter().map(Into::into).collect(),
            importance: sweep.importance.into_iter().map(importance).collect(),
        }
    }
}

impl TryFrom<v1::Sweep> for SweepView {
    type Error = ConvertError;
    fn try_from(sweep: v1::Sweep) -> Result<Self, ConvertError> {
        let goal = if sweep.maximize { SweepGoal::Maximize } else { SweepGoal::Minimize };
        Ok(Self {
            name: printable("name", sweep.name)?,
            user: printable("user", sweep.user)?,
            phase: enumeration::<v1::SweepPhase, _>("phase", sweep.phase)?,
            note: sweep.note,
            submitted_ms: sweep.submitted_ms,
            ended_ms: sweep.ended_ms,
            strategy: enumeration::<v1::SweepStrategy, _>("strategy", sweep.strategy)?,
            metric: printable("metric", sweep.metric)?,
            goal,
            trials_max: sweep.trials_max,
            rungs: sweep.rungs,
            gpu_ms: sweep.gpu_ms,
            trials: sweep.trials.into_iter().map(Into::into).collect(),
            importance: sweep.importance.into_iter().map(|it| (it.key, it.part)).collect(),
        })
    }
}

convert_struct! { infallible RungResult, RungResult: rung, step, value, eval_loss }
convert_struct! { infallible TrialView, Trial: job, values, results, excluded }
