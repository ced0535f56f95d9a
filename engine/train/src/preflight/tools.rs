//! Tools of the runs that are checked.

use fleetune_rewards::tools::toolbox::Toolbox;

use super::Preflight;

/// Sets the tools of the runs that are checked next, whose prompts then have the schemas.
pub fn set_preflight_toolbox(preflight: &mut Preflight, tools: Option<Toolbox>) {
    preflight.rows.tools = tools;
}
