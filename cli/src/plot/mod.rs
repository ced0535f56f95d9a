//! Plots as SVG and PNG files.
//!
//! ```text
//!   jobs, sweep, study ──▶ panel, legend, axis ──▶ Picture (shapes in pixels) ──▶ file
//! ```

mod axis;
mod file;
mod jobs;
mod legend;
mod panel;
mod parameter;
mod picture;
mod study;
mod sweep;

pub(crate) use file::write;
pub(crate) use jobs::{JobCurves, jobs};
pub(crate) use picture::Picture;
pub(crate) use study::study;
pub(crate) use sweep::{TrialCurve, sweep};
