//! Pixels against those of Pillow and transformers (`tests/fixtures/vision`), and damaged files.

use std::io::Cursor;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fleetune_spec::vision::{Filter, ImageProcessor, Size, VisionSpec};
use fleetune_test_support::in_child_process;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use safetensors::SafeTensors;
use serde_json::{Value, json};

use crate::encode::png;
use crate::image::Image;
use crate::loss::Loss;
use crate::model_image::ModelImage;
use crate::pixels::Pixels;
use crate::{known, pack};

fn fixture(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/vision").join(path)
}

fn file(name: &str) -> Vec<u8> {
    std::fs::read(fixture("pixels").join(name)).unwrap()
}

fn decoded(name: &str) -> Pixels {
    Image::of_bytes(file(name)).unwrap().with_pixels(0, |pixels| pixels).unwrap()
}

/// Returns a file of one colour.
fn plain(colour: u32) -> Vec<u8> {
    png(Size { width: 2, height: 1 }, &colour.to_le_bytes()[..3].repeat(2)).unwrap()
}

/// Compares the files of a folder with Pillow's pixels, and returns their number.
fn compare_with_pillow(folder: &str) -> usize {
    let all = file(&format!("../{folder}/pixels.safetensors"));
    let mut compared = 0;
    for (key, expected) in SafeTensors::deserialize(&all).unwrap().tensors() {
        let Some(name) = key.strip_prefix("decoded.") else { continue };
        let Pixels { size, bytes } = decoded(&format!("../{folder}/{name}"));
        assert_eq!(expected.shape(), [size.height, size.width, 3], "{name}");
        let off = bytes.iter().zip(expected.data()).map(|(a, b)| a.abs_diff(*b)).max().unwrap();
        let is_lossy = name.ends_with(".jpg") && name != "png-named.jpg" || name == "lossy.webp";
        assert!(off <= if is_lossy { 4 } else { 0 }, "{name} is off by {off}");
        compared += 1;
    }
    compared
}

#[test]
fn files_decode_upright_and_over_white_as_in_pillow() {
    assert_eq!(compare_with_pillow("pixels"), 24);
}

#[test]
fn tiles_and_orientations_in_xmp_decode_as_in_pillow() {
    assert_eq!(compare_with_pillow("variants"), 12);
}

#[test]
fn a_sound_file_that_is_refused_is_not_called_damaged() {
    for name in ["palette", "fax-3", "ycbcr", "signed"] {
        let image = Image::of_bytes(file(&format!("../variants/refused/{name}.tiff")));
        let refusal = image.and_then(|image| image.check()).unwrap_err();
        assert!(refusal.contains("TIFF file that Fleetune cannot decode"), "{refusal}");
        assert!(refusal.contains("as PNG or JPEG") && !refusal.contains("damaged"), "{refusal}");
    }
}

#[test]
fn only_files_that_lose_content_report_a_loss() {
    let losses = |name: &str| Image::of_bytes(file(name)).unwrap().check().unwrap();
    for name in ["rgb.png", "grey.png", "420.jpg", "lossy.webp", "plain.bmp", "lzw.tiff"] {
        assert!(losses(name).is_empty(), "{name}");
    }
    assert_eq!(losses("alpha.png"), [Loss::Transparency]);
    assert_eq!(losses("two-frames.gif"), [Loss::Pages]);
    assert_eq!(losses("../variants/two-pages.tiff"), [Loss::Pages]);
}

#[test]
fn resizing_gives_the_bytes_of_pillow() {
    let all = file("pixels.safetensors");
    let all = SafeTensors::deserialize(&all).unwrap();
    for filter in [Filter::Bilinear, Filter::Bicubic, Filter::Lanczos] {
        for (width, height) in [(24, 16), (53, 12), (80, 64), (16, 48)] {
            let key = format!("pillow.{filter:?}.{width}x{height}").to_lowercase();
            let resized = decoded("rgb.png").resized(Size { width, height }, filter);
            assert_eq!(resized.bytes, all.tensor(&key).unwrap().data(), "{key}");
        }
    }
}

