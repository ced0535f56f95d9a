//! The recorded folders, with the processes that run on them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Output};

use fleetune_tests::{Process, command_at_home, fixture, reserved_address, wait_for_end};
use serde_json::Value;
use tempfile::TempDir;

use crate::PROGRAM;

/// Folders of the coordinators. The first one led, and only its log has the last submission. The
/// second has all work as log entries, and the others have most of it in a snapshot.
pub(super) const MEMBERS: [&str; 3] = ["first", "second", "third"];
const STORED_ADDRESSES: [&str; 3] = ["127.0.0.1:17421", "127.0.0.1:17422", "127.0.0.1:17423"];

pub(super) struct Fleet {
    /// What the release printed, and the tokens that it issued.
    pub(super) expected: Value,
    addresses: [String; 3],
    /// Offset in seconds of the clock of all processes, for `faketime`.
    clock: Option<String>,
    running: BTreeMap<String, Process>,
    /// Removed last, because the processes print their logs after a failure.
    folder: TempDir,
}

impl Fleet {
    /// Unpacks the fleet for free ports, and writes these into Ann's login.
    pub(super) fn at_free_ports() -> Self {
        let fleet = Self::unpack([(); 3].map(|()| reserved_address()));
        let login = fleet.folder().join("homes/ann/.config/fleetune/login.json");
        let mut stored: Value = serde_json::from_slice(&fs::read(&login).unwrap()).unwrap();
        stored["address"] = fleet.urls().into();
        fs::write(login, stored.to_string()).unwrap();
        fleet
    }

    /// Unpacks the fleet for its stored addresses, and for a minute after its end. It needs a
    /// network of its own.
    #[cfg(target_os = "linux")]
    pub(super) fn as_recorded() -> Self {
        let mut fleet = Self::unpack(STORED_ADDRESSES.map(String::from));
        let then = fleet.expected["ended_seconds"].as_i64().unwrap() + 60;
        fleet.clock = Some(format!("{:+}", then - jiff::Timestamp::now().as_second()));
        fleet
    }

    fn unpack(addresses: [String; 3]) -> Self {
        let folder = TempDir::new().unwrap();
        let archive = File::open(fixture("releases/7148893/fleet.tar.zst")).unwrap();
        tar::Archive::new(zstd::Decoder::new(archive).unwrap()).unpack(folder.path()).unwrap();
        let expected = fs::read(folder.path().join("expected.json")).unwrap();
        let expected = serde_json::from_slice(&expected).unwrap();
        Self { expected, addresses, clock: None, running: BTreeMap::new(), folder }
    }

    pub(super) fn folder(&self) -> &Path {
        self.folder.path()
    }

    fn address(&self, member: &str) -> &str {
        &self.addresses[MEMBERS.iter().position(|it| *it == member).unwrap()]
    }

    fn urls(&self) -> String {
        self.addresses.each_ref().map(|address| format!("https://{address}")).join(",")
    }

    fn has_moved(&self) -> bool {
        self.addresses != STORED_ADDRESSES
    }

    fn command(&self, user: &str, line: &str) -> Command {
        let home = self.folder().join("homes").join(user);
        fs::create_dir_all(&home).unwrap();
        let mut command = command_at_home(PROGRAM, &home);
        if let Some(clock) = &self.clock {
            // The program `faketime` would leave its child behind when it is killed.
            let library =
                Command::new("faketime").args(["-m", "now", "printenv", "LD_PRELOAD"]).output();
            let library = String::from_utf8(library.expect("faketime").stdout).unwrap();
            command.env("LD_PRELOAD", library.trim()).env("FAKETIME", clock);
            command.env("DONT_FAKE_MONOTONIC", "1");
        }
        // The release computed with these kernels and one thread.
        command.env("FLEETUNE_MAX_CPU_ISA", "avx2").env("RAYON_NUM_THREADS", "1");
        command.current_dir(self.folder()).args(line.split_whitespace());
        command
    }

