//! Listeners on loopback, on a machine with several accounts.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Output};

use fleetune_test_support::{OTHER_ACCOUNT, as_other_account};
use fleetune_tests::{Process, Sandbox, command_at_home, demo_asset, reserved_address, wait_for};
use nix::libc;
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::PROGRAM;
use crate::small_model::small_model;

const OWNER: u32 = 61_001;
const UP: &str = "up --device cpu --vram 1GiB --listen";

/// Home folder with a model, rows and a recipe.
struct Home {
    folder: TempDir,
    program: PathBuf,
    /// `None` for the account of the test.
    account: Option<u32>,
}

impl Home {
    fn new() -> Self {
        let folder = TempDir::new().unwrap();
        let model = folder.path().join("model");
        fs::create_dir(&model).unwrap();
        for file in fs::read_dir(small_model()).unwrap().map(Result::unwrap) {
            fs::write(model.join(file.file_name()), fs::read(file.path()).unwrap()).unwrap();
        }
        fs::copy(demo_asset("data.jsonl"), folder.path().join("rows.jsonl")).unwrap();
        let recipe = "model_name_or_path: model\ndataset_name: rows.jsonl\nr: 2\nmax_steps: 1\nmax_length: 64";
        fs::write(folder.path().join("recipe.yaml"), recipe).unwrap();
        Self { folder, program: PROGRAM.into(), account: None }
    }

    /// Returns the home of another account, which may not reach the folder of the build.
    fn of(account: u32) -> Self {
        let home = Self::new();
        let program = home.folder.path().join("fleetune");
        // A program that this process has open for writing could not be started.
        assert!(Command::new("cp").arg(PROGRAM).arg(&program).status().unwrap().success());
        chown(home.folder.path(), Some(account), Some(account))
            .expect("this test must run as root");
        fs::set_permissions(home.folder.path(), fs::Permissions::from_mode(0o700)).unwrap();
        Self { program, account: Some(account), ..home }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = command_at_home(&self.program, self.folder.path());
        if let Some(account) = self.account {
            command.uid(account).gid(account).env("USER", format!("user{account}"));
        }
        command.args(line.split_whitespace());
        command
    }

    /// Starts a command, and waits until it has printed `ready`.
    fn start(&self, line: &str, ready: &str) -> Process {
        let log = self.folder.path().join(format!("{}.log", line.split(' ').next().unwrap()));
        let process = Process::spawn(&mut self.command(line), log);
        wait_for(ready, || process.output().contains(ready).then_some(()));
        process
    }

    fn json(&self, line: &str) -> Value {
        json_of(&self.command(&format!("{line} --json")).output().unwrap())
    }

    /// Returns the error of a command that must fail.
    fn refusal(&self, line: &str) -> String {
        let output = self.command(line).output().unwrap();
        assert!(!output.status.success() && output.stdout.is_empty(), "{line}: {output:?}");
        String::from_utf8(output.stderr).unwrap()
    }
}