/// The order of the patches differs by family, and the tests of the towers check it.
#[test]
fn patches_have_the_values_of_transformers() {
    for family in fleetune_test_support::VISION_FAMILIES {
        let folder = fixture(family);
        let text = |name: &str| std::fs::read_to_string(folder.join(name)).ok();
        let tower =
            VisionSpec::from_hf_config(&text("model/config.json").unwrap()).unwrap().unwrap();
        let files = ImageProcessor::FILES.map(|name| text(&format!("model/{name}")));
        let processor =
            ImageProcessor::read(&tower, files.each_ref().map(Option::as_deref)).unwrap();
        let reference = std::fs::read(folder.join("reference.safetensors")).unwrap();
        let reference = SafeTensors::deserialize(&reference).unwrap();
        let rows = text("rows.jsonl").unwrap();
        let row: Value = serde_json::from_str(rows.lines().next().unwrap()).unwrap();
        let image = known::add_file(&folder.join(row["images"][0].as_str().unwrap())).unwrap();
        let image = ModelImage::new(image, Arc::new(processor)).unwrap();
        let mut found = image.patches().unwrap();
        assert_eq!(found.len(), image.layout().patches() * tower.patch_values(), "{family}");
        let expected = reference.tensor("rows.0.pixel_values").unwrap();
        let expected = expected.data().as_chunks().0.iter().map(|it| f32::from_le_bytes(*it));
        // Padding follows the patches.
        let mut expected = Vec::from_iter(expected.take(found.len()));
        found.sort_by(f32::total_cmp);
        expected.sort_by(f32::total_cmp);
        let off = found.iter().zip(&expected).map(|(a, b)| (a - b).abs()).fold(0.0, f32::max);
        assert!(off <= 1e-6, "{family} is off by {off}");
    }
}

#[test]
fn a_cut_file_is_refused_in_every_format() {
    let check = |bytes: &[u8]| Image::of_bytes(bytes.to_vec()).and_then(|image| image.check());
    assert!(check(&file("cut-short.jpg")).unwrap_err().contains("ends before its last marker"));
    for name in
        ["rgb.png", "progressive.jpg", "lossless.webp", "lossy.webp", "plain.bmp", "lzw.tiff"]
    {
        let whole = file(name);
        check(&whole).unwrap();
        assert!(check(&whole[..whole.len() * 2 / 3]).is_err(), "{name}");
    }
    assert!(check(&file("two-frames.gif")[..1200]).is_err());
    assert!(check(&file("../variants/tiled-planar.tiff")[..1200]).is_err());
    assert!(check(b"<svg/>").unwrap_err().contains("no PNG, JPEG, WebP, GIF, BMP or TIFF;"));
}

/// Returns the header of a grey TIFF file that is one pixel wide, with `tiles` of 1,000,000 × 16 pixels.
fn header_with_wide_tiles(tiles: u32) -> Vec<u8> {
    use tiff::tags::Tag;

    let mut bytes = b"II*\0".to_vec();
    bytes.extend((8 + 4 * tiles).to_le_bytes());
    // This array at byte 8 is both the offsets and the lengths of the tiles.
    bytes.extend(8_u32.to_le_bytes().repeat(tiles as usize));
    let entries: [(Tag, u32, u32); 8] = [
        (Tag::ImageWidth, 1, 1),
        (Tag::ImageLength, 1, 16 * tiles),
        (Tag::BitsPerSample, 1, 8),
        (Tag::PhotometricInterpretation, 1, 1),
        (Tag::TileWidth, 1, 1_000_000),
        (Tag::TileLength, 1, 16),
        (Tag::TileOffsets, tiles, 8),
        (Tag::TileByteCounts, tiles, 8),
    ];
    bytes.extend((entries.len() as u16).to_le_bytes());
    for (tag, count, value) in entries {
        bytes.extend(tag.to_u16().to_le_bytes());
        bytes.extend(tiff::tags::Type::LONG.to_u16().to_le_bytes());
        bytes.extend(count.to_le_bytes());
        bytes.extend(value.to_le_bytes());
    }
    bytes.extend([0_u8; 4]);
    bytes
}

#[test]
fn tiles_with_too_much_padding_are_refused_from_the_header() {
    let read = |tiles| crate::decode::Header::read(&header_with_wide_tiles(tiles));
    assert_eq!(read(25).unwrap().size, Size { width: 1, height: 400 });
    let refusal = read(26).unwrap_err();
    assert!(refusal.contains("1 × 416 pixels, but its tiles have more than 400"), "{refusal}");
}

#[test]
fn a_huge_image_is_refused_from_its_header() {
    let mut bmp = file("plain.bmp");
    for side in [18, 22] {
        bmp[side..side + 4].copy_from_slice(&60_000_u32.to_le_bytes());
    }
    let allocated = allocation_counter::measure(|| {
        assert!(Image::of_bytes(bmp).unwrap_err().contains("60000 × 60000 pixels"));
    });
    assert!(allocated.bytes_max < 1 << 20, "{allocated:?}");
}

