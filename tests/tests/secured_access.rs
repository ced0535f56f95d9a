//! Access to a coordinator with TLS, through real processes on this machine.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, Instant, SystemTime};

use fleetune_proto::client::{BlobSources, Peer};
use fleetune_proto::tls::{AgentKey, Authority, Credentials, Proof, Token};
use fleetune_proto::{Client, Login};
use fleetune_shared::{BlobHash, ByteSize};
use fleetune_tests::{Process, demo_asset, free_address, webhook};
use serde_json::{Value, json};
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_fleetune-under-test");
const LIMIT: Duration = Duration::from_secs(120);

/// Home folder of the user who runs a coordinator with a data folder of their own.
struct Home {
    address: String,
    coordinator: Option<Process>,
    folder: TempDir,
}

impl Home {
    fn new() -> Self {
        let mut home =
            Self { address: free_address(), coordinator: None, folder: TempDir::new().unwrap() };
        home.restart();
        home
    }

    fn restart(&mut self) {
        self.coordinator = None;
        let listen = self.address.replace("127.0.0.1", "0.0.0.0");
        let line = format!("coordinator --listen {listen} --data-dir big-disk");
        self.coordinator = Some(self.start("coordinator", &line));
        wait_for("the coordinator", || self.run("agents").status.success());
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(PROGRAM);
        command
            .args(line.split(' '))
            .current_dir(self.folder.path())
            .env("HOME", self.folder.path());
        for name in ["XDG_DATA_HOME", "XDG_CONFIG_HOME", "FLEETUNE_COORDINATOR", "FLEETUNE_TOKEN"] {
            command.env_remove(name);
        }
        command
    }

    fn start(&self, name: &str, line: &str) -> Process {
        let path = self.path(&format!("{name}.log"));
        let log = fs::File::create(&path).unwrap();
        Process::of(self.command(line).stderr(log).spawn().unwrap(), path)
    }

    fn run(&self, line: &str) -> Output {
        self.command(line).output().unwrap()
    }

    fn json(&self, line: &str) -> Value {
        let output = self.run(&format!("{line} --output json"));
        assert!(output.status.success(), "{line}: {output:?}");
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    fn token(&self, options: &str) -> String {
        self.json(&format!("token create {options}"))["token"].as_str().unwrap().to_owned()
    }

    fn agent(&self, options: &str) -> Process {
        let gpu = "--name desk --data-dir desk --device cpu --vram 2GiB";
        let process = self.start("desk", &format!("agent --join {} {gpu} {options}", self.address));
        wait_for("the agent", || process.output().contains("is connected"));
        process
    }

    fn recipe(&self, name: &str, more: Value) {
        let mut recipe = json!({
            "name": name, "model_name_or_path": demo_asset("model"), "max_steps": 1, "max_length": 64,
            "dataset_name": demo_asset("data.jsonl"),
        });
        recipe.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        fs::write(self.path("r.json"), recipe.to_string()).unwrap();
    }
}

fn wait_for(what: &str, is_done: impl Fn() -> bool) {
    let begun = Instant::now();
    while !is_done() {
        assert!(begun.elapsed() < LIMIT, "waited more than {LIMIT:?} for {what}");
        std::thread::sleep(Duration::from_millis(50));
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
    home.json("logout");
    assert_eq!(home.json("token list")["users"].as_array().unwrap().len(), 2);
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
fn a_revoked_users_webhook_gets_no_more_messages() {
    let home = Home::new();
    let (url, messages) = webhook(204);
    for user in ["gone", "stays"] {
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
    home.json("token revoke --user gone");
    home.json("job cancel 1");
    home.json("job cancel 2");
    let text = messages.recv_timeout(LIMIT).unwrap()["text"].to_string();
    assert!(text.contains("job 2 stays"), "{text}");
    assert!(messages.recv_timeout(Duration::from_secs(1)).is_err());
}

#[tokio::test]
async fn an_agent_shares_nothing_with_a_revoked_one() {
    let (home, share) = (Home::new(), free_address());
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
