//! Choice of the proxy for a URL.

use std::net::IpAddr;

use hyper::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use reqwest::Url;

/// Returns the proxy that the environment's variables name for a URL. Loopback has none.
pub(crate) fn proxy_for(url: &Url, variable: &dyn Fn(&str) -> Option<String>) -> Option<String> {
    let value = |name: &str| {
        let set = |spelling: &str| variable(spelling).filter(|text| !text.is_empty());
        set(name).or_else(|| set(&name.to_lowercase()))
    };
    let of_scheme = if url.scheme() == "https" { "HTTPS_PROXY" } else { "HTTP_PROXY" };
    let proxy = value(of_scheme).or_else(|| value("ALL_PROXY"))?;
    let exempt = value("NO_PROXY").unwrap_or_default();
    (!is_loopback(url) && !is_listed(url, &exempt)).then_some(proxy)
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost"
        || host.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
}

/// Returns whether a value of `NO_PROXY` covers the host of a URL.
fn is_listed(url: &Url, list: &str) -> bool {
    // The matcher applies `*` only to names, and knows `*.corp` only as `.corp`.
    let entries = list.split(',').map(|entry| match entry.trim() {
        "*" => "*,0.0.0.0/0,::/0",
        entry => entry.trim_start_matches('*'),
    });
    let matcher =
        Matcher::builder().all("any-proxy").no(Vec::from_iter(entries).join(",")).build_lossy();
    url.as_str().parse::<Uri>().is_ok_and(|uri| matcher.intercept(&uri).is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(url: &str, variables: &[(&str, &str)]) -> Option<String> {
        let variable =
            |name: &str| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned());
        proxy_for(&Url::parse(url).unwrap(), &variable)
    }

    #[test]
    fn the_scheme_chooses_the_proxy() {
        let all = [("HTTP_PROXY", "plain"), ("https_proxy", "tls"), ("ALL_PROXY", "all")];
        assert_eq!(chosen("http://judge.test", &all).as_deref(), Some("plain"));
        assert_eq!(chosen("https://judge.test", &all).as_deref(), Some("tls"));
        assert_eq!(chosen("http://judge.test", &all[1..]).as_deref(), Some("all"));
        assert_eq!(chosen("https://judge.test", &all[..1]), None);
    }

    #[test]
    fn loopback_and_listed_hosts_have_no_proxy() {
        for (list, host, is_direct) in [
            ("", "LocalHost:9000", true),
            ("", "127.0.0.2", true),
            ("", "[::1]", true),
            ("", "[::ffff:127.0.0.1]", true),
            ("", "192.0.2.7", false),
            ("*", "192.0.2.7", true),
            ("lab, *", "[2001:db8::7]", true),
            ("*", "judge.test", true),
            ("*.corp", "judge.corp", true),
            ("*.corp", "judge.notcorp", false),
            ("*.corp", "192.0.2.7", false),
            ("192.0.2.0/24", "192.0.2.7:9000", true),
        ] {
            let proxy =
                chosen(&format!("http://{host}"), &[("ALL_PROXY", "all"), ("no_proxy", list)]);
            assert_eq!(proxy.is_none(), is_direct, "{host} with `{list}`");
        }
    }
}
