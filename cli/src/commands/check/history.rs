//! `fleetune estimate --history`.

use crate::Failure;
use crate::context::Context;
use crate::output::CalibrationReport;

/// Shows how accurate the fleet's estimates were, and the corrections learned from earlier runs.
pub(crate) async fn show(context: &Context) -> Result<(), Failure> {
    let history = context.client()?.history().await?;
    context.output.show(&CalibrationReport(&history))
}
