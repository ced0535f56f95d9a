//! Demand for further GPUs, for autoscalers that read JSON.

use axum::Json;
use axum::extract::Query;
use fleetune_shared::demand::GpuKind;
use fleetune_shared::{ByteSize, Device};
use serde::Deserialize;
use serde_json::json;

use super::{JsonReply, Visit};
use crate::error::Error;

/// A misspelled key is refused, because it would count the work for other GPUs.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct DemandQuery {
    vram: Option<String>,
    host_memory: Option<String>,
    device: Option<Device>,
    gpu_name: String,
    compute_capability: Option<String>,
    /// Labels, separated by commas.
    label: String,
}

impl DemandQuery {
    fn kind(self) -> Result<GpuKind, Error> {
        let any = GpuKind::default();
        let size = |key: &str, text: Option<String>| {
            let size = text.as_deref().map(str::parse::<ByteSize>).transpose();
            size.map_err(|why| Error::Invalid(format!("`{key}`: {why}")))
        };
        let capability = self.compute_capability.as_deref().map(GpuKind::parse_capability);
        let labels = self.label.split(',').map(str::trim).filter(|label| !label.is_empty());
        Ok(GpuKind {
            vram_bytes: size("vram", self.vram)?,
            host_memory_bytes: size("host_memory", self.host_memory)?,
            device: self.device.unwrap_or(any.device),
            compute_capability: capability
                .transpose()
                .map_err(|why| Error::Invalid(format!("`compute_capability`: {why}")))?,
            labels: labels.map(str::to_owned).collect(),
            name: self.gpu_name,
            ..any
        })
    }
}

pub(super) async fn demand(visit: Visit, Query(query): Query<DemandQuery>) -> JsonReply {
    let kind = query.kind()?;
    let demand = visit.read(move |views| views.demand(&kind)).await?;
    Ok(Json(json!(demand)))
}

#[cfg(test)]
mod tests {
    use axum::http::Uri;

    use super::*;

    fn kind(query: &str) -> Option<GpuKind> {
        let uri: Uri = format!("/api/demand?{query}").parse().unwrap();
        Query::<DemandQuery>::try_from_uri(&uri).ok()?.0.kind().ok()
    }

    #[test]
    fn a_query_describes_a_gpu_or_is_refused() {
        assert_eq!(kind(""), Some(GpuKind::default()));
        let expected = GpuKind {
            vram_bytes: Some(ByteSize(24 << 30)),
            device: Device::Cpu,
            name: "RTX 3090".into(),
            compute_capability: Some((8, 6)),
            labels: ["a".to_owned(), "b".to_owned()].into(),
            ..GpuKind::default()
        };
        let query = "vram=24GiB&device=cpu&gpu_name=RTX+3090&compute_capability=8.6&label=a,b";
        assert_eq!(kind(query), Some(expected));
        assert_eq!(kind("host_memory=1GiB").unwrap().host_memory_bytes, Some(ByteSize(1 << 30)));
        for query in ["vram=24", "vram=", "vran=24GiB", "device=tpu", "compute_capability=8"] {
            assert_eq!(kind(query), None, "{query}");
        }
    }
}
