//! Values of the recipe keys that stand beside `sweep`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Rule by which a key of a sweep's trials follows another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, expecting = "a rule such as `{follows: r}`")]
pub struct TiedKey {
    /// Key whose value it takes: a parameter of the sweep, or a key that the recipe sets. Required.
    pub follows: String,
    /// Number by which that value is multiplied. Default 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub factor: Option<f64>,
}
