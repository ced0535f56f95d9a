//! Announcements of autoscalers.

use std::sync::Arc;

use fleetune_proto::convert::json::{from_json, to_json};
use fleetune_proto::v1::{self, autoscalers_server};
use fleetune_scheduler::state::Command;
use fleetune_scheduler::state::transitions::announcements::announced;
use fleetune_shared::UserName;
use fleetune_shared::demand::Announcement;

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::error::Error;

/// Maximum size of an announcement, which the state keeps.
const ANNOUNCEMENT_BYTES_MAX: usize = 16 << 10;

pub(super) struct Autoscalers(pub(super) Arc<Coordinator>);

service!(autoscalers_server::Autoscalers for Autoscalers {
    announce(v1::Json) -> v1::Json;
});

impl Autoscalers {
    async fn announce(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let bytes = call.request.text.len();
        if bytes > ANNOUNCEMENT_BYTES_MAX {
            return Err(Error::LimitExceeded(format!(
                "the announcement has {bytes} bytes, expected at most {ANNOUNCEMENT_BYTES_MAX}"
            )));
        }
        let said: Announcement = from_json(&call.request)?;
        call.caller.set_subject(&said.name);
        let user = call.caller.user().map_or("", UserName::as_str);
        let autoscaler = announced(&self.0.present_state(), user, said).map_err(Error::Invalid)?;
        // A repeated request does no harm, so it needs no receipt.
        let command = Command::Announce(Box::new(autoscaler));
        self.0.propose(&command).await?;
        Ok(to_json(&()))
    }
}
