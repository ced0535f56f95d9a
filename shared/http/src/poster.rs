//! A blocking client for POST requests.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use reqwest::blocking::{Client, ClientBuilder, RequestBuilder};
use reqwest::redirect::Policy;
use reqwest::{IntoUrl, Proxy};

use crate::USER_AGENT;
use crate::proxy::proxy_for;

/// Client that follows no redirect, which could lead to a host that nobody has allowed, or turn a POST
/// into a GET. It trusts the certificate authorities of the system. Its clones share their connections.
/// It obeys `HTTPS_PROXY` and its relatives, except for loopback.
///
/// The client has no thread or socket before its first request, so any code may create it. A request
/// blocks, and needs a thread outside of tokio.
#[derive(Clone, Default)]
pub struct Poster {
    client: Arc<OnceLock<Client>>,
}

impl Poster {
    /// Begins a request, whose reply must be complete within `timeout`.
    ///
    /// # Errors
    /// If the client cannot start.
    pub fn post(&self, url: impl IntoUrl, timeout: Duration) -> reqwest::Result<RequestBuilder> {
        Ok(self.client()?.post(url).timeout(timeout))
    }

    fn client(&self) -> reqwest::Result<&Client> {
        if let Some(client) = self.client.get() {
            return Ok(client);
        }
        let variable = |name: &str| std::env::var(name).ok();
        // A container without certificate authorities trusts no server, but can use plain HTTP.
        let trusting_nobody = |_| builder(variable).tls_certs_only([]).build();
        let client = builder(variable).build().or_else(trusting_nobody)?;
        Ok(self.client.get_or_init(|| client))
    }
}

fn builder(variable: impl Fn(&str) -> Option<String> + Send + Sync + 'static) -> ClientBuilder {
    // This replaces reqwest's own choice, which takes the proxy of macOS without its exceptions.
    let proxy = Proxy::custom(move |url| proxy_for(url, &variable));
    Client::builder().user_agent(USER_AGENT).redirect(Policy::none()).proxy(proxy)
}

#[cfg(test)]
mod tests {
    use std::io::{self, BufRead, BufReader, Read, Write};
    use std::net::TcpListener;
    use std::thread;

    use fleetune_test_support::in_child_process;

    use super::*;
    use crate::HttpFailure;

    const REDIRECT: &str = "HTTP/1.1 307 Moved\r\nlocation: /other\r\ncontent-length: 0\r\n\r\n";

    /// Posts to a server that gives one `reply`, or hangs up if that is empty. Returns the status.
    fn ask(scheme: &str, reply: &'static str) -> Result<u16, HttpFailure> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("{scheme}://{}/secret", listener.local_addr().unwrap());
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            stream.read_exact(&mut [0]).unwrap();
            if !reply.is_empty() {
                stream.write_all(reply.as_bytes()).unwrap();
                // Closing a socket with unread bytes would reset the connection.
                _ = io::copy(&mut stream, &mut io::sink());
            }
        });
        let response = Poster::default().post(url, Duration::from_secs(60))?.send()?;
        Ok(response.status().as_u16())
    }

    #[test]
    fn a_failure_has_its_kind_and_no_url() {
        assert_eq!(ask("http", "hello\r\n\r\n"), Err(HttpFailure::Invalid));
        assert_eq!(ask("ftp", ""), Err(HttpFailure::Invalid));
        let (broken, plain) = (ask("http", ""), ask("https", REDIRECT));
        assert!(matches!(broken, Err(HttpFailure::Connection(_))), "{broken:?}");
        assert!(matches!(plain, Err(HttpFailure::Tls(_))), "{plain:?}");
        assert!(!format!("{broken:?} {plain:?}").contains("secret"));
    }

    #[test]
    fn a_proxy_gets_the_request_and_its_password() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let proxy = thread::spawn(move || {
            let (stream, _) = listener.accept().unwrap();
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            (&stream).write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
            head
        });
        let variable =
            move |name: &str| (name == "HTTP_PROXY").then(|| format!("http://a:b@{address}"));
        let client = builder(variable).resolve("judge.test", address).build().unwrap();
        let url = format!("http://judge.test:{}/score", address.port());
        client.post(&url).send().unwrap();
        let head = proxy.join().unwrap();
        assert_eq!(head[0], format!("POST {url} HTTP/1.1"));
        assert!(head.iter().any(|line| line == "proxy-authorization: Basic YTpi"), "{head:?}");
    }

    #[test]
    fn a_redirect_is_the_reply() {
        assert_eq!(ask("http", REDIRECT), Ok(307));
    }

    #[test]
    fn plain_http_needs_no_certificate_authority() {
        in_child_process(&["SSL_CERT_FILE=/dev/null", "SSL_CERT_DIR=/dev/null"], || {
            assert_eq!(ask("http", "HTTP/1.1 204 No Content\r\n\r\n"), Ok(204));
        });
    }
}
