//! Images: their identity, their pixels, and the patches that a vision tower reads.
//!
//! ```text
//!   file │ cell │ data: URL │ pack ─▶ Image ─ImageProcessor─▶ ModelImage ─decode, resize─▶ patches
//! ```
//!
//! An [`Image`](image::Image) is a hash and a header. Its pixels exist only while a pass needs them.

mod budget;
mod cell;
mod decode;
pub mod encode;
pub mod formats;
pub mod image;
pub mod known;
pub mod loss;
pub mod model_image;
mod orientation;
pub mod pack;
mod pixels;
mod resize;
#[cfg(test)]
mod tests;
mod tiff_file;
