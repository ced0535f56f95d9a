//! Access to a coordinator with TLS, through real processes on this machine.

mod cancellations;
mod loops;
mod python_rewards;
mod registration;
mod secrets;
mod sharing;

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, SystemTime};

use fleetune_proto::client::{BlobSources, Peer};
use fleetune_proto::tls::{AgentKey, Authority, Credentials, Proof, Token};
use fleetune_proto::{Client, Login};
use fleetune_shared::{BlobHash, ByteSize};
use fleetune_tests::{Process, TIMEOUT, command_at_home, demo_asset, reserved_address, webhook};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::PROGRAM;
use crate::small_model::small_model;

/// Home folder of the user who runs a coordinator with a data folder of their own.
struct Home {
    address: String,
    coordinator: Option<Process>,
    folder: TempDir,
}

impl Home {
    fn new() -> Self {
        let mut home = Self {
            address: reserved_address(),
            coordinator: None,
            folder: TempDir::new().unwrap(),
        };
        home.restart();
        home
    }

    fn restart(&mut self) {
        self.restart_with("");
    }

    fn restart_with(&mut self, options: &str) {
        self.coordinator = None;
        let listen = self.address.replace("127.0.0.1", "0.0.0.0");
        let line = format!("coordinator --listen {listen} --data-dir big-disk {options}");
        self.coordinator = Some(self.start("coordinator", &line));
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = command_at_home(PROGRAM, self.folder.path());
        command.args(line.split_whitespace());
        command
    }

    fn start(&self, name: &str, line: &str) -> Process {
        Process::spawn(&mut self.command(line), self.path(&format!("{name}.log"))).ready()
    }

    fn run(&self, line: &str) -> Output {
        self.command(line).output().unwrap()
    }

    /// Runs a command as the user of `token`.
    fn run_as(&self, token: &str, line: &str) -> Output {
        self.command(line)
            .env("FLEETUNE_COORDINATOR", format!("https://{}", self.address))
            .env("FLEETUNE_TOKEN", token)
            .output()
            .unwrap()
    }

    fn json(&self, line: &str) -> Value {
        let output = self.run(&format!("{line} --output json"));
        assert!(output.status.success(), "{line}: {output:?}");
        serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    fn token(&self, options: &str) -> String {
        self.json(&format!("token create {options}"))["token"].as_str().unwrap().to_owned()
    }

    fn agent(&self, options: &str) -> Process {
        let gpu = "--name desk --data-dir desk --device cpu --vram 2GiB";
        self.start("desk", &format!("agent --join {} {gpu} {options}", self.address))
    }

    /// Runs a shell script after `eval "$(fleetune env)"`, and returns what it prints. `$PORT` is
    /// the coordinator's port.
    fn shell(&self, script: &str) -> String {
        let output = Command::new("sh")
            .args(["-c", &format!("exec 2>&1; eval \"$(\"$0\" env)\"; {script}"), PROGRAM])
            .current_dir(self.folder.path())
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| name == "PATH"))
            .env("HOME", self.folder.path())
            .env("XDG_CONFIG_HOME", self.path("ann's $files"))
            .env("CURL_CA_BUNDLE", "of-another-site.pem")
            .env("PORT", self.address.rsplit(':').next().unwrap())
            .output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    }

    /// Returns the status and the HTTP version with which curl gets the jobs under a name that
    /// leads to this machine, or curl's exit status.
    fn curl(&self, name: &str, options: &str) -> String {
        self.shell(&format!(
            "curl {options} --silent --output /dev/null --write-out '%{{http_code}} %{{http_version}}' \
             --header \"Authorization: Bearer $OPENAI_API_KEY\" --connect-to ::127.0.0.1: \
             https://{name}:$PORT/api/jobs || echo \" exit $?\""
        ))
    }

    /// Writes NAME.pem and NAME.key: a self-signed certificate with these options of OpenSSL.
    fn certificate(&self, name: &str, options: &str) {
        let said = self.shell(&format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=lab \
             -out {name}.pem -keyout {name}.key {options} && echo done"
        ));
        assert!(said.ends_with("done\n"), "{said}");
    }

    fn recipe(&self, name: &str, more: Value) {
        let mut recipe = json!({
            "name": name, "model_name_or_path": small_model(), "max_steps": 1, "max_length": 64,
            "dataset_name": demo_asset("data.jsonl"),
        });
        recipe.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        fs::write(self.path("r.json"), recipe.to_string()).unwrap();
    }
}

