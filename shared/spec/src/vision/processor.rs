//! Settings for images.
