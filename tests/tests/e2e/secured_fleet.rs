//! Fleet of six machines: the package is installed, agents join with tokens, users log in and train,
//! and everybody else is refused. Each machine is a network namespace.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Instant;

use fleetune_proto::tls::{Credentials, Proof};
use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::{BlobHash, ByteSize};
use fleetune_tests::network::{Network, in_namespaces, shell};
use fleetune_tests::{Process, command_at_home, demo_asset, wait_until};
use serde_json::Value;
use tempfile::TempDir;

use crate::PROGRAM;
use crate::small_model::small_model;

/// Network with several machines.
struct Lab {
    program: PathBuf,
    running: BTreeMap<String, Process>,
    /// Removed last, because the processes print their logs after a failure.
    folder: TempDir,
}

impl Lab {
    /// Connects the machines `names`, whose addresses are 10.77.0.1, 10.77.0.2 and so on. This
    /// process has the address 10.77.0.100.
    fn new(names: &[&str]) -> Self {
        let folder = TempDir::new().unwrap();
        let mut network = Network::create();
        for name in names {
            network.add(name);
            fs::create_dir(folder.path().join(name)).unwrap();
        }
        Self { program: PROGRAM.into(), folder, running: BTreeMap::new() }
    }

    /// Builds and installs the package, whose program the machines then run.
    fn install_package(&mut self) {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let [packages, installed] = ["packages", "installed"].map(|it| self.folder.path().join(it));
        let output = Command::new(root.join("scripts/package"))
            .args(["--binary", PROGRAM, "--only", "deb", "--out", packages.to_str().unwrap()])
            // The sources stand in for the site, whose build needs Python.
            .args(["--site", "docs"])
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        shell(&format!("dpkg-deb --extract {}/*.deb {}", packages.display(), installed.display()));
        assert!(installed.join("usr/share/doc/fleetune/html/README.md").is_file());
        self.program = installed.join("usr/bin/fleetune");
    }

    fn home(&self, machine: &str) -> PathBuf {
        self.folder.path().join(machine)
    }

    fn command(&self, machine: &str) -> Command {
        let mut command = command_at_home("nsenter", &self.home(machine));
        command.arg(format!("--net=/run/netns/{machine}")).arg(&self.program);
        command
    }

    /// Runs a command on a machine and returns its output.
    fn run(&self, machine: &str, args: &str) -> Output {
        self.command(machine).args(args.split_whitespace()).output().unwrap()
    }

