//! Decoded images.

use fleetune_spec::vision::Size;

/// Red, green and blue.
pub(crate) const CHANNELS: usize = 3;

/// Bytes `[height, width, 3]`.
#[derive(Clone)]
pub(crate) struct Pixels {
    pub(crate) size: Size,
    pub(crate) bytes: Vec<u8>,
}

impl Pixels {
    /// Returns the bytes of `width` pixels of one line.
    pub(crate) fn line(&self, y: usize, left: usize, width: usize) -> &[u8] {
        &self.bytes[(y * self.size.width + left) * CHANNELS..][..width * CHANNELS]
    }

    /// Copies a rectangle that lies within the image.
    pub(crate) fn cropped(&self, left: usize, top: usize, size: Size) -> Self {
        let lines =
            Vec::from_iter((top..top + size.height).map(|y| self.line(y, left, size.width)));
        Self { size, bytes: lines.concat() }
    }
}
