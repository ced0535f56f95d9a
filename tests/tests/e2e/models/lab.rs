//! Fleet with TLS and tokens on this machine, whose users each have a home folder.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use fleetune_proto::Client;
use fleetune_proto::tls::Token;
use fleetune_tests::{Process, command_at_home, reserved_address, wait_for};
use serde_json::Value;
use tempfile::TempDir;

use super::hashes_in;
use crate::PROGRAM;
use crate::serving::Api;

pub(super) struct Lab {
    pub(super) admin: User,
    /// Address of each coordinator, and its process unless it is stopped.
    members: Vec<(String, Option<Process>)>,
    /// Removed last, because the processes print their logs after a failure.
    folder: TempDir,
}

pub(super) struct User {
    home: PathBuf,
    /// Addresses of the coordinators, with commas.
    fleet: String,
    token: Option<String>,
}

impl Lab {
    /// Starts `count` coordinators, and waits until all of them vote.
    pub(super) fn new(count: usize) -> Self {
        let mut lab = Self::stopped(count);
        lab.start(0, "");
        lab.admit_admin();
        for member in 1..count {
            let token = lab.admin.create_token("--member");
            lab.start(member, &format!("--join {} --token {token}", lab.members[0].0));
        }
        lab.leader();
        lab
    }

    fn stopped(count: usize) -> Self {
        let folder = TempDir::new().unwrap();
        let members = Vec::from_iter((0..count).map(|_| (reserved_address(), None)));
        Self { admin: User::new(folder.path().join("root"), &members, None), members, folder }
    }

    /// Creates the admin with the login that the first coordinator has left in its home.
    fn admit_admin(&mut self) {
        let local = User::new(self.head(0), &self.members[..1], None);
        self.admin.token = Some(local.create_token("--user root --role admin"));
    }

    /// Restarts the only coordinator without its database, and so without its users.
    pub(super) fn lose_database(&mut self) {
        self.kill(0);
        fs::remove_dir_all(self.data(0).join("raft")).unwrap();
        self.start(0, "");
        self.admit_admin();
    }

    /// Returns a fleet of one coordinator at another address, from a backup of this one.
    pub(super) fn restored_elsewhere(&self) -> Self {
        self.admin.json("coordinator backup backup");
        let mut lab = Self::stopped(1);
        lab.admin.token.clone_from(&self.admin.token);
        let (backup, data) = (self.admin.path("backup"), lab.data(0));
        let line =
            format!("coordinator restore {} --data-dir {}", backup.display(), data.display());
        lab.admin.json(&line);
        lab.start(0, "");
        lab
    }

    fn head(&self, member: usize) -> PathBuf {
        self.folder.path().join(format!("head{member}"))
    }

    /// Returns the data folder of a coordinator.
    pub(super) fn data(&self, member: usize) -> PathBuf {
        self.head(member).join("data")
    }

    /// Returns the hashes of the files that a coordinator stores.
    pub(super) fn blobs(&self, member: usize) -> Vec<String> {
        let files = hashes_in(&self.data(member).join("blobs"));
        files.into_iter().filter_map(|(name, hash)| (name == hash).then_some(hash)).collect()
    }

    /// Starts or restarts a coordinator.
    pub(super) fn start(&mut self, member: usize, options: &str) {
        self.kill(member);
        let address = &self.members[member].0;
        let listen = address.replace("127.0.0.1", "0.0.0.0");
        let line = format!("coordinator --data-dir data --listen {listen} --advertise {address}");
        self.members[member].1 = Some(service(&self.head(member), &format!("{line} {options}")));
    }

    pub(super) fn kill(&mut self, member: usize) {
        self.members[member].1 = None;
    }

    /// Waits until all running coordinators vote, and a majority has each file. Returns the leader.
    pub(super) fn leader(&self) -> usize {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let running = Vec::from_iter(self.members.iter().filter(|it| it.1.is_some()));
        let client = runtime.block_on(async { self.admin.client(&running[0].0) });
        wait_for("a leader", || {
            let view = runtime.block_on(client.members()).ok()?;
            let voters = view.voters().filter(|it| it.reachable && it.lag.is_some()).count();
            let leader = &view.leader()?.address;
            let leads = |it: &(String, Option<Process>)| it.1.is_some() && leader.ends_with(&it.0);
            let is_whole = voters == running.len() && view.blobs_under_replicated == 0;
            self.members.iter().position(leads).filter(|_| is_whole)
        })
    }

