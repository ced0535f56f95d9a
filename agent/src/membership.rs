//! Membership in a fleet with TLS: the agent's certificate, which is renewed three times a day.
//!
//! ```text
//!   join token ──▶ certificate, private key ──▶ fleet.json
//!                       ▲ the agent's key renews them before they expire, and when they are refused
//! ```

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fleetune_blobs::AtomicFile;
use fleetune_proto::client::access::enroll_in;
use fleetune_proto::client::{
    AddressBook, AgentCertificate, Client, ClientError, ErrorCode, host_and_port, split_addresses,
};
use fleetune_proto::tls::{Credentials, Fingerprint, Proof, Token, hash_secret};
use fleetune_proto::waiting::Waiting;
use fleetune_shared::AgentName;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::isolation::{SANDBOX_REMEDY, sandbox};
use crate::runner::now_ms;
use crate::{AgentError, Settings};

const FILE: &str = "fleet.json";

/// Pause between two attempts to join or to renew a certificate.
const PAUSE: Duration = Duration::from_secs(2);
/// Time that a start waits for the renewal of an old certificate.
const RENEWAL_WITHIN: Duration = Duration::from_secs(3);

/// Certificate of the agent as stored in `fleet.json`.
#[derive(Clone, Serialize, Deserialize)]
struct StoredCertificate {
    /// Addresses of the coordinators that issued it, as the user wrote them.
    #[serde(default)]
    address: String,
    authority: Fingerprint,
    /// Hash of the join token that was used.
    token_hash: [u8; 32],
    chain: String,
    key: String,
    /// Time at which the certificate is renewed, in milliseconds since the Unix epoch.
    renew_ms: u64,
}

impl StoredCertificate {
    fn new(
        address: &str,
        certificate: &AgentCertificate,
        authority: Fingerprint,
        token_hash: [u8; 32],
    ) -> Self {
        let AgentCertificate { chain, key, valid } = certificate.clone();
        let renew_ms = now_ms() + valid.as_millis() as u64 / 3;
        Self { address: address.to_owned(), authority, token_hash, chain, key, renew_ms }
    }

