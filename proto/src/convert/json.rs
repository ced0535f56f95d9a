//! Serde types as JSON inside a protobuf message.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::ConvertError;
use crate::v1;

/// Returns the message with a value.
///
/// # Panics
/// If the value has a map whose keys are neither text nor numbers.
pub fn to_json(value: &impl Serialize) -> v1::Json {
    v1::Json { text: serde_json::to_string(value).expect("the keys of maps are text or numbers") }
}

/// Reads the value of a message.
///
/// # Errors
/// If the text is no JSON of that type.
pub fn from_json<T: DeserializeOwned>(message: &v1::Json) -> Result<T, ConvertError> {
    serde_json::from_str(&message.text)
        .map_err(|error| ConvertError::of("text", format!("is invalid: {error}")))
}
