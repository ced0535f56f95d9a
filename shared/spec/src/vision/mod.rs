//! Vision towers, and the sizes at which they see images.
//!
//! ```text
//!   config.json ─▶ VisionSpec ─▶ TowerGraph ─▶ passes, adapters, estimates
//!   processor files + ImageOptions ─▶ ImageProcessor ─size of an image─▶ ImageLayout ─▶ text, patches
//! ```

mod layout;
mod processor;
mod spec;

use serde::{Deserialize, Serialize};

pub use self::layout::{ImageLayout, Size, View};
pub use self::processor::{Filter, ImageOptions, ImageProcessor};
pub use self::spec::{ImageMask, RopeAxes, TowerKind, TowerPart, TowerParts, VisionSpec};

/// All that the memory of a job with images depends on, beside its text model.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Vision {
    pub tower: VisionSpec,
    pub processor: ImageProcessor,
}
