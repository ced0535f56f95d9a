//! Reasons why a connection to a coordinator failed, in words for users.

use std::error::Error;
use std::io;

use tonic::{Code, Status};

use crate::own_server::{OTHER_ACCOUNT, OtherAccount};

/// Returns why no coordinator answers, from the status of a failed request. `None` if a coordinator
/// did answer.
#[must_use]
pub fn why_unreachable(status: &Status) -> Option<String> {
    if !is_transport(status) {
        let late = status.code() == Code::DeadlineExceeded;
        return late.then(|| status.message().to_owned());
    }
    if let Some(why) = known_cause(status) {
        return Some(why.into());
    }
    let text = causes(status).last().map(ToString::to_string).unwrap_or_default();
    Some(format!("{OTHER_PROTOCOL} ({text})"))
}

/// Returns whether the connection was opened, but what came back is not HTTP/2.
pub(super) fn is_other_protocol(status: &Status) -> bool {
    is_transport(status) && known_cause(status).is_none()
}

fn causes(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(status.source(), |error| (*error).source())
}

fn known_cause(status: &Status) -> Option<&'static str> {
    causes(status).find_map(|error| match error.downcast_ref().map(io::Error::kind) {
        Some(io::ErrorKind::ConnectionRefused) => Some("nothing listens there; is the port right?"),
        Some(io::ErrorKind::TimedOut) => Some(NO_ANSWER),
        Some(io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable) => {
            Some("there is no route to that address")
        }
        _ if error.is::<OtherAccount>() => Some(OTHER_ACCOUNT),
        _ => {
            let text = error.to_string();
            let has = |signs: [&str; 2]| signs.iter().any(|sign| text.contains(sign));
            tls_failure(&text)
                .or(has(["dns error", "lookup address"]).then_some("the host name is not known"))
                .or(has(["deadline", "timed out"]).then_some(NO_ANSWER))
        }
    })
}

/// Returns whether the port on loopback belongs to another account.
#[must_use]
pub fn is_other_account(status: &Status) -> bool {
    known_cause(status) == Some(OTHER_ACCOUNT)
}

/// Returns whether a TLS handshake failed.
pub(super) fn is_tls_failure(status: &Status) -> bool {
    causes(status).any(|error| tls_failure(&error.to_string()).is_some())
}

/// Returns whether the server may have refused the client's certificate.
///
/// In TLS 1.3 the client's handshake ends before the server checks the certificate. The server's
/// alert is lost if the client writes first, and the client then sees only a closed connection.
pub(super) fn is_refused_certificate(status: &Status) -> bool {
    let signs = ["received fatal alert", "connection closed", "broken pipe", "connection reset"];
    causes(status).any(|error| {
        let text = error.to_string().to_lowercase();
        signs.iter().any(|sign| text.contains(sign))
    })
}

/// Explains an error message of rustls.
fn tls_failure(text: &str) -> Option<&'static str> {
    let known = [
        (
            "UnknownIssuer",
            "it belongs to another fleet than the token; ask its admin for a new one",
        ),
        (
            "CertificateExpired",
            "by its clock, this agent's certificate has expired or is not valid yet",
        ),
        ("certificate expired", "its certificate has expired; is this machine's clock right?"),
        (
            "certificate not valid yet",
            "its certificate is not valid yet; is this machine's clock right?",
        ),
        ("InvalidContentType", "it answers without TLS; if it is on this machine, write http://"),
    ];
    known.iter().find(|(part, _)| text.contains(part)).map(|(_, why)| *why)
}

/// Reason for a connection that was opened, but not answered with HTTP/2.
pub const OTHER_PROTOCOL: &str = "something else listens there, or it expects TLS";
const NO_ANSWER: &str = "no answer; is the address right, and is a firewall in between?";

/// Returns whether the connection failed. `false` if the coordinator refused the request.
pub(super) fn is_transport(status: &Status) -> bool {
    std::error::Error::source(status).is_some()
        || (status.code() == Code::Unknown && status.message().contains("transport error"))
        // tonic drops the status of a reply that ends within a message.
        || (status.code() == Code::Internal && status.message().starts_with("Unexpected EOF decoding"))
}

/// Returns whether a coordinator has answered that it cannot serve now, as during an election.
pub(super) fn is_leaderless(status: &Status) -> bool {
    status.code() == Code::Unavailable && !is_transport(status)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use crate::Client;

    /// Returns the error of a command whose coordinator answers with `reply` and hangs up.
    async fn told(reply: &'static [u8]) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.read(&mut [0; 1024]).await;
                let _ = stream.write_all(reply).await;
            }
        });
        Client::connect(&address).unwrap().agents().await.unwrap_err().message
    }

    #[test]
    fn a_refused_certificate_is_suspected_without_its_alert() {
        for (cause, expected) in [
            ("received fatal alert: CertificateExpired", true),
            ("connection closed", true),
            ("stream closed because of a broken pipe", true),
            ("Connection reset by peer (os error 104)", true),
            ("Connection refused (os error 111)", false),
        ] {
            let status = tonic::Status::from_error(Box::new(std::io::Error::other(cause)));
            assert_eq!(super::is_refused_certificate(&status), expected, "{cause}");
        }
    }

    #[tokio::test]
    async fn another_program_on_the_port_is_recognised() {
        for reply in [
            &b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n"[..],
            b"SSH-2.0-OpenSSH_9.6\r\n",
            // The alert of a TLS server that gets plain text.
            b"\x15\x03\x01\x00\x02\x02\x46",
        ] {
            let message = told(reply).await;
            assert!(message.contains("something else listens there"), "{message}");
        }
    }

    #[tokio::test]
    async fn unknown_host_and_closed_port_have_different_errors() {
        let message = |address: String| async move {
            Client::connect(&address).unwrap().agents().await.unwrap_err().message
        };
        // No name server is asked for a label of more than 63 characters.
        let host = format!("{}.invalid:7070", "x".repeat(64));
        let unknown = message(host).await;
        assert!(unknown.ends_with("the host name is not known"), "{unknown}");
        let closed = message("127.0.0.1:1".into()).await;
        assert!(closed.ends_with("nothing listens there; is the port right?"), "{closed}");
    }
}
