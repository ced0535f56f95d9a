//! The key `status` in the JSON of sweeps and pipelines.

/// Implements serde's traits for a view with `#[serde(remote = "Self")]`, and adds the word of its
/// `status()` to its JSON. The word is never read, because it follows from other fields.
macro_rules! serde_with_status {
    ($view:ident, $serialize_fields:literal) => {
        impl serde::Serialize for $view {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                #[derive(serde::Serialize)]
                struct WithStatus<'a> {
                    #[serde(flatten, serialize_with = $serialize_fields)]
                    view: &'a $view,
                    status: String,
                }
                let whole = WithStatus { view: self, status: self.status().word };
                serde::Serialize::serialize(&whole, to)
            }
        }

        impl<'de> serde::Deserialize<'de> for $view {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                // The derived function, which is inherent.
                Self::deserialize(from)
            }
        }
    };
}

pub(crate) use serde_with_status;
