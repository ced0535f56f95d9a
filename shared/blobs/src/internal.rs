//! Items that only Fleetune's own crates use. They are not offered, and may change in any version.

pub use crate::private_folder::{create_data_folder, private_tempdir};
pub use crate::store::LinkedUpload;
