//! Tokens that an admin hands to users, agents and coordinators.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use super::Fingerprint;

/// Purpose of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// Admits one agent. Works once.
    Agent,
    /// Identifies a user until it is revoked.
    User,
    /// Admits one coordinator. Works once.
    Coordinator,
}

impl TokenKind {
    fn prefix(self) -> &'static str {
        match self {
            Self::Agent => "fleetune-agent-",
            Self::User => "fleetune-user-",
            Self::Coordinator => "fleetune-coordinator-",
        }
    }
}

/// Error for text that is not a token.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("this is not a token; copy the whole line that `fleetune token create` printed")]
pub struct TokenError;

/// Token, written as `fleetune-agent-AUTHORITY-SECRET`. The authority's fingerprint lets its owner
/// recognise the coordinator before the secret is sent.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    pub kind: TokenKind,
    /// Certificate authority of the fleet.
    pub authority: Fingerprint,
    /// Random text. The coordinator stores only its hash.
    pub secret: String,
}

impl Token {
    /// Creates a token with a random secret of 122 bits.
    #[must_use]
    pub fn new(kind: TokenKind, authority: Fingerprint) -> Self {
        Self { kind, authority, secret: uuid::Uuid::new_v4().simple().to_string() }
    }
}

/// Returns the hash under which a coordinator stores a secret.
#[must_use]
pub fn hash_secret(secret: &str) -> [u8; 32] {
    *blake3::hash(secret.as_bytes()).as_bytes()
}

/// Hides the secret.
impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({}{}-…)", self.kind.prefix(), self.authority)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}-{}", self.kind.prefix(), self.authority, self.secret)
    }
}

impl FromStr for Token {
    type Err = TokenError;
    fn from_str(text: &str) -> Result<Self, TokenError> {
        let text = text.trim();
        let of = |kind: TokenKind| Some((kind, text.strip_prefix(kind.prefix())?));
        let kinds = [TokenKind::Agent, TokenKind::User, TokenKind::Coordinator];
        let (kind, rest) = kinds.into_iter().find_map(of).ok_or(TokenError)?;
        let (authority, secret) = rest.split_once('-').ok_or(TokenError)?;
        let is_secret = secret.len() == 32 && secret.bytes().all(|b| b.is_ascii_hexdigit());
        let authority = authority.parse().map_err(|_| TokenError)?;
        is_secret.then(|| Self { kind, authority, secret: secret.into() }).ok_or(TokenError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_text_and_hides_its_secret() {
        for kind in [TokenKind::Agent, TokenKind::User, TokenKind::Coordinator] {
            let token = Token::new(kind, Fingerprint::of(b"authority"));
            assert_eq!(token.to_string().parse(), Ok(token.clone()));
            assert!(!format!("{token:?}").contains(&token.secret));
            // A line that was not copied completely.
            let cut = &token.to_string()[..60];
            assert_eq!(cut.parse::<Token>(), Err(TokenError));
        }
    }
}