#[test]
fn only_data_urls_and_known_hashes_are_images() {
    let image = Image::of_bytes(plain(1)).unwrap();
    let url = image.to_data_url().unwrap();
    assert_eq!(Image::of_cell(&json!(url.trim_end_matches('='))).unwrap(), image);
    for other in ["https://example.org/a.png", "file:///a.png", "a.png", ""] {
        assert!(Image::of_cell(&json!(other)).unwrap_err().contains("no URL is fetched"));
    }
    let cell = image.to_cell(Some("a.png"));
    assert!(Image::of_cell(&cell).unwrap_err().contains("not among the inputs"));
    known::add_bytes(&plain(1)).unwrap();
    assert_eq!(*Image::of_cell(&cell).unwrap().bytes().unwrap(), *plain(1));
}

#[test]
fn a_file_that_changes_after_it_was_read_is_noticed() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.png");
    std::fs::write(&path, plain(2)).unwrap();
    let image = known::add_file(&path).unwrap();
    std::fs::write(&path, plain(3)).unwrap();
    assert!(image.check().unwrap_err().contains("a.png: it has changed"));
}

#[test]
fn a_confined_process_reads_packs_and_no_path() {
    in_child_process(&[], || {
        let images = [4, 5].map(|colour| Image::of_bytes(plain(colour)).unwrap());
        let mut file = tempfile::NamedTempFile::new().unwrap();
        pack::write(&images, &mut file).unwrap();
        assert_eq!(pack::find(&mut file, &images[1].hash()).unwrap().as_ref(), Some(&images[1]));
        known::confine();
        known::add_pack(file.path()).unwrap();
        assert_eq!(*known::get(&images[1].hash()).unwrap().bytes().unwrap(), *plain(5));
        assert!(
            known::add_file(&fixture("pixels/rgb.png")).unwrap_err().contains("a job opens none")
        );
        let folder = tempfile::tempdir().unwrap();
        let own = folder.path().join("own");
        known::spool_in(&own);
        assert!(known::add_bytes(&plain(6)).unwrap_err().contains(own.to_str().unwrap()));
        std::fs::create_dir(own).unwrap();
        assert_eq!(*known::add_bytes(&plain(6)).unwrap().bytes().unwrap(), *plain(6));
    });
}

#[test]
fn a_changed_image_changes_one_pack() {
    // Bytes after the end of a PNG file are ignored.
    let large = |colour| Image::of_bytes([plain(colour), vec![0; 2 << 20]].concat()).unwrap();
    let mut images = Vec::from_iter((100..140).map(large));
    let before = pack::group([images.clone(), images.clone()].concat());
    assert_eq!(before.concat(), images);
    assert!(before.len() > 2, "{}", before.len());
    images[17] = large(99);
    assert_eq!(pack::group(images).iter().filter(|pack| !before.contains(pack)).count(), 1);
}

#[test]
fn a_thumbnail_is_a_new_upright_file() {
    let original = Image::of_bytes(file("exif-6.jpg")).unwrap();
    let thumbnail = original.thumbnail(20).unwrap();
    assert!(!thumbnail.windows(4).any(|bytes| bytes == b"Exif"));
    assert_eq!(Image::of_bytes(thumbnail).unwrap().size(), Size { width: 13, height: 20 });
}

fn damage(mut bytes: Vec<u8>, changes: Vec<(prop::sample::Index, u8)>) -> Vec<u8> {
    for (at, byte) in changes {
        *at.get_mut(&mut bytes) = byte;
    }
    bytes
}

proptest! {
    #![proptest_config(Config { cases: 200, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn a_damaged_file_gives_its_stated_size_or_an_error(
        name in prop::sample::select(vec![
            "alpha.png", "exif-5.jpg", "progressive.jpg", "lossless.webp", "lossy.webp", "plain.bmp",
            "lzw.tiff", "two-frames.gif", "../variants/tiled-planar.tiff",
        ]),
        changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..6),
    ) {
        let image = Image::of_bytes(damage(file(name), changes));
        if let Some(image) = image.ok().filter(|image| image.size().area() < 1 << 18)
            && let Ok(bytes) = image.with_pixels(0, |pixels| pixels.bytes.len())
        {
            prop_assert!(image.check().is_ok());
            prop_assert_eq!(bytes, 3 * image.size().area());
        }
    }

    #[test]
    fn a_damaged_pack_never_gives_another_image(
        changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..4),
    ) {
        let images = [6, 7].map(|colour| Image::of_bytes(plain(colour)).unwrap());
        let mut bytes = Vec::new();
        pack::write(&images, &mut bytes).unwrap();
        if let Ok(Some(found)) = pack::find(&mut Cursor::new(damage(bytes, changes)), &images[1].hash()) {
            prop_assert_eq!(&found, &images[1]);
        }
    }
}
