//! The places of evaluations in the entries and pipelines of releases, for [`convert_evaluation`].

use fleetune_estimate::stored::evaluation::convert_evaluation;
use fleetune_shared::{StageSpec, StageWork};

use crate::state::{Command, StageStart};

/// Converts the evaluations that a command submits or begins.
pub(super) fn convert_in_command(command: &mut Command) {
    match command {
        Command::Submit { specs, .. } => specs.iter_mut().for_each(convert_evaluation),
        Command::StartPipeline { spec, .. } => convert_in_stages(&mut spec.stages),
        Command::BeginStage { start: StageStart::Job { spec }, .. } => convert_evaluation(spec),
        _ => {}
    }
}

/// Converts the evaluations among the stages of pipelines.
pub(in crate::state) fn convert_in_stages<'a>(stages: impl IntoIterator<Item = &'a mut StageSpec>) {
    for stage in stages {
        if let StageWork::Job { spec } = &mut stage.work {
            convert_evaluation(spec);
        }
    }
}
