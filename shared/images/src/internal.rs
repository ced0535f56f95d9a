//! Items that only Fleetune's own crates share. They are not offered to other programs, and change
//! in any version.

pub use crate::budget::DECODING_BYTES_MAX;
pub use crate::encode::png;
pub use crate::formats::{format_names, is_image_file};
pub use crate::image::Image;
pub use crate::loss::Loss;
pub use crate::model_image::ModelImage;

/// The images that this process has met, by their hash.
pub mod known {
    pub use crate::known::{
        MISSING, add_bytes, add_file, add_pack, confine, get, is_confined, spool_in,
    };
}

/// Files of many images, in which they travel with a job.
pub mod pack {
    pub use crate::pack::{find, group, hashes, write};
}
