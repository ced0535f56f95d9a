//! The JSON of requests and replies, and its way through tonic.
//!
//! A reply keeps NaN and the infinities. A request cannot have them, so they never reach the log.

use prost::bytes::{Buf, BufMut, Bytes};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use super::floats;
use crate::ConvertError;

/// Codec whose messages are JSON texts. It knows no types, so tonic is compiled once for all routes.
#[derive(Clone, Copy, Debug)]
pub struct JsonCodec;

impl Codec for JsonCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for JsonCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, json: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put_slice(&json);
        Ok(())
    }
}

impl Decoder for JsonCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        let len = from.remaining();
        Ok(Some(from.copy_to_bytes(len)))
    }
}

pub(crate) fn write_request(request: &impl Serialize) -> Result<Bytes, ConvertError> {
    serde_json::to_vec(request).map(Bytes::from).map_err(|error| invalid("request", &error))
}

/// Reads a request. Its handler checks what its type does not.
///
/// # Errors
/// If the text is no JSON of that type.
pub fn read_request<T: DeserializeOwned>(json: &[u8]) -> Result<T, ConvertError> {
    serde_json::from_slice(json).map_err(|error| invalid("request", &error))
}

/// Returns the JSON of a reply.
///
/// # Errors
/// If the reply has a map whose keys are neither text nor numbers.
pub fn write_reply(reply: &impl Serialize) -> Result<Bytes, ConvertError> {
    floats::to_vec(reply).map(Bytes::from).map_err(|error| invalid("reply", &error))
}

pub(crate) fn read_reply<T: DeserializeOwned>(json: &[u8]) -> Result<T, ConvertError> {
    floats::from_slice(json).map_err(|error| invalid("reply", &error))
}

fn invalid(message: &str, error: &serde_json::Error) -> ConvertError {
    ConvertError::of(message, format!("is invalid: {error}"))
}
