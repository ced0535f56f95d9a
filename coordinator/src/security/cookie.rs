//! Cookie of a browser that has signed in.
//!
//! A browser sends a cookie to every port of its host, and on loopback another account may listen on
//! one of them. So the cookie has the token's secret under a mask that only its own account's
//! connections remove.

use axum::http::{HeaderMap, header};
use fleetune_proto::tls::Authority;
use fleetune_proto::tls::acceptor::Channel;

pub(crate) const NAME: &str = "fleetune";

/// Returns the value of the cookie for a token's secret, or the secret for that value. Both are
/// hexadecimal.
pub(crate) fn masked(text: &str, channel: Channel, authority: &Authority) -> String {
    let Channel::OtherAccount(account) = channel else { return text.to_owned() };
    let (_, private_key) = authority.export();
    let key = blake3::derive_key("fleetune cookie of an account", private_key.as_bytes());
    let mask = blake3::keyed_hash(&key, &account.to_le_bytes()).to_hex();
    let xor = |(a, b): (char, char)| char::from_digit(a.to_digit(16)? ^ b.to_digit(16)?, 16);
    text.chars().zip(mask.chars()).map_while(xor).collect()
}

/// Returns the value of the cookie in a request.
pub(crate) fn value(headers: &HeaderMap) -> Option<&str> {
    // Over HTTP/2, a browser may send each cookie as a header of its own.
    let cookies = headers.get_all(header::COOKIE).into_iter().filter_map(|it| it.to_str().ok());
    let mut cookies = cookies.flat_map(|it| it.split("; ")).filter_map(|it| it.split_once('='));
    cookies.find(|(name, _)| *name == NAME).map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cookie_is_found_among_others() {
        let headers = |text: &str| HeaderMap::from_iter([(header::COOKIE, text.parse().unwrap())]);
        assert_eq!(value(&headers("a=b; fleetune=abc")), Some("abc"));
        let mut two = headers("other=abc");
        assert_eq!(value(&two), None);
        two.append(header::COOKIE, "fleetune=def".parse().unwrap());
        assert_eq!(value(&two), Some("def"));
    }

    #[test]
    fn a_cookie_gives_the_secret_only_for_its_account() {
        let folder = tempfile::tempdir().unwrap();
        let (authority, secret) = (Authority::open(folder.path()).unwrap(), "09af".repeat(8));
        let cookie = masked(&secret, Channel::OtherAccount(1001), &authority);
        assert_eq!(masked(&cookie, Channel::OtherAccount(1001), &authority), secret);
        for other in [Channel::OtherAccount(1002), Channel::Plain, Channel::Tls] {
            assert_ne!(masked(&cookie, other, &authority), secret, "{other:?}");
        }
    }
}