    /// Runs a command that must succeed and returns its JSON output.
    fn json(&self, machine: &str, args: &str) -> Value {
        let output = self.run(machine, &format!("--output json {args}"));
        assert!(output.status.success(), "{args}: {}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Runs a command that must be refused with a message that contains `why`.
    fn refused(&self, machine: &str, args: &str, why: &str) {
        let output = self.run(machine, args);
        let message = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success(), "{machine}: {args} was not refused");
        assert!(message.contains(why), "{machine}: {args}\nexpected: {why}\nfound: {message}");
        eprintln!("{machine}$ fleetune {args}\n{message}");
    }

    /// Starts a service on a machine, and waits until it is ready.
    fn start(&mut self, machine: &str, args: &str) {
        let log = self.home(machine).join("log");
        let process =
            Process::spawn(self.command(machine).args(args.split_whitespace()), log).ready();
        self.running.insert(machine.to_owned(), process);
    }

    /// Creates a join token and starts an agent on a machine with it.
    fn join(&mut self, machine: &str) -> String {
        let token = self.json("head", "token create --agent")["token"].as_str().unwrap().to_owned();
        let gpu = "--device cpu --vram 2GiB --share 0.0.0.0:7071";
        self.start(
            machine,
            &format!("agent --join 10.77.0.1:7070 --token {token} --name {machine} {gpu}"),
        );
        let joined = |agent: &Value| agent["name"] == machine && agent["connected"] == true;
        assert!(self.json("head", "agents").as_array().unwrap().iter().any(joined));
        token
    }

    /// Creates a user and logs in on a machine.
    fn log_in(&self, machine: &str, user: &str, role: &str) {
        let line = self.json("head", &format!("token create --user {user} --role {role}"));
        let line = line["command"].as_str().unwrap();
        let output = self.run(machine, line.strip_prefix("fleetune ").unwrap());
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

/// Credentials that an agent stores.
fn credentials_of(home: &Path, agent: &str) -> Credentials {
    let path = home.join(format!(".local/share/fleetune/agent-{agent}/fleet.json"));
    let stored: Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
    let text = |key: &str| stored[key].as_str().unwrap().to_owned();
    let proof = Proof::Certificate { chain: text("chain"), key: text("key") };
    Credentials { authority: text("authority").parse().unwrap(), proof }
}

#[test]
#[ignore = "needs iproute2, dpkg-deb, and root or user namespaces"]
fn a_fleet_on_several_machines_admits_only_those_with_tokens() {
    in_namespaces(|_| admit_and_refuse());
}

fn admit_and_refuse() {
    let begun = Instant::now();
    let mut lab = Lab::new(&["head", "gpu1", "gpu2", "gpu3", "desk", "guest", "rival"]);
    lab.install_package();
    let recipe = lab.home("desk").join("recipe.yaml");
    let text = format!(
        "name: short\nmodel_name_or_path: {}\ndataset_name: {}\nr: 4\nmax_steps: 2\nmax_length: 64\n",
        small_model().display(),
        demo_asset("data.jsonl").display()
    );
    fs::write(&recipe, text).unwrap();
    let recipe = recipe.display().to_string();

    lab.start("head", "coordinator --listen 0.0.0.0:7070");
    let used = lab.join("gpu1");
    lab.join("gpu2");
    lab.join("gpu3");
    lab.log_in("desk", "ann", "submitter");

    let job = lab.json("desk", &format!("submit {recipe} --wait"));
    eprintln!("from the installation to a trained adapter: {:.1} s", begun.elapsed().as_secs_f64());
    assert_eq!((&job["phase"], &job["user"]), (&"succeeded".into(), &"ann".into()));
    let pulled = lab.run("desk", "adapters pull last --out adapter");
    assert!(pulled.status.success(), "{}", String::from_utf8_lossy(&pulled.stderr));
    assert!(lab.home("desk").join("adapter/adapter_model.safetensors").is_file());

    // Strangers, and tokens that are used, expired or of another fleet.
    let agent = "agent --join 10.77.0.1:7070 --device cpu --vram 2GiB --name guest";
    lab.refused("guest", "--coordinator 10.77.0.1:7070 jobs", "there is no login");
    lab.refused("guest", "--coordinator http://10.77.0.1:7070 jobs", "expects TLS");
    lab.refused("guest", agent, "admits agents with a token");
    lab.refused("guest", &format!("{agent} --token {used}"), "already used by agent `gpu1`");
    let expired = lab.json("head", "token create --agent --valid 1ms")["token"].clone();
    lab.refused("guest", &format!("{agent} --token {}", expired.as_str().unwrap()), "has expired");
    lab.start("rival", "coordinator --listen 0.0.0.0:7070");
    let foreign = lab.json("rival", "token create --user eve")["token"].clone();
    let foreign = foreign.as_str().unwrap().to_owned();
    lab.refused("guest", &format!("login 10.77.0.1:7070 --token {foreign}"), "another fleet");

    // A viewer, and another submitter.
    let id = job["id"].to_string();
    lab.log_in("guest", "vic", "viewer");
    assert_eq!(lab.json("guest", "jobs --all")[0]["user"], "ann");
    lab.refused("guest", &format!("job cancel {id}"), "`vic` has the role viewer");
    lab.refused("guest", &format!("submit {recipe}"), "`vic` has the role viewer");
    lab.log_in("guest", "bob", "submitter");
    for command in ["job show", "job logs", "job cancel", "job remove", "adapters pull --out x"] {
        lab.refused("guest", &format!("{command} {id}"), "belongs to `ann`");
    }
    lab.refused("guest", "job show last", "no last job");
    lab.json("desk", &format!("job share {id} --with bob"));
    assert_eq!(lab.json("guest", &format!("job show {id}"))["phase"], "succeeded");
    assert!(lab.run("guest", &format!("adapters pull {id} --out shared")).status.success());
    lab.refused("guest", &format!("job remove {id}"), "belongs to `ann`");
    lab.json("desk", &format!("job share {id} --with bob --undo"));
    lab.refused("guest", &format!("job logs {id}"), "belongs to `ann`");
    lab.refused("guest", "token create --agent", "requires the role admin");

    // An agent that asks for files of a job that it does not run.
    let blob: BlobHash = job["artifact"]["files"][0]["blob"].as_str().unwrap().parse().unwrap();
    let bytes = ByteSize(job["artifact"]["files"][0]["bytes"].as_u64().unwrap());
    let credentials = credentials_of(&lab.home("gpu3"), "gpu3");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let error = runtime.block_on(async {
        let client = Client::connect_with("10.77.0.1:7070", credentials).unwrap();
        client.download(blob, bytes, &lab.home("guest").join("loot"), |_, _| {}).await.unwrap_err()
    });
    assert_eq!(error.code, ErrorCode::Denied, "{error}");

    // A revoked agent.
    assert!(lab.run("head", "token revoke --agent gpu3").status.success());
    let ended = lab.running.get_mut("gpu3").unwrap().wait();
    assert_eq!(ended.code(), Some(78));
    assert!(lab.running["gpu3"].output().contains("it was revoked"));

    let log =
        fs::read_to_string(lab.home("head").join(".local/share/fleetune/coordinator/audit.jsonl"));
    let log = log.unwrap();
    assert!(log.contains(r#""who":"user bob","action":"cancel""#), "{log}");
    assert!(log.contains(r#""who":"user local-admin","action":"revoke","subject":"agent gpu3""#));
}

#[test]
#[ignore = "needs iproute2, and root or user namespaces"]
fn agent_that_joined_over_loopback_restarts_without_its_token() {
    in_namespaces(|_| join_over_loopback_and_restart());
}

fn join_over_loopback_and_restart() {
    let mut lab = Lab::new(&["head"]);
    lab.start("head", "coordinator --listen 0.0.0.0:7070");
    let _coordinator = lab.running.remove("head");
    let token = lab.json("head", "token create --agent")["token"].as_str().unwrap().to_owned();
    let connected = |lab: &Lab| lab.json("head", "agents")[0]["connected"] == true;
    let agent = "agent --join 127.0.0.1:7070 --device cpu --vram 2GiB";
    for command in [&format!("{agent} --token {token}"), agent] {
        lab.start("head", command);
        assert!(connected(&lab));
        lab.running.remove("head");
        wait_until("the agent to disconnect", || !connected(&lab));
    }
    lab.refused("head", &format!("{agent} --gpu 0,1"), "one GPU and several needs a token");
}

#[test]
#[ignore = "needs iproute2, and root or user namespaces"]
fn one_token_admits_a_workstation_whose_owner_may_pause_it() {
    in_namespaces(|_| join_and_pause());
}

fn join_and_pause() {
    let mut lab = Lab::new(&["head", "box", "other"]);
    lab.start("head", "coordinator --listen 0.0.0.0:7070");
    let token = lab.json("head", "token create --agent")["token"].as_str().unwrap().to_owned();
    let agent = format!("agent --join 10.77.0.1:7070 --token {token} --device cpu --vram 2GiB");
    lab.start("box", &format!("{agent} --name box --gpu 0,1,2"));
    let count = |lab: &Lab, state: &str| {
        let is =
            |it: &&Value| it["connected"] == true && it["offer"]["availability"]["state"] == state;
        lab.json("head", "agents").as_array().unwrap().iter().filter(is).count()
    };
    wait_until("three agents", || {
        lab.running["box"].output().matches(" is connected").count() >= 3
    });
    assert_eq!(count(&lab, "available"), 3);
    lab.refused("other", &format!("{agent} --name box-3"), "already used by agent `box-0`");
    lab.join("other");

    // The machine has no login.
    lab.refused("box", "agent drain box-0", "draining needs an admin's login");
    lab.json("box", "agent pause box");
    lab.json("box", "agent resume box-1");
    assert_eq!(count(&lab, "paused"), 2);
    let credentials = credentials_of(&lab.home("other"), "other");
    let error = tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::connect_with("10.77.0.1:7070", credentials).unwrap();
        client.pause(&"box-0".parse().unwrap(), false).await.unwrap_err()
    });
    assert_eq!(error.code, ErrorCode::Denied, "{error}");
}