    fn spawn(&self, name: &str, line: &str) -> Process {
        Process::spawn(&mut self.command("nobody", line), self.folder().join(format!("{name}.log")))
    }

    /// Starts coordinators together, and waits until they serve.
    pub(super) fn start(&mut self, members: &[&str]) {
        let started = Vec::from_iter(members.iter().map(|member| {
            let address = self.address(member);
            let port = address.rsplit_once(':').unwrap().1;
            let mut line = format!("coordinator --data-dir {member} --listen 0.0.0.0:{port}");
            if self.has_moved() {
                line = format!("{line} --advertise {address} --join {}", self.urls());
            }
            self.spawn(member, &line)
        }));
        for (member, process) in members.iter().zip(started) {
            self.running.insert((*member).to_owned(), process.ready());
        }
    }

    /// Kills all processes.
    pub(super) fn cut_power(&mut self) {
        self.running.clear();
    }

    /// Makes a coordinator the leader, once the other two follow.
    pub(super) fn elect(&self, member: &str) {
        let address = self.address(member);
        wait_for_end(&format!("the election of {member}"), || {
            let view = self.json("ada", "coordinator members");
            let members = view["members"].as_array().unwrap();
            let follows = |it: &&Value| it["role"] == "follower" && it["reachable"] == true;
            (members.iter().filter(follows).count() == 2).then_some(())?;
            let id = self.stored_id(member);
            let own = members.iter().find(|it| it["id"] == *id).expect("the stored id");
            own["address"].as_str().unwrap().ends_with(address).then_some(())?;
            if own["role"] != "leader" {
                self.run("ada", &format!("coordinator transfer {}", id.as_str().unwrap()));
            }
            (own["role"] == "leader").then_some(())
        });
    }

    fn stored_id(&self, member: &str) -> &Value {
        let address = STORED_ADDRESSES[MEMBERS.iter().position(|it| *it == member).unwrap()];
        let mut members = self.expected["members"]["members"].as_array().unwrap().iter();
        &members.find(|it| it["address"].as_str().unwrap().ends_with(address)).unwrap()["id"]
    }

    /// Starts an agent in the folder of its name, which is also its label.
    pub(super) fn spawn_agent(&self, name: &str, options: &str) -> Process {
        let identity =
            format!("--join {} --name {name} --data-dir {name} --label {name}", self.urls());
        self.spawn(name, &format!("agent {identity} --device cpu --max-jobs-per-gpu 1 {options}"))
    }

    /// Like [`Self::spawn_agent`], and waits until the agent has joined.
    pub(super) fn start_agent(&mut self, name: &str, options: &str) {
        self.running.insert(name.to_owned(), self.spawn_agent(name, options).ready());
    }

    pub(super) fn token(&self, name: &str) -> &str {
        self.expected["tokens"][name].as_str().unwrap()
    }

    /// Runs a command with a stored token, or as Ann with nothing but her login file.
    pub(super) fn run(&self, user: &str, line: &str) -> Output {
        let mut command = self.command(user, &format!("--output json {line}"));
        if user != "ann" {
            command
                .env("FLEETUNE_COORDINATOR", self.urls())
                .env("FLEETUNE_TOKEN", self.token(user));
        }
        command.output().unwrap()
    }

    /// Returns the output of a command that must succeed. Lines of a log become a list.
    pub(super) fn json(&self, user: &str, line: &str) -> Value {
        let output = self.run(user, line);
        assert!(output.status.success(), "{user}: {line}: {output:?}");
        let values = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
        let mut values = values.map(Result::unwrap);
        if line.starts_with("job logs") { values.collect() } else { values.next().unwrap() }
    }

    /// Returns the number that the release gave a job.
    pub(super) fn job(&self, name: &str) -> u64 {
        let mut jobs = self.expected["jobs"].as_array().unwrap().iter();
        jobs.find(|job| job["name"] == name).unwrap()["id"].as_u64().unwrap()
    }
}
