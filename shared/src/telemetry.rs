//! Current state of a GPU, as reported by its driver. It is only displayed and not part of the
//! replicated log, because it changes too often.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// State of a GPU at one moment. Values that the driver does not report are `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Telemetry {
    /// Compute utilisation in percent.
    pub utilization_percent: Option<u32>,
    /// Temperature in °C.
    pub celsius: Option<u32>,
    /// Power draw in milliwatts.
    pub milliwatts: Option<u32>,
    /// Why its clocks are reduced: any of `power`, `heat`, `power_brake` and `clocks`.
    #[schemars(with = "serde_json::Value")]
    pub throttled: Vec<Throttle>,
}

/// Reason for reduced clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Throttle {
    /// The power limit is reached.
    Power,
    /// The temperature is too high.
    Heat,
    /// The machine's power supply requests it.
    PowerBrake,
    /// A user set the clocks.
    Clocks,
}

impl Throttle {
    /// Returns the name shown to users.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Power => "power cap",
            Self::Heat => "heat",
            Self::PowerBrake => "power brake",
            Self::Clocks => "clocks set",
        }
    }
}
