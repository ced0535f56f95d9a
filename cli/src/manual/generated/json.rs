//! Reference of the JSON output: the order of its sections.

use crate::commands::json_sections as commands;
use crate::output::{Section, json_sections as output};

const SECTIONS: &[&[Section]] = &[
    &[output::JOBS, output::DETAILS, output::ATTEMPTS, output::OOM_RETRY, output::SUMMARY],
    &[output::FILES, output::REWARDS, output::SAMPLES],
    &[output::STEP, commands::LOGS, commands::EVENTS],
    &[output::EXPLANATION, commands::SUBMITTED, commands::TRAINED],
    &[commands::PLAN, commands::PLANS, commands::TRIALS],
    &[commands::INIT, commands::CLONED, commands::IMPORTED],
    &[output::ESTIMATES, output::DURATIONS, output::ESTIMATE],
    &[output::CORRECTIONS, output::ACCURACY],
    &[commands::DATA, output::IMAGES, commands::REWARD_CHECK],
    &[output::SWEEPS, commands::PIPELINE],
    output::COMPARISONS,
    &[commands::EVAL, output::ANALYSIS, output::DIFFERENCE, output::CONTRAST],
    &[commands::COMPLETION, commands::GENERATED, commands::SERVING],
    &[output::RESULTS, output::ADAPTER, commands::PULLED, commands::PUBLISHED],
    &[commands::MERGED, commands::EXPORTED, output::REMOVALS],
    &[output::MODELS, output::MODEL, output::VERSION, output::REMOVED_VERSIONS],
    &[output::STORED_BYTES, output::PRUNED],
    &[output::AGENTS, output::AVAILABILITY, output::AGENT_HISTORY],
    &[output::DEMAND, output::AUTOSCALING],
    &[output::LIMITS, output::USAGE, output::BOOKINGS],
    &[output::IDENTITY, commands::TOKENS, commands::MEMBERS, commands::SCRUB],
    &[commands::BACKUPS, commands::SERVICES, commands::DOCTOR],
    &[commands::GPU_REPORT, commands::GPU_CASES, commands::QUICK],
    &[commands::DOCS, commands::DEMO, commands::EXAMPLE, commands::OTHERS],
    &[commands::ERRORS, commands::ERROR_CODES],
];

/// Returns the sections. One with an undescribed key is replaced by that error, and fails a test.
pub(super) fn markdown() -> String {
    let text = |section: &Section| section.markdown().unwrap_or_else(|error| error);
    Vec::from_iter(SECTIONS.concat().iter().map(text)).join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::{SECTIONS, markdown};
    use crate::manual::Section;

    #[test]
    fn every_key_has_a_description() {
        let errors = Vec::from_iter(SECTIONS.concat().iter().filter_map(|it| it.markdown().err()));
        assert!(errors.is_empty(), "{errors:#?}");
    }

    #[test]
    fn every_link_within_the_page_has_its_section() {
        let page = markdown();
        let anchors = Vec::from_iter(Section::all(&page).into_iter().map(|it| it.anchor));
        let links = page.split("](#").skip(1).map(|rest| rest.split_once(')').unwrap().0);
        for link in links.chain(["comparisons"]) {
            assert!(anchors.iter().any(|anchor| anchor == link), "{link}");
        }
    }
}
