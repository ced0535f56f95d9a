//! Values of the functions that only earlier releases use. The scheduler tests its own.

mod compute;
mod engine;
mod shared;

use std::path::{Path, PathBuf};

use fleetune_shared::Recipe;

fn model(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures/models").join(name)
}

fn recipe(keys: &str) -> Recipe {
    Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}")).unwrap()
}

#[track_caller]
fn assert_close(found: &[f32], expected: &[f32], tolerance: f32) {
    assert_eq!(found.len(), expected.len());
    for (found, expected) in found.iter().zip(expected) {
        assert!((found - expected).abs() <= tolerance, "{found}, expected {expected}");
    }
}
