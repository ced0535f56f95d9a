//! Login of a user: a coordinator's address and a token, stored in a private file.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use fleetune_blobs::AtomicFile;
use serde::{Deserialize, Serialize};

use crate::tls::{Credentials, Proof, Token};

/// Address of a coordinator and the token of a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// URL of the coordinator, such as `https://gpu-box:7070`, or several with commas.
    pub address: String,
    #[serde(with = "as_text")]
    pub token: Token,
}

impl Login {
    /// Returns the login for a server on this machine.
    #[must_use]
    pub fn for_server(mut address: SocketAddr, token: Token) -> Self {
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        Self { address: format!("https://{address}"), token }
    }

    /// Returns the path of the login file in a folder.
    #[must_use]
    pub fn path_in(folder: &Path) -> PathBuf {
        folder.join("login.json")
    }

    /// Reads a login file. Returns `None` if there is none, or if this user cannot read it.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn read(path: &Path) -> io::Result<Option<Self>> {
        match fs::read(path) {
            Ok(text) => Ok(Some(serde_json::from_slice(&text)?)),
            Err(error) => match error.kind() {
                io::ErrorKind::NotFound
                | io::ErrorKind::PermissionDenied
                | io::ErrorKind::NotADirectory => Ok(None),
                _ => Err(error),
            },
        }
    }

    /// Writes the login file, which only its owner can read.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, path: &Path) -> io::Result<()> {
        AtomicFile::new(path).private().synced().write(serde_json::to_vec(self)?)
    }

    /// Returns the credentials for [`crate::Client::connect_with`].
    #[must_use]
    pub fn credentials(&self) -> Credentials {
        self.token.clone().into()
    }
}

/// The credentials of a user.
impl From<Token> for Credentials {
    fn from(token: Token) -> Self {
        Self { authority: token.authority, proof: Proof::Secret(token.secret) }
    }
}

/// Serialises a token as text.
mod as_text {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    use crate::tls::Token;

    pub(super) fn serialize<S: Serializer>(token: &Token, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(token)
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Token, D::Error> {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}
