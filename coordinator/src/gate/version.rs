//! Refusal of gRPC requests with another protocol number.

use axum::http::{HeaderMap, header};
use fleetune_proto::protocol::version_in;
use fleetune_proto::routes::rule::Open;
use fleetune_shared::protocol::{ProgramVersion, mismatch};

use super::routes;
use crate::error::Error;

/// Returns an error if a request for a gRPC method has a number that the method does not take. It does
/// so for an unknown method too, which another version may have.
pub(super) fn require_protocol(method: &str, headers: &HeaderMap) -> Result<(), Error> {
    let sender = version_in(headers).map_err(Error::Invalid)?;
    let is_user = headers.contains_key(header::AUTHORIZATION);
    let (sender_name, own_name) = match routes::grpc(method).map(|rule| rule.open) {
        // An agent of any number may end its jobs. Placement gives it no new one.
        Some(Open::Agents) => return Ok(()),
        Some(Open::AgentsAnd(_)) if !is_user => return Ok(()),
        _ if matches!(method, "Access/Ping" | "Access/Enroll") => return Ok(()),
        Some(Open::Members) => ("this coordinator", "that coordinator"),
        _ => ("this program", "the coordinator"),
    };
    let upgrade = mismatch((sender_name, sender), (own_name, ProgramVersion::OWN));
    upgrade.map_or(Ok(()), |upgrade| Err(Error::Version(upgrade)))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;
    use fleetune_proto::protocol::set_own_version;

    use super::*;

    #[test]
    fn without_a_number_only_the_routes_of_agents_are_open() {
        let mut headers = HeaderMap::new();
        let of_agents = "Access/Ping Access/Enroll Access/CheckAgent Agents/Session AgentSites/Report \
            Blobs/Stat Blobs/Put Blobs/PutSmall Blobs/Get Blobs/Outboard Downloads/Turn \
            Serving/Tunnel Judges/Grade Fleet/Pause";
        for method in of_agents.split(' ') {
            assert!(require_protocol(method, &headers).is_ok(), "{method}");
        }
        for method in ["Jobs/Cancel", "Cluster/Join", "Peers/Link", "Replication/Hold", "New/Get"] {
            assert!(require_protocol(method, &headers).is_err(), "{method}");
        }
        headers.insert(header::AUTHORIZATION, HeaderValue::from_static("Bearer abc"));
        assert!(require_protocol("Blobs/Put", &headers).is_err());
        set_own_version(&mut headers);
        assert!(require_protocol("Blobs/Put", &headers).is_ok());
    }
}