    fn read(path: &Path) -> Result<Option<Self>, AgentError> {
        match fs::read(path) {
            Ok(text) => Ok(serde_json::from_slice(&text).ok()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(AgentError::io(path)(error)),
        }
    }

    /// Returns whether it was issued at one of the addresses in `list`.
    fn is_from(&self, list: &str) -> bool {
        split_addresses(list).any(|address| split_addresses(&self.address).any(|it| it == address))
    }

    fn credentials(&self) -> Credentials {
        let proof = Proof::Certificate { chain: self.chain.clone(), key: self.key.clone() };
        Credentials { authority: self.authority, proof }
    }
}

/// Returns a client for the coordinators in `list`, and those that the agent in `folder` has learned.
pub(crate) fn connect(
    list: &str,
    credentials: Option<Credentials>,
    folder: &Path,
) -> Result<Client, ClientError> {
    connect_by(list, credentials, AddressBook::in_folder(folder))
}

/// Returns a client for the coordinators in `list` and in `book`.
pub(crate) fn connect_by(
    list: &str,
    credentials: Option<Credentials>,
    book: AddressBook,
) -> Result<Client, ClientError> {
    let client = match credentials {
        Some(credentials) => Client::connect_with(list, credentials)?,
        None => Client::connect(list)?,
    };
    Ok(client.remembering(book))
}

/// Returns whether an agent in one of `folders` has a certificate from `address`. A loopback address
/// does not show whether the coordinator uses TLS; an earlier join does.
pub(crate) fn has_joined(folders: &[PathBuf], address: &str) -> Result<bool, AgentError> {
    let stored = folders.iter().map(|folder| StoredCertificate::read(&folder.join(FILE)));
    let stored = stored.collect::<Result<Vec<_>, _>>()?;
    Ok(stored.iter().flatten().any(|stored| stored.is_from(address)))
}

/// Returns the certificate in an agent's folder, if the coordinator at `address` needs one.
pub(crate) fn stored_credentials(
    folder: &Path,
    address: &str,
) -> Result<Option<Credentials>, AgentError> {
    let is_needed =
        |stored: &StoredCertificate| stored.is_from(address) || fleetune_proto::uses_tls(address);
    Ok(StoredCertificate::read(&folder.join(FILE))?
        .filter(is_needed)
        .map(|stored| stored.credentials()))
}

/// Returns whether a list has a coordinator on another machine, also as `http://gpu-box:7070`.
fn is_remote(list: &str) -> bool {
    split_addresses(list).map(host_and_port).any(fleetune_proto::uses_tls)
}

/// Returns whether an agent joins the coordinator of another machine or account. On loopback, only
/// another account's demands a certificate, unless the agent's own has TLS.
fn works_for_others(list: &str, needs_certificate: bool, has_own_coordinator: bool) -> bool {
    is_remote(list) || (needs_certificate && !has_own_coordinator)
}

/// Membership of this agent.
pub(crate) struct Membership {
    folder: PathBuf,
    address: String,
    agent: AgentName,
    agent_key: String,
    stored: StoredCertificate,
    credentials: watch::Sender<Credentials>,
}

impl Membership {
    /// Returns the stored membership, or joins the fleet with a token. Returns `None` for a
    /// coordinator without TLS. `has_joined` is the result of [`has_joined`] for this machine.
    ///
    /// # Errors
    /// The token is missing or refused, or this system has no sandbox for trainers.
    pub(crate) async fn open(
        settings: &Settings,
        folder: &Path,
        agent_key: &str,
        has_joined: bool,
        allocation: Option<u64>,
    ) -> Result<Option<Self>, AgentError> {
        let path = folder.join(FILE);
        let stored = StoredCertificate::read(&path)?;
        let needs_certificate =
            settings.token.is_some() || has_joined || fleetune_proto::uses_tls(&settings.join);
        if let Err(why) = sandbox() {
            let lack = format!("this machine has no sandbox for other people's jobs, as {why}");
            // The folder is that of a coordinator of this process, or a link that this account has made.
            let has_own_coordinator = settings.coordinator_dir.as_deref().is_some_and(Path::is_dir);
            if works_for_others(&settings.join, needs_certificate, has_own_coordinator) {
                let error = io::Error::other(format!("{lack}; {SANDBOX_REMEDY}"));
                return Err(AgentError::io(Path::new("--join"))(error));
            }
            warn!("{lack}, so it runs only your own; for those of others, {SANDBOX_REMEDY}");
        }
        if !needs_certificate {
            return Ok(None);
        }
        // A token that was used before is ignored, so that a service can keep it in its command.
        let is_used = |stored: &StoredCertificate| {
            let token = settings.token.as_ref();
            token.is_none_or(|token| hash_secret(&token.secret) == stored.token_hash)
        };
        // The fleet may have forgotten a name since its last allocation.
        let may_be_forgotten = allocation.is_some() && stored.as_ref().is_some_and(is_used);
        let spare_token = settings.token.as_ref().filter(|_| may_be_forgotten);
        let stored = match (stored, &settings.token) {
            (Some(stored), _) if is_used(&stored) => stored,
            (stored, Some(token)) => match join(settings, folder, agent_key, token, allocation)
                .await
            {
                Ok(stored) => {
                    info!("agent {} joined the fleet at {}", settings.name, settings.join);
                    save(&path, &stored).map_err(AgentError::io(&path))?;
                    stored
                }
                // A member of this fleet needs no other token.
                Err(error) => match stored.filter(|stored| stored.authority == token.authority) {
                    Some(stored) => {
                        warn!("{error}; using the certificate of an earlier token");
                        stored
                    }
                    None => return Err(error),
                },
            },
            (_, None) => return Err(AgentError::NoToken(settings.join.clone())),
        };
        let mut membership = Self {
            folder: folder.to_owned(),
            address: settings.join.clone(),
            agent: settings.name.clone(),
            agent_key: agent_key.to_owned(),
            credentials: watch::Sender::new(stored.credentials()),
            stored,
        };
        if spare_token.is_some() || membership.stored.renew_ms <= now_ms() {
            // Without a coordinator, the connection is retried anyway.
            let renewed = timeout(RENEWAL_WITHIN, membership.renew()).await;
            let is_denied = matches!(renewed, Ok(Err(error)) if error.code == ErrorCode::Denied);
            if let Some(token) = spare_token.filter(|_| is_denied) {
                match join(settings, folder, agent_key, token, allocation).await {
                    Ok(stored) => {
                        save(&path, &stored).map_err(AgentError::io(&path))?;
                        membership.credentials.send_replace(stored.credentials());
                        membership.stored = stored;
                    }
                    // The next renewal ends the agent, and says what to do.
                    Err(error) => warn!("{error}"),
                }
            }
        }
        Ok(Some(membership))
    }