    pub(super) fn address(&self, member: usize) -> &str {
        &self.members[member].0
    }

    /// Starts an agent with an empty cache.
    pub(super) fn agent(&self) -> Process {
        let (home, token) = (self.new_home(), self.admin.create_token("--agent"));
        let name = home.file_name().unwrap().to_str().unwrap();
        let options = format!("--name {name} --token {token} --device cpu --vram 2GiB");
        service(&home, &format!("agent --join {} {options}", self.admin.fleet))
    }

    /// Admits a user. The name may be followed by options of `token create`.
    pub(super) fn user(&self, name: &str) -> User {
        let token = self.admin.create_token(&format!("--user {name}"));
        User::new(self.new_home(), &self.members, Some(token))
    }

    /// Returns a user at a machine that has downloaded nothing yet.
    pub(super) fn at_new_machine(&self, user: &User) -> User {
        User::new(self.new_home(), &self.members, user.token.clone())
    }

    fn new_home(&self) -> PathBuf {
        TempDir::with_prefix_in("home", self.folder.path()).unwrap().keep()
    }
}

fn service(home: &Path, line: &str) -> Process {
    fs::create_dir_all(home).unwrap();
    let mut command = command_at_home(PROGRAM, home);
    Process::spawn(command.args(line.split_whitespace()), home.join("log")).ready()
}

impl User {
    fn new(home: PathBuf, members: &[(String, Option<Process>)], token: Option<String>) -> Self {
        fs::create_dir_all(&home).unwrap();
        let urls = Vec::from_iter(members.iter().map(|it| format!("https://{}", it.0)));
        Self { home, fleet: urls.join(","), token }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.home.join(name)
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = command_at_home(PROGRAM, &self.home);
        command.args(line.split_whitespace()).env("FLEETUNE_COORDINATOR", &self.fleet);
        command.envs(self.token.iter().map(|token| ("FLEETUNE_TOKEN", token)));
        command
    }

    /// Runs a command that must succeed, and returns all that it prints.
    #[track_caller]
    pub(super) fn says(&self, line: &str) -> String {
        let output = self.command(line).output().unwrap();
        assert!(output.status.success(), "{line}: {}", printed(&output));
        printed(&output)
    }

    /// Runs a command that must succeed, and returns its last JSON value.
    #[track_caller]
    pub(super) fn json(&self, line: &str) -> Value {
        let output = self.command(line).env("FLEETUNE_OUTPUT", "json").output().unwrap();
        assert!(output.status.success(), "{line}: {}", printed(&output));
        let values = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
        values.last().expect("a result").unwrap()
    }

    /// Runs a command that must fail with a message that contains `why`.
    #[track_caller]
    pub(super) fn refused(&self, line: &str, why: &str) {
        let output = self.command(line).output().unwrap();
        let text = printed(&output);
        assert!(!output.status.success() && text.contains(why), "{line}: no `{why}` in {text}");
    }

    fn create_token(&self, options: &str) -> String {
        self.json(&format!("token create {options}"))["token"].as_str().unwrap().to_owned()
    }

    /// Returns a client of one coordinator. It needs a runtime.
    pub(super) fn client(&self, address: &str) -> Client {
        let token: Token = self.token.as_ref().unwrap().parse().unwrap();
        Client::connect_with(address, token.into()).unwrap()
    }

    /// Returns a client of one coordinator's HTTP routes.
    pub(super) fn http(&self, address: &str) -> Api {
        let bundle = fs::read(self.json("env")["SSL_CERT_FILE"].as_str().unwrap()).unwrap();
        Api::trusting(format!("https://{address}"), self.token.as_ref().unwrap(), &bundle)
    }
}

pub(super) fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}
