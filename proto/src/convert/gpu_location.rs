//! Place of a bookable GPU, in the metadata of its agent's session.

use fleetune_shared::booking::GpuLocation;
use tonic::metadata::{BinaryMetadataValue, MetadataMap};

/// Header with a [`GpuLocation`] as JSON.
const HEADER: &str = "fleetune-gpu-location-bin";

/// Adds a location to a request.
pub fn set_gpu_location(metadata: &mut MetadataMap, location: &GpuLocation) {
    let json = serde_json::json!(location).to_string();
    metadata.insert_bin(HEADER, BinaryMetadataValue::from_bytes(json.as_bytes()));
}

/// Returns the location in a request, if it has one.
///
/// # Errors
/// If the header has no location with plain names.
pub fn gpu_location_of(metadata: &MetadataMap) -> Result<Option<GpuLocation>, String> {
    let Some(value) = metadata.get_bin(HEADER) else { return Ok(None) };
    let json = value.to_bytes().map_err(|error| format!("{HEADER}: {error}"))?;
    let location: GpuLocation =
        serde_json::from_slice(&json).map_err(|error| format!("{HEADER}: {error}"))?;
    if !location.is_plain() {
        return Err(format!("{HEADER}: expected names of at most 255 letters, digits or `-_.:/`"));
    }
    Ok(Some(location))
}
