//! Orders of agents up to version 0.8.0. Such an agent starts this program once an upgrade has replaced its file.

use fleetune_compute::{EngineError, Result};
use fleetune_shared::EvalOrder;
use fleetune_shared::inputs::stored::NO_BASE_FILE;
use fleetune_shared::recipe::defaults::Edition;

/// Returns whether an evaluation skips its base, and its edition, given what its order has `stated`.
pub(super) fn settings(stated: (bool, Edition), order: &EvalOrder) -> Result<(bool, Edition)> {
    if stated.1 != Edition::unstated() {
        return Ok(stated);
    }
    let Some(adapter) = &order.adapter else { return Ok((false, Edition::FIRST)) };
    let marker = adapter.join(NO_BASE_FILE);
    let no_base = marker.try_exists().map_err(|error| EngineError::io(&marker, error))?;
    Ok((no_base, Edition::FIRST))
}
