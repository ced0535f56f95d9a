//! Frames of a loop's requests and replies (`loops.proto`). They travel in parts of any size.

use fleetune_shared::ByteSize;
use prost::bytes::{Buf, Bytes, BytesMut};

/// Maximum size of a request or a reply.
pub const FRAME_BYTES_MAX: usize = 320 << 20;

/// Size of a frame's id and length.
const HEADER_BYTES: usize = 12;

/// Returns the frame of a body of at most [`FRAME_BYTES_MAX`].
#[must_use]
pub fn frame(id: u64, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
    [&id.to_be_bytes()[..], &length.to_be_bytes(), body].concat()
}

/// Reader of the frames in one direction of a connection.
#[derive(Debug, Default)]
pub struct FrameReader(BytesMut);

impl FrameReader {
    /// Adds the next part.
    pub fn push(&mut self, part: &[u8]) {
        self.0.extend_from_slice(part);
    }

    /// Takes the id and the body of the next frame, if it is complete.
    ///
    /// # Errors
    /// As soon as a header announces more than [`FRAME_BYTES_MAX`].
    pub fn pop(&mut self) -> Result<Option<(u64, Bytes)>, String> {
        let Some(mut header) = self.0.get(..HEADER_BYTES) else { return Ok(None) };
        let (id, length) = (header.get_u64(), header.get_u32() as usize);
        if length > FRAME_BYTES_MAX {
            let [found, most] = [length, FRAME_BYTES_MAX].map(|bytes| ByteSize(bytes as u64));
            return Err(format!("a message of the loop has {found}, expected at most {most}"));
        }
        if self.0.len() < HEADER_BYTES + length {
            return Ok(None);
        }
        self.0.advance(HEADER_BYTES);
        let body = self.0.split_to(length).freeze();
        if self.0.is_empty() {
            // The memory of a large body is freed with it.
            self.0 = BytesMut::new();
        }
        Ok(Some((id, body)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_read_from_parts_of_any_size() {
        let sent = [(0, vec![]), (u64::MAX, vec![255; 40]), (7, vec![]), (1, vec![1, 2, 3])];
        let bytes: Vec<_> = sent.iter().flat_map(|(id, body)| frame(*id, body)).collect();
        for size in 1..=bytes.len() {
            let (mut reader, mut read) = (FrameReader::default(), Vec::new());
            for part in bytes.chunks(size) {
                reader.push(part);
                while let Some((id, body)) = reader.pop().unwrap() {
                    read.push((id, body.to_vec()));
                }
            }
            assert_eq!(read, sent, "parts of {size}");
        }
    }

    #[test]
    fn a_frame_beyond_the_limit_is_refused_before_its_body() {
        let mut reader = FrameReader::default();
        reader.push(&[255; HEADER_BYTES]);
        assert!(reader.pop().unwrap_err().contains("expected at most"));
    }
}
