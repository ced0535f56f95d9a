//! Place of a bookable GPU, in the metadata of its agent's session.

use fleetune_shared::internal::{GpuLocation, LentHours};
use tonic::metadata::{BinaryMetadataValue, MetadataMap};

/// Header with a [`GpuLocation`] as JSON.
const HEADER: &str = "fleetune-gpu-location-bin";
/// Further key of that JSON, with [`LentHours`]. Version 0.5.0 neither sends nor reads it.
const HOURS: &str = "hours";

/// Adds a location to a request, with the owner's hours if those are limited.
pub fn set_gpu_location(
    metadata: &mut MetadataMap,
    location: &GpuLocation,
    hours: Option<&LentHours>,
) {
    let mut json = serde_json::json!(location);
    if let Some(hours) = hours {
        json[HOURS] = serde_json::json!(hours);
    }
    let json = json.to_string();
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

/// Returns the owner's hours in a request, if it has any.
///
/// # Errors
/// If the header or its hours are malformed.
pub fn lent_hours_of(metadata: &MetadataMap) -> Result<Option<LentHours>, String> {
    let Some(value) = metadata.get_bin(HEADER) else { return Ok(None) };
    let json = value.to_bytes().map_err(|error| format!("{HEADER}: {error}"))?;
    serde_json::from_slice::<serde_json::Value>(&json)
        .and_then(|json| serde_json::from_value(json[HOURS].clone()))
        .map_err(|error| format!("{HEADER}: {error}"))
}
