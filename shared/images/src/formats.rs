//! The formats of image files, with their names and extensions.

use image::ImageFormat;

/// Each format that is read, with its name in messages and its extensions.
const FORMATS: [(ImageFormat, &str, &[&str]); 6] = [
    (ImageFormat::Png, "PNG", &["png"]),
    (ImageFormat::Jpeg, "JPEG", &["jpg", "jpeg", "jfif"]),
    (ImageFormat::WebP, "WebP", &["webp"]),
    (ImageFormat::Gif, "GIF", &["gif"]),
    (ImageFormat::Bmp, "BMP", &["bmp"]),
    (ImageFormat::Tiff, "TIFF", &["tif", "tiff"]),
];
/// Extensions of photographs that are not read. Such a file is an error, and is not skipped.
const REFUSED: [&str; 2] = ["heic", "avif"];

pub(crate) fn is_read(format: ImageFormat) -> bool {
    FORMATS.iter().any(|(known, ..)| *known == format)
}

/// Lists the formats that are read, for a message.
#[must_use]
pub fn format_names() -> String {
    let [first @ .., last] = FORMATS.map(|(_, name, _)| name);
    format!("{} or {last}", first.join(", "))
}

/// Returns whether a file has the name of an image.
#[must_use]
pub fn is_image_file(name: &str) -> bool {
    let extension = name.rsplit_once('.').map_or("", |(_, extension)| extension);
    let is_among = |known: &[&str]| known.iter().any(|it| extension.eq_ignore_ascii_case(it));
    is_among(&REFUSED) || FORMATS.iter().any(|(_, _, known)| is_among(known))
}
