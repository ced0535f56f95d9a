//! Files of models that the coordinator downloads from its hub.

use super::{Client, ClientError};
use crate::routes;
pub use crate::routes::messages::HubFileState;
use crate::routes::messages::HubRequest;

impl Client {
    /// Asks whether the coordinator has a file or can download it.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn check_hub(&self, file: HubRequest) -> Result<HubFileState, ClientError> {
        self.ask(routes::CHECK_HUB, &HubRequest { upload: self.upload.to_string(), ..file }).await
    }

    /// Makes the coordinator download a file, and returns how far it is.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn fetch_from_hub(&self, file: HubRequest) -> Result<HubFileState, ClientError> {
        self.ask(routes::FETCH_FROM_HUB, &HubRequest { upload: self.upload.to_string(), ..file })
            .await
    }
}
