//! Calibration from attempts: corrections of memory estimates, speeds of cards and costs of work.
//!
//! ```text
//!   attempt ends ─▶ peak / estimate of the attempt ─▶ last ratios of key ────▶ correction
//!                                                       (GPUs, method, …)         │
//!   placement uses      estimate × correction  ◀──────────────────────────────────┘
//! ```

mod card_speeds;
mod comparison;
mod corrections;
mod estimate_key;
mod job_key;
mod row_length;
mod speed_fit;
pub mod step_rates;
mod summary;
mod timings;
mod validation;
mod work_costs;
mod work_kind;

pub use corrections::{EstimateCalibration, Key, Kind, Sample};
pub use estimate_key::{
    AttentionKind, DtypeKind, EstimateKey, LayerKinds, Log2Bucket, MethodKind, OnlineKind,
};
pub(crate) use job_key::{ImageKey, JobKey};
pub(crate) use speed_fit::{FittedTimings, SpeedFit};
pub(crate) use step_rates::STEPS_MIN;
pub use summary::SpeedSummary;
pub(crate) use timings::{AttemptTiming, CARDS_MAX, TimingChange};
pub(crate) use validation::{ValidationAnswers, ValidationWork};
pub(crate) use work_costs::{FittedCost, MARGIN_SIMILAR, RESTART_MS_ASSUMED, SPREAD_ASSUMED};
pub(crate) use work_kind::{WorkKind, fingerprint};
