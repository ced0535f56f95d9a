//! The request that precedes all others on a connection to a coordinator.

use fleetune_shared::protocol::{ProgramVersion, mismatch};
use tonic::body::Body;
use tonic::codegen::http::{self, StatusCode, header};
use tonic::{Code, Status};

use super::connection::Connection;
use crate::protocol::GREETING_PATH;

/// Returns `None` if the coordinator checks the protocol number. Returns the reply if something else has
/// answered, such as a proxy whose coordinator is down.
///
/// # Errors
/// The connection has failed, or the coordinator has no protocol number.
pub(super) async fn greet(connection: &Connection) -> Result<Option<http::Response<Body>>, Status> {
    let request = http::Request::post(GREETING_PATH)
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .body(Body::empty())
        .expect("its path and headers are valid");
    let reply = connection.send(request).await?;
    let code = reply.headers().get(Status::GRPC_STATUS).map(|it| Code::from_bytes(it.as_bytes()));
    match (code, reply.status()) {
        (Some(Code::Ok), _) => Ok(None),
        (Some(Code::Unimplemented), _) | (_, StatusCode::NOT_FOUND) => {
            let coordinator = ("the coordinator", ProgramVersion::UNNUMBERED);
            let upgrade = mismatch(coordinator, ("this program", ProgramVersion::OWN));
            Err(Status::failed_precondition(upgrade.expect("this program has a number")))
        }
        _ => Ok(Some(reply)),
    }
}
