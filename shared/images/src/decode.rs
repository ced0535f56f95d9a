//! Headers and pixels of image files. The first bytes of a file tell its format.

use std::io::Cursor;
use std::panic::{AssertUnwindSafe, catch_unwind};

use fleetune_spec::limits::{IMAGE_BYTES_MAX, IMAGE_PIXELS_MAX};
use fleetune_spec::vision::Size;
use image::metadata::Orientation;
use image::{DynamicImage, ImageDecoder, ImageError, ImageFormat, ImageReader, Limits};

use crate::formats::{format_names, is_read};
use crate::loss::{self, Loss};
use crate::orientation::{self, swaps_sides};
use crate::pixels::Pixels;
use crate::tiff_file::{Tiles, tiled_pixels};

/// Bytes of a pixel with four channels of 16 bits.
const PIXEL_BYTES_MAX: u64 = 8;
/// Most pixels in the tiles of a TIFF file, whose padding is decoded too. Tiles that fit in the image
/// at most double each side.
const TILED_PIXELS_MAX: u64 = 4 * IMAGE_PIXELS_MAX;

/// Properties of an image that its header gives.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    pub(crate) format: ImageFormat,
    /// Size of the upright image.
    pub(crate) size: Size,
    orientation: Orientation,
    /// Memory that decoding takes at most: the pixels as the file has them, and a converted copy.
    pub(crate) decoding_bytes: u64,
}

/// Refuses a file of more than [`IMAGE_BYTES_MAX`].
pub(crate) fn check_length(bytes: u64) -> Result<(), String> {
    if bytes > IMAGE_BYTES_MAX {
        let most = IMAGE_BYTES_MAX >> 20;
        return Err(format!(
            "the image has {bytes} bytes, expected at most {most} MiB; save it smaller"
        ));
    }
    Ok(())
}

impl Header {
    /// Reads the header of a whole file, and checks the limits. No pixel is decoded.
    pub(crate) fn read(bytes: &[u8]) -> Result<Self, String> {
        check_length(bytes.len() as u64)?;
        let format = format_of(bytes)?;
        let ((width, height), orientation, stored) = guarded(format, || {
            let mut decoder = decoder(bytes, format)?;
            let orientation = orientation::read(bytes, format, &mut decoder)?;
            Ok((decoder.dimensions(), orientation, decoder.total_bytes()))
        })?;
        let pixels = u64::from(width) * u64::from(height);
        if !(1..=IMAGE_PIXELS_MAX).contains(&pixels) {
            let most = IMAGE_PIXELS_MAX / 1_000_000;
            return Err(format!(
                "the image has {width} × {height} pixels, expected 1 to {most} million; save it smaller"
            ));
        }
        if format == ImageFormat::Tiff
            && guarded(format, || tiled_pixels(bytes))? > TILED_PIXELS_MAX
        {
            let most = TILED_PIXELS_MAX / 1_000_000;
            return Err(format!(
                "the image has {width} × {height} pixels, but its tiles have more than {most} \
                 million; save it with smaller tiles, or as PNG"
            ));
        }
        if format == ImageFormat::Jpeg && !reaches_end_marker(bytes) {
            return Err(undecodable(format, "it ends before its last marker"));
        }
        let (width, height) =
            if swaps_sides(orientation) { (height, width) } else { (width, height) };
        let size = Size { width: width as usize, height: height as usize };
        Ok(Self { format, size, orientation, decoding_bytes: 2 * stored + 4 * pixels })
    }

    /// Decodes the file that has this header: upright, and over white where it is transparent. Of
    /// several frames or pages it takes the first.
    pub(crate) fn decode(self, bytes: &[u8]) -> Result<Pixels, String> {
        let mut image = self.stored_pixels(bytes)?;
        image.apply_orientation(self.orientation);
        let bytes = if image.color().has_alpha() {
            image.into_rgba8().into_raw().as_chunks().0.iter().flat_map(over_white).collect()
        } else {
            image.into_rgb8().into_raw()
        };
        Ok(Pixels { size: self.size, bytes })
    }

    /// Decodes the file that has this header, and returns what [`Self::decode`] loses of it.
    pub(crate) fn losses(self, bytes: &[u8]) -> Result<Vec<Loss>, String> {
        let mut losses = loss::of_pixels(self.stored_pixels(bytes)?);
        if guarded(self.format, || loss::has_pages(self.format, bytes))? {
            losses.push(Loss::Pages);
        }
        Ok(losses)
    }

    fn stored_pixels(self, bytes: &[u8]) -> Result<DynamicImage, String> {
        guarded(self.format, || {
            let whole = decoder(bytes, self.format)?;
            if self.format == ImageFormat::Tiff
                && let Some(tiles) = Tiles::of(bytes, &whole)?
            {
                return DynamicImage::from_decoder(tiles);
            }
            DynamicImage::from_decoder(whole)
        })
    }
}

fn format_of(bytes: &[u8]) -> Result<ImageFormat, String> {
    match image::guess_format(bytes) {
        Ok(format) if is_read(format) => Ok(format),
        _ if bytes.is_empty() => Err("the image is an empty file".into()),
        _ if bytes.starts_with(b"version https://git-lfs") => {
            Err("the image is a pointer of Git LFS; run `git lfs pull`".into())
        }
        _ => Err(format!("the image is no {}; convert it to one of them", format_names())),
    }
}

fn decoder(bytes: &[u8], format: ImageFormat) -> Result<impl ImageDecoder, ImageError> {
    let mut reader = ImageReader::with_format(Cursor::new(bytes), format);
    let mut limits = Limits::default();
    limits.max_alloc = Some(2 * PIXEL_BYTES_MAX * IMAGE_PIXELS_MAX);
    reader.limits(limits);
    reader.into_decoder()
}

/// Runs a decoder, and turns its errors and panics into a message.
fn guarded<T>(
    format: ImageFormat,
    read: impl FnOnce() -> Result<T, ImageError>,
) -> Result<T, String> {
    let outcome = catch_unwind(AssertUnwindSafe(read));
    let result = outcome.map_err(|_| undecodable(format, "its decoder failed"))?;
    result.map_err(|error| undecodable(format, &error.to_string()))
}

/// Returns the message for any failure, since decoders report some sound files as they do damaged ones.
fn undecodable(format: ImageFormat, why: &str) -> String {
    let (name, why) = (format!("{format:?}").to_uppercase(), why.trim());
    format!(
        "the image is a {name} file that Fleetune cannot decode ({why}); save it again as PNG or \
         JPEG, or replace it if no other program shows it whole"
    )
}

/// Returns whether the segments of a JPEG file lead to its end (ITU-T T.81, B.1). The decoder would
/// fill the missing lines of a cut file in silence.
fn reaches_end_marker(bytes: &[u8]) -> bool {
    let mut rest = bytes;
    while let Some(at) = rest.iter().position(|byte| *byte == 0xFF) {
        rest = &rest[at + 1..];
        match *rest {
            [0xD9, ..] => return true,
            // A stuffed byte, a fill byte, or a marker without a segment.
            [0x00 | 0x01 | 0xFF | 0xD0..=0xD8, ..] => {}
            [_, high, low, ..] => {
                rest = rest
                    .get(1 + usize::from(u16::from_be_bytes([high, low]))..)
                    .unwrap_or_default();
            }
            _ => break,
        }
    }
    false
}

fn over_white(&[red, green, blue, alpha]: &[u8; 4]) -> [u8; 3] {
    let alpha = u32::from(alpha);
    [red, green, blue]
        .map(|byte| ((u32::from(byte) * alpha + 255 * (255 - alpha) + 127) / 255) as u8)
}