#[test]
fn the_owner_of_the_data_folder_always_has_a_way_in() {
    let mut home = Home::new();
    let refusal = |home: &Home| String::from_utf8(home.run("token list").stderr).unwrap();
    home.json("token revoke --user local-admin");
    assert!(refusal(&home).contains("restart the coordinator"), "{}", refusal(&home));
    home.restart();
    home.json(&format!("login {} --token {}", home.address, home.token("--user ann")));
    assert!(refusal(&home).contains("`fleetune logout`"), "{}", refusal(&home));
    assert!(home.run("logout").status.success());
    assert_eq!(home.json("token list")["users"].as_array().unwrap().len(), 2);
}

#[test]
#[ignore = "slow"]
fn a_viewer_plans_and_a_range_of_others_jobs_resumes_nothing() {
    let home = Home::new();
    let recipe = json!({
        "model_name_or_path": small_model(), "dataset_name": "rows.jsonl", "test_split_size": 1,
        "sweep": {"parameters": {"r": [2, 4]}},
    });
    fs::write(home.path("r.json"), recipe.to_string()).unwrap();
    fs::write(home.path("rows.jsonl"), "{\"text\": \"a row\"}\n".repeat(3)).unwrap();
    let says = |token: &str, line: &str, status, expected: &str| {
        let output = home.run_as(token, line);
        let is_said = String::from_utf8_lossy(&output.stderr).contains(expected);
        assert!(output.status.code() == Some(status) && is_said, "{line}: {output:?}");
    };
    let [vic, bob] = ["--user vic --role viewer", "--user bob"].map(|it| home.token(it));
    for command in ["submit", "sweep"] {
        says(&vic, &format!("{command} r.json --dry-run"), 0, "has not checked the submission");
        home.json("submit r.json");
    }
    says(&bob, "job resume 1-2", 1, "not done: 1-2");
    let elsewhere = format!("sweep r.json --dry-run --coordinator https://{}", reserved_address());
    says("", &elsewhere, 0, "there is no login");
}

#[test]
fn a_new_token_keeps_the_role_unless_one_is_given() {
    let home = Home::new();
    for (options, role) in [
        ("", "submitter"),
        (" --role viewer", "viewer"),
        ("", "viewer"),
        (" --role admin", "admin"),
    ] {
        home.token(&format!("--user ann{options}"));
        let ann = &home.json("token list")["users"][0];
        assert_eq!((&ann["name"], &ann["role"]), (&"ann".into(), &role.into()));
    }
}

#[test]
fn a_certificate_from_a_wrong_clock_is_renewed() {
    let home = Home::new();
    drop(home.agent(&format!("--token {}", home.token("--agent"))));
    let (key, later) =
        (AgentKey::generate().unwrap(), SystemTime::now() + Duration::from_secs(3 * 3600));
    let authority = Authority::open(&home.path("big-disk")).unwrap();
    let path = home.path("desk/fleet.json");
    let mut stored: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    stored["chain"] =
        authority.certify(&"desk".parse().unwrap(), &key.public(), later).unwrap().into();
    stored["key"] = key.to_pem().into();
    fs::write(&path, stored.to_string()).unwrap();
    let _agent = home.agent("--label again");
    let renewed: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    assert_ne!(renewed["chain"], stored["chain"]);
}

#[test]
#[ignore = "slow"]
fn a_revoked_users_webhook_gets_no_more_messages() {
    let home = Home::new();
    let (url, messages) = webhook(204);
    for user in ["gone", "stays", "last"] {
        home.recipe(user, json!({"notify": url}));
        let mut submit = home.command("submit r.json");
        assert!(
            submit
                .env("FLEETUNE_TOKEN", home.token(&format!("--user {user}")))
                .output()
                .unwrap()
                .status
                .success()
        );
    }
    assert_eq!(home.json("token revoke --user gone")["user"], "gone");
    home.json("job cancel 1");
    for (job, user) in [(2, "stays"), (3, "last")] {
        home.json(&format!("job cancel {job}"));
        let text = messages.recv_timeout(TIMEOUT).unwrap()["text"].to_string();
        assert!(text.contains(&format!("job {job} {user}")), "{text}");
    }
    assert!(messages.try_recv().is_err());
}