    pub(crate) fn credentials(&self) -> watch::Receiver<Credentials> {
        self.credentials.subscribe()
    }

    async fn renew(&mut self) -> Result<(), ClientError> {
        let anonymous = Credentials { authority: self.stored.authority, proof: Proof::None };
        let client = connect(&self.address, Some(anonymous), &self.folder)?;
        let (agent, key, token_hash) = (&self.agent, &self.agent_key, self.stored.token_hash);
        let certificate = client.enroll_with_token_hash(agent, key, None, token_hash).await?;
        self.stored = StoredCertificate::new(
            &self.address,
            &certificate,
            self.stored.authority,
            self.stored.token_hash,
        );
        self.credentials.send_replace(self.stored.credentials());
        let path = self.folder.join(FILE);
        if let Err(error) = save(&path, &self.stored) {
            warn!("{}: {error}", path.display());
        }
        Ok(())
    }

    /// Renews the certificate before it expires and whenever the coordinator refuses it, and gives
    /// it to `clients`. Returns the reason when the admission has ended.
    pub(crate) async fn renew_periodically(mut self, clients: [Client; 3]) -> String {
        let mut waiting = Waiting::logged("a new certificate");
        loop {
            let left_ms = self.stored.renew_ms.saturating_sub(now_ms());
            if left_ms > 0 {
                tokio::select! {
                    // Short pauses, because the machine's clock may be set.
                    () = sleep(Duration::from_millis(left_ms).min(Duration::from_secs(60))) => continue,
                    () = clients[0].certificate_refused() => self.stored.renew_ms = 0,
                    () = clients[1].certificate_refused() => self.stored.renew_ms = 0,
                    () = clients[2].certificate_refused() => self.stored.renew_ms = 0,
                }
            }
            match self.renew().await {
                Ok(()) => {
                    waiting.end();
                    for client in &clients {
                        if let Err(error) = client.renew(self.stored.credentials()) {
                            warn!("the renewed certificate cannot be used: {error}");
                        }
                    }
                }
                Err(error) if error.code == ErrorCode::Denied => return error.message,
                Err(error) => waiting.failed(&error.message),
            }
            sleep(PAUSE).await;
        }
    }
}

/// Joins the fleet with a token. Waits for a coordinator that cannot be reached.
async fn join(
    settings: &Settings,
    folder: &Path,
    agent_key: &str,
    token: &Token,
    allocation: Option<u64>,
) -> Result<StoredCertificate, AgentError> {
    let anonymous = Credentials { authority: token.authority, proof: Proof::None };
    let client = connect(&settings.join, Some(anonymous), folder)?;
    let token_hash = hash_secret(&token.secret);
    let mut waiting = client.waiting_for("admission to the fleet").at_once();
    loop {
        match enroll_in(allocation, &client, &settings.name, agent_key, &token.secret).await {
            Ok(certificate) => {
                return Ok(StoredCertificate::new(
                    &settings.join,
                    &certificate,
                    token.authority,
                    token_hash,
                ));
            }
            Err(error) if error.code == ErrorCode::Unavailable => {
                waiting.pause(&error.message, PAUSE).await;
            }
            Err(error) => {
                let (address, why) = (client.current_address(), error.message);
                return Err(AgentError::Refused { address, why });
            }
        }
    }
}

fn save(path: &Path, stored: &StoredCertificate) -> io::Result<()> {
    AtomicFile::new(path).private().synced().write(serde_json::to_vec(stored)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_address_of_another_machine_is_remote() {
        let lists = ["127.0.0.1:1", "http://localhost:1/", "http://box:1", "[::1]:1,box:1"];
        assert_eq!(lists.map(is_remote), [false, false, true, true]);
    }

    #[test]
    fn only_the_own_coordinator_on_loopback_is_served_without_a_sandbox() {
        assert!(!works_for_others("127.0.0.1:1", false, false));
        assert!(!works_for_others("https://127.0.0.1:1", true, true));
        assert!(works_for_others("https://127.0.0.1:1", true, false));
        assert!(works_for_others("http://box:1", false, true));
    }
}
