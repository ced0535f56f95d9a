//! TIFF files, as far as the crate `image` does not read them: tags, pages and tiles.

use std::io::Cursor;

use image::error::DecodingError;
use image::{ColorType, ExtendedColorType, ImageDecoder, ImageError, ImageFormat, ImageResult};
use tiff::TiffError;
use tiff::decoder::{ChunkType, Decoder, DecodingResult};
use tiff::tags::Tag;

/// Largest tile that is decoded whole. A small image can claim tiles of any size.
const TILE_BYTES_MAX: u64 = 16 << 20;
/// Value of `PlanarConfiguration` if each channel has its own tiles.
const PLANAR: u16 = 2;

/// Reads the tags of the first page.
pub(crate) fn open(bytes: &[u8]) -> ImageResult<Decoder<Cursor<&[u8]>>> {
    Decoder::new(Cursor::new(bytes)).map_err(failed)
}

pub(crate) fn failed(error: TiffError) -> ImageError {
    ImageError::Decoding(DecodingError::new(ImageFormat::Tiff.into(), error))
}

/// Returns the pixels of all tiles of the first page, with their padding; 0 if it has strips.
pub(crate) fn tiled_pixels(bytes: &[u8]) -> ImageResult<u64> {
    let mut file = open(bytes)?;
    if file.get_chunk_type() != ChunkType::Tile {
        return Ok(0);
    }
    let (width, height) = file.dimensions().map_err(failed)?;
    let (tile_width, tile_height) = file.chunk_dimensions();
    let padded = |side: u32, tile: u32| u64::from(side).next_multiple_of(u64::from(tile));
    Ok(padded(width, tile_width).saturating_mul(padded(height, tile_height)))
}

/// Decoder that reads one tile at a time (TIFF 6.0, section 15).
///
/// Asked for a whole image, `tiff` 0.11 reads tiles line by line, which can fail with LZW. It also panics
/// at the padded tiles of separate channels.
pub(crate) struct Tiles<'a> {
    file: Decoder<Cursor<&'a [u8]>>,
    dimensions: (u32, u32),
    color: ColorType,
    /// A pixel has one bit in the file, and one byte when it is decoded.
    is_bilevel: bool,
}

impl<'a> Tiles<'a> {
    /// Returns `None` for a file that is left to its decoder `whole`: one with strips, CMYK or huge tiles.
    pub(crate) fn of(bytes: &'a [u8], whole: &impl ImageDecoder) -> ImageResult<Option<Self>> {
        let file = open(bytes)?;
        let (color, stored) = (whole.color_type(), whole.original_color_type());
        let is_bilevel = stored == ExtendedColorType::L1;
        let (width, height) = file.chunk_dimensions();
        let pixels_max = TILE_BYTES_MAX / u64::from(color.bytes_per_pixel());
        let is_read = file.get_chunk_type() == ChunkType::Tile
            && (is_bilevel || stored == ExtendedColorType::from(color))
            && u64::from(width) * u64::from(height) <= pixels_max;
        let dimensions = whole.dimensions();
        Ok(is_read.then_some(Self { file, dimensions, color, is_bilevel }))
    }

    /// Fills `image`, which has the shape `[height, width, channels]` in native byte order.
    fn fill(&mut self, image: &mut [u8]) -> Result<(), TiffError> {
        let sides = |(width, height): (u32, u32)| (width as usize, height as usize);
        let (width, height) = sides(self.dimensions);
        let (tile_width, tile_height) = sides(self.file.chunk_dimensions());
        let (across, down) = (width.div_ceil(tile_width), height.div_ceil(tile_height));
        let is_planar =
            self.file.find_tag_unsigned::<u16>(Tag::PlanarConfiguration)? == Some(PLANAR);
        let planes = if is_planar { usize::from(self.color.channel_count()) } else { 1 };
        let pixel_bytes = usize::from(self.color.bytes_per_pixel());
        // Bytes that one tile has of a pixel.
        let share = pixel_bytes / planes;
        let stride = if self.is_bilevel { tile_width.div_ceil(8) } else { tile_width * share };
        let mut tile = DecodingResult::U8(Vec::new());
        for index in 0..planes * down * across {
            self.file.read_chunk_to_buffer(&mut tile, index as u32, stride)?;
            let decoded = tile.as_buffer(0);
            let (left, top) = (index % across * tile_width, index / across % down * tile_height);
            let offset = index / (down * across) * share;
            let lines = image.chunks_exact_mut(width * pixel_bytes).skip(top);
            for (line, source) in lines.zip(decoded.as_bytes().chunks_exact(stride)) {
                let pixels = line.chunks_exact_mut(pixel_bytes).skip(left).take(tile_width);
                for (x, pixel) in pixels.enumerate() {
                    if self.is_bilevel {
                        pixel[0] = ((source[x / 8] >> (7 - x % 8)) & 1) * u8::MAX;
                    } else {
                        pixel[offset..][..share].copy_from_slice(&source[x * share..][..share]);
                    }
                }
            }
        }
        Ok(())
    }
}

impl ImageDecoder for Tiles<'_> {
    fn dimensions(&self) -> (u32, u32) {
        self.dimensions
    }

    fn color_type(&self) -> ColorType {
        self.color
    }

    fn read_image(mut self, buf: &mut [u8]) -> ImageResult<()> {
        self.fill(buf).map_err(failed)
    }

    fn read_image_boxed(self: Box<Self>, buf: &mut [u8]) -> ImageResult<()> {
        (*self).read_image(buf)
    }
}
