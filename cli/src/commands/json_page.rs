//! Order of the sections in the reference of the JSON output.

use super::json_sections as commands;
use crate::output::{Section, json_sections as output};

pub(super) const SECTIONS: &[&[Section]] = &[
    &[output::JOBS, output::DETAILS, output::ATTEMPTS, output::OOM_RETRY, output::SUMMARY],
    &[output::FILES, output::PROVENANCE, output::REWARDS, output::SAMPLES],
    &[output::STEP, commands::LOGS, commands::EVENTS],
    &[output::EXPLANATION, commands::SUBMITTED, commands::TRAINED],
    &[commands::PLAN, commands::PLANS, commands::TRIALS],
    &[commands::INIT, commands::CLONED, commands::IMPORTED],
    &[output::ESTIMATES, output::DURATIONS, output::GAIN, output::ESTIMATE],
    &[output::CORRECTIONS, output::ACCURACY],
    &[commands::DATA, output::IMAGES, commands::REWARD_CHECK],
    &[output::SWEEPS, commands::PIPELINE],
    output::COMPARISONS,
    &[commands::EVAL, output::ANALYSIS, output::DIFFERENCE, output::CONTRAST],
    &[commands::COMPLETION, commands::GENERATED, commands::SERVING],
    &[output::RESULTS, output::ADAPTER, commands::PULLED, commands::PUBLISHED],
    &[commands::MERGED, commands::EXPORTED, output::REMOVALS],
    output::MODELS,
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
