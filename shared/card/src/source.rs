//! What a card may say of the names of models and files.

pub use fleetune_shared::public_name::Source;
pub(crate) use fleetune_shared::public_name::last_part;
pub(crate) use fleetune_shared::registry::is_tensor_file as is_weights;

/// Returns whether a name tells of folders outside of its project.
#[must_use]
pub fn is_path_of_machine(name: &str) -> bool {
    name.starts_with(['/', '~']) || name.starts_with("../")
}