fn json_of(output: &Output) -> Value {
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Returns the reply to a GET request; empty if the server closes the connection.
fn get(address: &str, path: &str, header: &str) -> String {
    let (mut socket, mut reply) = (TcpStream::connect(address).unwrap(), String::new());
    let request =
        format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n{header}\r\n");
    match socket.write_all(request.as_bytes()).and_then(|()| socket.read_to_string(&mut reply)) {
        Ok(_) => reply,
        Err(_) => String::new(),
    }
}

fn status(address: &str, path: &str, header: &str) -> String {
    get(address, path, header).split(' ').nth(1).unwrap_or("closed").to_owned()
}

/// Signs in as a browser does, and returns the header that the browser then sends.
fn sign_in(address: &str, token: &Value) -> String {
    let client = reqwest::blocking::Client::builder().no_proxy().build().unwrap();
    let request = client.post(format!("http://{address}/api/login"));
    let reply = request.json(&json!({"token": token})).send().unwrap().error_for_status().unwrap();
    let (cookie, _) = reply.headers()["set-cookie"].to_str().unwrap().split_once(';').unwrap();
    format!("cookie: {cookie}\r\n")
}

fn bearer(key: &str) -> String {
    format!("authorization: Bearer {key}\r\n")
}

#[test]
#[ignore = "needs root"]
fn the_owner_and_root_need_no_token_and_another_account_does() {
    let (owner, other, address) = (Home::of(OWNER), Home::of(OTHER_ACCOUNT), reserved_address());
    let (_up, at) = (
        owner.start(&format!("{UP} {address}"), " is connected"),
        format!("--coordinator {address}"),
    );
    assert_eq!(owner.json(&format!("submit recipe.yaml {at}"))["id"], 1);
    assert_eq!(owner.json(&format!("job wait 1 {at}"))[0]["phase"], "succeeded");
    assert_eq!(status(&address, "/api/jobs/1", ""), "200");

    for line in
        ["job list", "adapters pull 1 --out got", "coordinator backup got", "job remove 1 --yes"]
    {
        let refusal = other.refusal(&format!("{line} {at}"));
        assert!(refusal.contains("fleetune token create --user NAME"), "{line}: {refusal}");
    }
    other
        .start(&format!("agent --device cpu --vram 1GiB --join {address}"), "token create --agent");
    assert_eq!(as_other_account(|| status(&address, "/api/jobs/1", "")), "401");
    let created = owner.json(&format!("token create --user bob {at}"));
    other.json(created["command"].as_str().unwrap().strip_prefix("fleetune ").unwrap());
    assert_eq!(other.json("submit recipe.yaml")["id"], 2);
    assert_eq!(other.json("job wait 2")[0]["user"], "bob");
    assert!(other.refusal("adapters pull 1 --out got").contains("belongs to"));

    // Bob's browser would send its cookie to any account's port.
    let cookie = as_other_account(|| sign_in(&address, &created["token"]));
    assert_eq!(as_other_account(|| status(&address, "/api/jobs/2", &cookie)), "200");
    assert_eq!(status(&address, "/api/jobs/2", &format!("{cookie}via: 1.1 a\r\n")), "401");

    let server = reserved_address();
    let _serve = owner.start(&format!("serve model --listen {server} {at}"), "Ctrl-C stops it");
    for path in ["/v1/models/job:1", "/metrics"] {
        assert_eq!(status(&server, path, ""), "200", "{path}");
        assert_eq!(as_other_account(|| status(&server, path, &bearer("unused"))), "403", "{path}");
    }
    assert_eq!(status(&server, "/v1/models", "x-forwarded-for: 192.0.2.7\r\n"), "403");
}

#[test]
#[ignore = "needs root"]
fn a_server_with_a_key_shows_another_account_nothing_without_it() {
    let (home, server) = (Home::new(), reserved_address());
    let _serve =
        home.start(&format!("serve model --listen {server} --api-key k"), "Ctrl-C stops it");
    assert_eq!(status(&server, "/metrics", ""), "200");
    for path in ["/v1/models", "/metrics"] {
        let statuses = || ["", &bearer("k")].map(|header| status(&server, path, header));
        assert_eq!(as_other_account(statuses), ["401", "200"], "{path}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_gateway_and_an_agents_cache_close_the_connections_of_another_account() {
    let (mut sandbox, home, share) = (Sandbox::new(PROGRAM), Home::new(), reserved_address());
    sandbox.start_agent_with("desk", &["--vram", "1GiB", "--share", &share], &[]);
    // A server of HTTP/2 speaks first.
    let greets = || TcpStream::connect(&share).unwrap().read(&mut [0]).is_ok_and(|bytes| bytes > 0);
    assert!(greets() && !as_other_account(greets));

    let script = "echo \"gateway $TINKER_BASE_URL $TINKER_API_KEY ready\"; while kill -0 $PPID; do sleep 0.2; done";
    fs::write(home.folder.path().join("script.sh"), script).unwrap();
    let line = format!("loop --coordinator {} -- sh script.sh", sandbox.url());
    let running = home.start(&line, " ready");
    let output = running.output();
    let words = Vec::from_iter(output.split_once("gateway http://").unwrap().1.split(' '));
    let ask = || status(words[0], "/api/v1/training_runs", &format!("x-api-key: {}\r\n", words[1]));
    assert_eq!([ask(), as_other_account(ask)], ["200", "closed"]);
}

#[test]
#[ignore = "needs root"]
fn a_command_sends_nothing_to_a_port_that_another_account_has_taken() {
    let listener = as_other_account(|| TcpListener::bind("127.0.0.1:0").unwrap());
    let line = format!("submit recipe.yaml --coordinator {}", listener.local_addr().unwrap());
    let refusal = Home::of(OWNER).refusal(&line);
    assert!(refusal.contains("another account of this machine listens there"), "{refusal}");
    listener.set_nonblocking(true).unwrap();
    let connections = listener.incoming().map_while(Result::ok);
    let received = Vec::from_iter(connections.map(|mut it| it.read(&mut [0]).unwrap()));
    assert!(!received.is_empty() && received.iter().all(|bytes| *bytes == 0), "{received:?}");
}

#[test]
#[ignore = "needs root"]
fn without_a_cache_no_rows_go_to_a_temporary_folder_of_another_account() {
    // This account has no entry in the user database, which would name a home folder.
    let home = Home::of(OWNER);
    let slices = home.folder.path().join("fleetune-slices");
    let check = || {
        let mut check = home.command("data check recipe.yaml --set dataset_split=train[:8]");
        check.env_remove("HOME").env("TMPDIR", home.folder.path()).output().unwrap()
    };
    assert!(check().status.success());
    assert_eq!(fs::metadata(&slices).unwrap().permissions().mode() & 0o777, 0o700);
    chown(&slices, Some(OTHER_ACCOUNT), None).unwrap();
    fs::set_permissions(&slices, fs::Permissions::from_mode(0o777)).unwrap();
    let refusal = String::from_utf8(check().stderr).unwrap();
    assert!(refusal.contains("another account") && refusal.contains("TMPDIR"), "{refusal}");
}

#[test]
fn a_token_in_the_environment_counts_only_for_its_own_coordinator() {
    let (own, other, home) = (Sandbox::new(PROGRAM), Sandbox::new(PROGRAM), Home::new());
    let created = own.json(&["token", "create", "--user", "bob"]).unwrap();
    let token = created["token"].as_str().unwrap();
    let address = own.url().replace("http://", "");
    assert_eq!(created["command"], format!("fleetune login {address} --token {token}"));
    let role_at = |sandbox: &Sandbox| {
        let mut whoami = home.command(&format!("whoami --json --coordinator {}", sandbox.url()));
        json_of(&whoami.env("FLEETUNE_TOKEN", token).output().unwrap())["role"].clone()
    };
    assert_eq!([role_at(&own), role_at(&other)], ["submitter", "admin"]);
}

#[test]
fn an_admin_does_not_see_the_secrets_of_an_owner_without_a_token() {
    let (mut sandbox, home) = (Sandbox::new(PROGRAM), Home::new());
    sandbox.start_agent("desk", "1GiB");
    let at = format!("--coordinator {}", sandbox.url());
    let hook = format!("http://{}/ZEBRA7", reserved_address());
    home.json(&format!("submit recipe.yaml --set notify={hook} {at}"));
    let admin = home.json(&format!("token create --user bob --role admin {at}"));
    let mut show = home.command(&format!("job show 1 --json {at}"));
    assert_eq!(json_of(&show.output().unwrap())["recipe"]["notify"], hook);
    show.env("FLEETUNE_TOKEN", admin["token"].as_str().unwrap());
    let job = json_of(&show.output().unwrap());
    assert!(job["recipe"]["r"] == 2 && !job.to_string().contains("ZEBRA7"), "{job}");
}

#[test]
#[ignore = "needs user namespaces"]
fn a_namespace_in_which_all_accounts_have_one_id_demands_a_token() {
    let (home, address) = (Home::new(), reserved_address());
    let mut unshare = command_at_home("unshare", home.folder.path());
    unshare.args(["--user", PROGRAM, "coordinator", "--listen", &address]);
    let _coordinator = Process::spawn(&mut unshare, home.folder.path().join("log")).ready();
    assert_eq!(status(&address, "/api/jobs", ""), "401");
}

/// Forbids this thread and its child processes to ask the kernel about sockets, as some containers do.
fn forbid_netlink() {
    let family = u64::from(libc::AF_NETLINK.unsigned_abs());
    let is_netlink = SeccompCondition::new(0, SeccompCmpArgLen::Dword, SeccompCmpOp::Eq, family);
    let filter = SeccompFilter::new(
        [(libc::SYS_socket, vec![SeccompRule::new(vec![is_netlink.unwrap()]).unwrap()])].into(),
        SeccompAction::Allow,
        SeccompAction::Errno(libc::EAFNOSUPPORT.unsigned_abs()),
        std::env::consts::ARCH.try_into().unwrap(),
    );
    seccompiler::apply_filter(&BpfProgram::try_from(filter.unwrap()).unwrap()).unwrap();
}

#[test]
fn a_system_that_cannot_tell_accounts_demands_a_token_and_shows_the_way() {
    let test = || {
        forbid_netlink();
        let (home, address) = (Home::new(), reserved_address());
        let up = home.start(&format!("{UP} {address}"), " is connected");
        assert!(up.output().contains("the token that `fleetune env` prints"), "{}", up.output());
        assert_eq!(home.json("submit recipe.yaml")["id"], 1);
        assert_eq!(home.json("job wait 1")[0]["phase"], "succeeded");

        let refusal = get(&address, "/api/jobs/1", "");
        assert!(refusal.contains(" 401 ") && refusal.contains("`fleetune env`"), "{refusal}");
        let key = bearer(home.json("env")["OPENAI_API_KEY"].as_str().unwrap());
        assert_eq!(status(&address, "/api/jobs/1", &key), "200");
        let refusal = home.refusal("serve model --listen 127.0.0.1:0");
        assert!(
            refusal.contains("cannot tell") && refusal.contains("FLEETUNE_API_KEY"),
            "{refusal}"
        );
    };
    std::thread::spawn(test).join().unwrap();
}
