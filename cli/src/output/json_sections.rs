//! Sections of the JSON reference for the results of this module, and for values that several contain.

use fleetune_analysis::Difference;
use fleetune_analysis::contrast::Contrast;
use fleetune_shared::view::OomRetryView;
use fleetune_shared::{
    Artifact, Availability, Estimate, Lineage, RewardProgress, Samples, StepMetrics, TrainSummary,
};
use schemars::JsonSchema;

use super::Section;
pub(crate) use super::adapter::{ADAPTER, RESULTS};
pub(crate) use super::agent_history::AGENT_HISTORY;
pub(crate) use super::agents::AGENTS;
pub(crate) use super::analysis::ANALYSIS;
pub(crate) use super::bookings::BOOKINGS;
pub(crate) use super::demand::{AUTOSCALING, DEMAND};
pub(crate) use super::durations::DURATIONS;
pub(crate) use super::estimate::json::ESTIMATES;
pub(crate) use super::explanation::EXPLANATION;
pub(crate) use super::history::{ACCURACY, CORRECTIONS};
pub(crate) use super::identity::IDENTITY;
pub(crate) use super::images::IMAGES;
pub(crate) use super::job::json::{ATTEMPTS, DETAILS};
pub(crate) use super::job_line::JOBS;
pub(crate) use super::limits::LIMITS;
pub(crate) use super::prediction::GAIN;
pub(crate) use super::provenance::PROVENANCE;
pub(crate) use super::removal::REMOVALS;
pub(crate) use super::stored::{PRUNED, STORED_BYTES};
pub(crate) use super::sweep::SWEEPS;
pub(crate) use super::usage::USAGE;

pub(crate) const COMPARISONS: &[Section] = super::compare::JSON_SECTIONS;
pub(crate) const MODELS: &[Section] = super::models::JSON_SECTIONS;
pub(crate) const OOM_RETRY: Section = Section::of::<OomRetryView>("### Retries after OOM");
pub(crate) const SUMMARY: Section = Section::of::<TrainSummary>("### Summary of a run");
pub(crate) const FILES: Section = Section::of::<Files>("### Files and lineage");
pub(crate) const REWARDS: Section = Section::of::<RewardProgress>("### Rewards");
pub(crate) const SAMPLES: Section = Section::of::<Samples>("### Sample completions");
pub(crate) const STEP: Section = Section::of::<StepMetrics>("## Metrics and logs");
pub(crate) const ESTIMATE: Section = Section::of::<Estimate>("### Parts of an estimate");
pub(crate) const DIFFERENCE: Section =
    Section::of::<Difference>("### Difference between two models");
pub(crate) const CONTRAST: Section = Section::of::<Contrast>("### Test of a score");
pub(crate) const AVAILABILITY: Section = Section::of::<Availability>("### Availability of a GPU");

#[derive(JsonSchema)]
#[allow(dead_code, reason = "it only joins two keys of a job in one section")]
struct Files {
    artifact: Artifact,
    lineage: Lineage,
}
