//! New image files.

use fleetune_spec::vision::Size;
use image::codecs::jpeg::JpegEncoder;
use image::codecs::png::PngEncoder;
use image::{ExtendedColorType, ImageEncoder};

use crate::pixels::{CHANNELS, Pixels};

const JPEG_QUALITY: u8 = 85;

/// Returns a PNG file of the bytes `[height, width, 3]`.
///
/// # Errors
/// If there are no bytes, or not as many as `size` needs.
pub fn png(size: Size, rgb: &[u8]) -> Result<Vec<u8>, String> {
    let mut file = Vec::new();
    write(PngEncoder::new(&mut file), size, rgb)?;
    Ok(file)
}

pub(crate) fn jpeg(pixels: &Pixels) -> Result<Vec<u8>, String> {
    let mut file = Vec::new();
    write(JpegEncoder::new_with_quality(&mut file, JPEG_QUALITY), pixels.size, &pixels.bytes)?;
    Ok(file)
}

fn write(encoder: impl ImageEncoder, size: Size, rgb: &[u8]) -> Result<(), String> {
    let Size { width, height } = size;
    if rgb.len() != size.area() * CHANNELS {
        return Err(format!("{} bytes for an image of {width} × {height} pixels", rgb.len()));
    }
    let written = encoder.write_image(rgb, width as u32, height as u32, ExtendedColorType::Rgb8);
    written.map_err(|error| format!("cannot encode an image: {error}"))
}
