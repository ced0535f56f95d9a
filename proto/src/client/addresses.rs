//! Addresses of coordinators as users write them: one, or several with commas.

use std::net::IpAddr;

/// Returns the addresses of a list such as `a:7070,b:7070`. An empty one stays, and is invalid.
pub fn split_addresses(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim)
}

/// Returns `HOST:PORT` of an address that may be a URL.
#[must_use]
pub fn host_and_port(address: &str) -> &str {
    address.split_once("://").map_or(address, |(_, rest)| rest).trim_end_matches('/')
}

/// Returns whether a client connects to `address` with TLS. An address without a scheme uses it
/// unless it is a loopback address. A list uses it if one of its addresses does.
#[must_use]
pub fn uses_tls(address: &str) -> bool {
    split_addresses(address).any(|address| match address.split_once("://") {
        Some((scheme, _)) => scheme == "https",
        None => {
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            let host = host.trim_start_matches('[').trim_end_matches(']');
            let is_loopback = |ip: IpAddr| ip.is_loopback();
            host != "localhost" && !host.parse().is_ok_and(is_loopback)
        }
    })
}

/// Returns the URLs of a list, each once. An address without a scheme gets `scheme`.
pub(super) fn urls(list: &str, scheme: &str) -> Vec<String> {
    let url = |address: &str| match address.split_once("://") {
        Some((scheme, rest)) => format!("{scheme}://{}", rest.trim_end_matches('/')),
        None => format!("{scheme}://{}", address.trim_end_matches('/')),
    };
    distinct(split_addresses(list).map(url))
}

/// Returns each URL once, in the order of their first occurrences.
pub(super) fn distinct(urls: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut seen = std::collections::HashSet::new();
    urls.into_iter().filter(|url| seen.insert(url.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_machine_is_reached_without_tls() {
        for plain in ["localhost:7070", "127.0.0.1:7070", "[::1]:7070", "http://gpu-box:7070"] {
            assert!(!uses_tls(plain), "{plain}");
        }
        for secured in ["gpu-box:7070", "10.0.0.1:7070", "https://127.0.0.1:7070"] {
            assert!(uses_tls(secured), "{secured}");
        }
        assert!(!uses_tls("127.0.0.1:7070, localhost:7071"));
        assert!(uses_tls("127.0.0.1:7070,gpu-box:7070"));
    }

    #[test]
    fn a_list_has_each_url_once() {
        assert_eq!(urls("a:1, https://b:2/,a:1/", "https"), ["https://a:1", "https://b:2"]);
    }
}
