//! Model cards of the results that commands write, and folders for publishing. `fleetune_card`
//! decides their content.

mod folder;
mod provenance;
mod public_folder;
mod public_text;
mod sources;

pub(crate) use folder::{add_card, read_card, rename_base, save_card, unedited_card};
pub(crate) use provenance::{find_versions, provenance_of_versions};
pub(crate) use public_folder::{PublicFolder, file_names};
pub(crate) use sources::{
    card_of_folder, card_of_job, card_of_merge, card_of_version, provenance_of_job,
    scored_ancestor_of,
};
