//! The server on a socket of its own.

mod access;
pub(crate) mod connections;
pub(crate) mod routes;

use std::io;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use fleetune_loopback::admits_own_account;
use fleetune_spec::stored_responses::{SERVER_STORE_BYTES, StoredResponses};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::time::timeout;

pub use access::ApiKey;

use self::connections::{Connections, Peer};
use crate::adapters::Catalog;
use crate::error::ApiError;
use crate::server::Server;

/// Time that answers get to end at a shutdown, and time that their errors get to be sent after it.
const GRACE: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(1)];

/// Routes of a server, with its names and its key. They answer 503 until [`Self::open`].
#[derive(Clone)]
pub struct Site(Arc<Parts>);

struct Parts {
    server: OnceLock<Server>,
    catalog: Catalog,
    responses: StoredResponses,
    key: Option<ApiKey>,
    version: &'static str,
}

impl Site {
    /// Creates the routes. `version` is what `/version` reports.
    #[must_use]
    pub fn new(catalog: Catalog, key: Option<ApiKey>, version: &'static str) -> Self {
        let responses = StoredResponses::new(SERVER_STORE_BYTES);
        Self(Arc::new(Parts { server: OnceLock::new(), catalog, responses, key, version }))
    }

    /// Gives the routes their server, once it has loaded. Only the first call has an effect.
    pub fn open(&self, server: Server) {
        self.0.server.get_or_init(|| server);
    }

    /// Returns the routes as a service.
    pub fn router(&self) -> Router {
        routes::router(self.clone())
    }

    /// Answers on a socket until `shutdown` resolves. Answers under way then get a few seconds to end.
    ///
    /// # Errors
    /// If there is no key, and other machines can reach the socket or the system cannot tell accounts.
    pub async fn serve(
        &self,
        listener: TcpListener,
        shutdown: impl Future<Output = ()>,
    ) -> io::Result<()> {
        let address = listener.local_addr()?;
        if self.0.key.is_none() && !admits_own_account(address.ip()) {
            return Err(io::Error::other(format!("listening on {address} needs a key")));
        }
        let (close, closed) = oneshot::channel::<()>();
        let routes = self.router().into_make_service_with_connect_info::<Peer>();
        let serving = axum::serve(Connections(listener), routes);
        let mut serving =
            pin!(serving.with_graceful_shutdown(async { _ = closed.await }).into_future());
        tokio::select! {
            result = &mut serving => return result,
            () = shutdown => drop(close),
        }
        for time in GRACE {
            let ended = timeout(time, &mut serving).await;
            self.0.server.get().into_iter().for_each(Server::stop);
            if let Ok(result) = ended {
                return result;
            }
        }
        Ok(())
    }

    fn server(&self) -> Result<&Server, ApiError> {
        self.0.server.get().ok_or_else(|| ApiError::unavailable("the model is loading"))
    }
}
