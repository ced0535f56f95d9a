//! Mirrors behind TLS, with OpenSSL as the server.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use fleetune_hub::{Access, Digest, HubError, Kind, Remote, RemoteFile, RepoId};
use fleetune_test_support::{in_child_process, reserved_address};
use serde_json::json;

fn openssl(folder: &Path, arguments: &str) -> Command {
    let mut command = Command::new("openssl");
    command.args(arguments.split(' ')).current_dir(folder).stdout(Stdio::null());
    command
}

/// Writes the answers of a hub with one file, for `openssl s_server -WWW`.
fn publish(folder: &Path) -> RemoteFile {
    let commit = "c".repeat(40);
    let hash = "d".repeat(40);
    let tree = json!([{"type": "file", "path": "config.json", "oid": hash, "size": 2}]);
    for (route, answer) in [
        (format!("lab/tiny/resolve/{commit}/config.json"), json!({})),
        (format!("api/models/lab/tiny/tree/{commit}?recursive=true&expand=false"), tree),
    ] {
        let path = folder.join(route);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, answer.to_string()).unwrap();
    }
    let repo = RepoId::parse(Kind::Model, "lab/tiny").unwrap();
    let digest = Digest::parse(&hash).unwrap();
    RemoteFile { repo, commit, name: "config.json".into(), bytes: 2, digest }
}

/// Asks a mirror for its file. The mirror signs its own certificate with these `options` of `openssl req`.
fn ask_mirror(options: &str) -> Result<(), HubError> {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    std::env::set_current_dir(folder).unwrap();
    let file = publish(folder);
    let request = format!(
        "req -x509 -sha512 -nodes -keyout key.pem -out cert.pem -subj /CN=mirror \
         -addext subjectAltName=IP:127.0.0.1 -newkey ec {options}"
    );
    assert!(openssl(folder, &request).status().unwrap().success());

    let address = reserved_address();
    let serve = format!("s_server -WWW -cert cert.pem -key key.pem -accept {address}");
    let mut server = openssl(folder, &serve).spawn().unwrap();
    while TcpStream::connect(&address).is_err() && server.try_wait().unwrap().is_none() {
        std::thread::sleep(Duration::from_millis(20));
    }
    let remote = Remote::new(Access::anonymous(&format!("https://{address}")));
    let offered = remote.and_then(|it| it.offers(&file, &mut Vec::<String>::new()));
    server.kill().unwrap();
    server.wait().unwrap();
    offered
}

/// ring verifies neither certificate, which is why the program uses aws-lc.
#[test]
#[ignore = "needs OpenSSL"]
fn a_mirror_may_sign_with_p521_or_sha512() {
    in_child_process(&["SSL_CERT_FILE=cert.pem", "NO_PROXY=127.0.0.1"], || {
        for curve in ["P-521", "P-384"] {
            let options =
                format!("-pkeyopt ec_paramgen_curve:{curve} -addext basicConstraints=CA:FALSE");
            ask_mirror(&options).expect(curve);
        }
    });
}

#[test]
#[ignore = "needs OpenSSL"]
fn a_refused_certificate_is_no_missing_network() {
    in_child_process(&["SSL_CERT_FILE=cert.pem", "NO_PROXY=127.0.0.1"], || {
        let error = ask_mirror("-pkeyopt ec_paramgen_curve:P-256").unwrap_err();
        assert!(error.message.contains("CaUsedAsEndEntity"), "{error}");
        assert!(error.hint.unwrap().contains("SSL_CERT_FILE"));
    });
}
