//! Files of models that the coordinator downloads from its hub.

use fleetune_shared::BlobHash;

use super::{Client, ClientError, ErrorCode};
use crate::blob::read_hash;
use crate::v1::hub_client::HubClient;
use crate::v1::{self, hub_reply::State};

/// State of a file of the hub on the coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HubFileState {
    /// The coordinator has no hub, or is of an earlier release.
    NoHub,
    /// The coordinator's hub does not give it the file, for this reason.
    Refused(String),
    /// The file is on its way, or can be downloaded.
    Coming {
        bytes_done: u64,
    },
    Stored(BlobHash),
}

impl Client {
    /// Asks whether the coordinator has a file or can download it.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn check_hub(&self, file: v1::HubRequest) -> Result<HubFileState, ClientError> {
        self.ask_hub(file, false).await
    }

    /// Makes the coordinator download a file, and returns how far it is.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn fetch_from_hub(&self, file: v1::HubRequest) -> Result<HubFileState, ClientError> {
        self.ask_hub(file, true).await
    }

    async fn ask_hub(
        &self,
        file: v1::HubRequest,
        starts: bool,
    ) -> Result<HubFileState, ClientError> {
        let message = v1::HubRequest { upload: self.upload.to_string(), ..file };
        let ask = || async {
            let (mut hub, message) = (HubClient::new(self.transport()), message.clone());
            if starts { hub.fetch(message).await } else { hub.check(message).await }
        };
        let invalid = |why: String| ClientError::new(ErrorCode::Internal, why);
        let reply = self.call_with_retry(ask).await?;
        Ok(match reply.state {
            Some(State::NoHub(_)) => HubFileState::NoHub,
            Some(State::Refusal(why)) => HubFileState::Refused(why),
            Some(State::BytesDone(bytes_done)) => HubFileState::Coming { bytes_done },
            Some(State::Blob(hash)) => HubFileState::Stored(read_hash(&hash).map_err(invalid)?),
            None => return Err(invalid("the reply has no state".into())),
        })
    }
}