#[tokio::test]
#[ignore = "slow"]
async fn an_agent_shares_nothing_with_a_revoked_one() {
    let (home, share) = (Home::new(), reserved_address());
    let _desk = home.agent(&format!("--token {} --share {share}", home.token("--agent")));
    home.recipe("job", json!({}));
    home.json("submit r.json --wait");
    let bytes = fs::read(demo_asset("data.jsonl")).unwrap();
    let blob = BlobHash(*blake3::hash(&bytes).as_bytes());

    let login = Login::read(&home.path("big-disk/login.json")).unwrap().unwrap();
    let token: Token = home.token("--agent").parse().unwrap();
    let stranger = Credentials { authority: token.authority, proof: Proof::None };
    let client = Client::connect_with(&login.address, stranger.clone()).unwrap();
    let certificate =
        client.enroll(&"rack".parse().unwrap(), &"k".repeat(32), Some(&token.secret)).await;
    client.renew(certificate.unwrap().credentials(&stranger)).unwrap();
    let download = async |name| {
        let mut sources =
            BlobSources::of(vec![Peer { name: "desk".into(), address: share.clone() }]);
        let (size, path) = (ByteSize(bytes.len() as u64), home.path(name));
        (
            client.download_from(&mut sources, blob, size, &path, |_, _| {}).await.is_ok(),
            sources.failures,
        )
    };
    assert_eq!(download("before").await, (true, Vec::new()));
    home.json("token revoke --agent rack");
    let (has_succeeded, failures) = download("after").await;
    assert!(!has_succeeded && failures[0].contains("`rack` has no access"), "{failures:?}");
}

#[test]
#[ignore = "slow"]
fn a_chat_through_the_fleet_downloads_nothing_and_answers_as_a_local_one() {
    let home = Home::new();
    let _agent = home.agent(&format!("--token {}", home.token("--agent")));
    home.recipe("tuned", json!({"max_steps": 8, "learning_rate": 0.03}));
    home.json("submit r.json --wait");
    fs::write(home.path("said.txt"), "Who are you?\nAnd then?\n/adapter\nWhy?\n").unwrap();
    let chat = |options: &str| {
        let line = format!("chat {options} --temperature 0 --max-new-tokens 6");
        let said = fs::File::open(home.path("said.txt")).unwrap();
        let mut command = home.command(&line);
        let output =
            command.env("XDG_CACHE_HOME", home.path("cache")).stdin(said).output().unwrap();
        [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap())
    };
    let [fleet, notes] = chat("--fleet --compare base job:1");
    assert!(!home.path("cache").exists());
    let [local, _] = chat(&format!("--base {} --compare base job:1", small_model().display()));
    assert!(home.path("cache").exists());
    assert_eq!(fleet, local, "{notes}");
    let answers: Vec<_> = fleet.split("── ").filter_map(|it| it.split_once('\n')).collect();
    assert!(answers.len() == 4 && answers[0].1 != answers[1].1, "{fleet}");

    let [nothing, refusal] = chat("--fleet job:99");
    assert!(nothing.is_empty() && refusal.contains("job:99"), "{refusal}");
    assert!(chat("--fleet")[1].contains("name a result such as job:12"));
}

/// Exit status of curl for a certificate that it refuses.
const CURL_REFUSES: &str = "000 0 exit 60\n";

#[test]
#[ignore = "needs curl and Python"]
fn curl_and_python_accept_the_fleets_certificate() {
    let mut home = Home::new();
    home.restart_with("--tls-name GPU-box.example --tls-name 192.0.2.7");
    for name in ["localhost", "127.0.0.1", "gpu-box.example", "192.0.2.7", "$(uname -n)"] {
        assert_eq!(home.curl(name, "--http1.1"), "200 1.1", "{name}");
    }
    assert_eq!(home.curl("localhost", "--http2"), "200 2");
    assert_eq!(home.curl("localhost", "--no-alpn --tls-max 1.2"), "200 1.1");
    assert_eq!(home.curl("other.example", ""), CURL_REFUSES);

    // Python sets the flag by itself since 3.13.
    let python = r#"
import json, os, ssl, urllib.request
context = ssl.create_default_context()
context.verify_flags |= ssl.VERIFY_X509_STRICT
url = os.environ["OPENAI_BASE_URL"].removesuffix("/v1") + "/api/jobs"
request = urllib.request.Request(url, headers={"Authorization": "Bearer " + os.environ["OPENAI_API_KEY"]})
print(urllib.request.urlopen(request, context=context).status)
"#;
    assert_eq!(home.shell(&format!("python3 -c '{python}'")), "200\n");
}

#[test]
#[ignore = "needs curl and OpenSSL"]
fn a_labs_certificate_serves_its_names_and_agents_keep_the_fleets() {
    let mut home = Home::new();
    home.certificate(
        "lab",
        "-nodes -addext subjectAltName=DNS:*.lab.example,DNS:coordinator.fleet",
    );
    home.restart_with("--tls-cert lab.pem --tls-key lab.key");
    assert_eq!(home.curl("gpu.lab.example", "--http1.1 --cacert lab.pem"), "200 1.1");
    assert_eq!(home.curl("gpu.lab.example", ""), CURL_REFUSES);
    assert_eq!(home.curl("localhost", "--http1.1"), "200 1.1");
    drop(home.agent(&format!("--token {}", home.token("--agent"))));
}

