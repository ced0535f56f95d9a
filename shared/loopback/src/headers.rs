//! Headers that show that a program sends a request for somebody else: a proxy for its client, or a
//! browser for a foreign page.

use std::net::IpAddr;

use http::header::HOST;
use http::request::Parts;

/// Headers that proxies add.
pub const PROXY_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];

/// Returns whether a request says that it has passed a proxy.
#[must_use]
pub fn is_proxied(request: &Parts) -> bool {
    PROXY_HEADERS.into_iter().any(|name| request.headers.contains_key(name))
}

/// Returns whether a request names loopback as its host and has passed no proxy.
#[must_use]
pub fn is_direct(request: &Parts) -> bool {
    !is_proxied(request) && host_of(request).is_some_and(names_loopback)
}

/// Returns the name and port that the client used.
#[must_use]
pub fn host_of(request: &Parts) -> Option<&str> {
    let authority = request.uri.authority().map(|authority| authority.as_str());
    authority.or_else(|| request.headers.get(HOST)?.to_str().ok())
}

/// Returns whether `HOST` or `HOST:PORT` names loopback. A proxy passes on its own name, and a
/// foreign page can use a name of its own that leads here (DNS rebinding).
#[must_use]
pub fn names_loopback(host: &str) -> bool {
    let split = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let name = split.map_or(host, |(name, _)| name).trim_matches(['[', ']']);
    name == "localhost" || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_this_machine_are_loopback() {
        for host in ["localhost:7070", "127.0.0.1:7070", "[::1]:7070", "[::1]", "localhost"] {
            assert!(names_loopback(host), "{host}");
        }
        for host in ["evil.example:7070", "10.0.0.5", "localhost.evil.example", ""] {
            assert!(!names_loopback(host), "{host}");
        }
    }

    #[test]
    fn a_proxy_is_known_by_its_headers() {
        let with = |name| http::Request::get("/").header(name, "a").body(()).unwrap().into_parts();
        assert!(is_proxied(&with("X-Forwarded-For").0) && is_proxied(&with("Via").0));
        assert!(!is_proxied(&with("User-Agent").0));
    }
}