#[test]
#[ignore = "needs OpenSSL"]
fn a_bad_certificate_or_key_is_named() {
    let home = Home::new();
    home.certificate("lab", "-nodes -addext subjectAltName=DNS:lab.example");
    home.certificate("nameless", "-nodes");
    home.certificate("locked", "-passout pass:secret");
    let whole = fs::read_to_string(home.path("lab.pem")).unwrap();
    fs::write(home.path("cut.pem"), &whole[..200]).unwrap();
    for (certificate, key, expected) in [
        ("missing.pem", "lab.key", "missing.pem: No such file"),
        ("lab.key", "lab.pem", "lab.key: no certificate"),
        ("cut.pem", "lab.key", "cut.pem: damaged PEM"),
        ("/dev/zero", "lab.key", "/dev/zero: larger than 1 MiB"),
        ("nameless.pem", "nameless.key", "nameless.pem: the first certificate has no host name"),
        ("lab.pem", "lab.pem", "lab.pem: no key"),
        ("lab.pem", "locked.key", "locked.key: the key has a password"),
        (
            "lab.pem",
            "nameless.key",
            "nameless.key: not the key of the first certificate in lab.pem",
        ),
    ] {
        let options = format!("--listen 0.0.0.0:0 --tls-cert {certificate} --tls-key {key}");
        let output = home.run(&format!("service install --dry-run coordinator {options}"));
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(2) && said.contains(expected), "{said}");
    }
    let options = "--listen 0.0.0.0:0 --tls-cert lab.pem --tls-key lab.key";
    let unit = home.run(&format!("service install --dry-run coordinator {options}")).stdout;
    let unit = String::from_utf8(unit).unwrap();
    assert!(unit.contains(" --tls-key ${CREDENTIALS_DIRECTORY}/tls-key\n"), "{unit}");
    assert!(unit.contains("\nLoadCredential=tls-cert:/"), "{unit}");
    let plain = home.run("coordinator --listen 127.0.0.1:0 --tls-name lab.example").stderr;
    assert!(String::from_utf8(plain).unwrap().contains("takes no names or certificate"));
}

#[test]
fn env_trusts_the_system_and_only_the_fleet_of_its_token() {
    let (home, other) = (Home::new(), Home::new());
    let authority = |home: &Home| fs::read_to_string(home.path("big-disk/authority.pem")).unwrap();
    let public = include_str!("../../fixtures/tls/public-root.pem");
    fs::write(home.path("system.pem"), authority(&other) + public).unwrap();
    let mut command = home.command("env --output json");
    let output = command.env("SSL_CERT_FILE", "system.pem").env_remove("SSL_CERT_DIR").output();
    let variables: Value = serde_json::from_slice(&output.unwrap().stdout).unwrap();
    let bundle = fs::read_to_string(variables["SSL_CERT_FILE"].as_str().unwrap()).unwrap();
    assert_eq!(bundle, authority(&home) + "\n" + public);
    assert_eq!(variables["REQUESTS_CA_BUNDLE"], variables["SSL_CERT_FILE"]);
    assert_eq!(variables["OPENAI_BASE_URL"], format!("https://{}/v1", home.address));

    let refusal = |address: &str, token: String| {
        let mut command = home.command(&format!("env --coordinator https://{address}"));
        let output = command.env("FLEETUNE_TOKEN", token).output().unwrap();
        assert!(output.stdout.is_empty());
        String::from_utf8(output.stderr).unwrap()
    };
    let foreign = refusal(&home.address, other.token("--user ann"));
    assert!(foreign.contains("another fleet"), "{foreign}");
    // This address leads to the machine, but no interface has it.
    let unnamed = refusal(&home.address.replace(".1:", ".2:"), home.token("--user ann"));
    assert!(unnamed.contains("`--tls-name 127.0.0.2`"), "{unnamed}");
}

#[test]
fn env_needs_no_bundle_without_tls() {
    let home =
        Home { address: reserved_address(), coordinator: None, folder: TempDir::new().unwrap() };
    let _coordinator = home.start("coordinator", &format!("coordinator --listen {}", home.address));
    let line = format!("env --coordinator {}", home.address);
    let url = format!("http://{}", home.address);
    let mut variables = json!({
        "OPENAI_BASE_URL": format!("{url}/v1"), "OPENAI_API_KEY": "unused",
        "FLEETUNE_HUB_ENDPOINT": url, "FLEETUNE_HUB_TOKEN": "unused",
    });
    assert_eq!(home.json(&line), variables);
    (variables["HF_ENDPOINT"], variables["HF_TOKEN"]) = (url.into(), "unused".into());
    assert_eq!(home.json(&format!("{line} --hub")), variables);
}
