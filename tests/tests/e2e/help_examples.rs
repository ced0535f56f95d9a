//! Examples in the help of commands: a shell runs each, with a tiny model instead of the named one.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use fleetune_stub_nvml::{ANSWERS, Answers, GpuAnswer, Stub};
use fleetune_tests::{Process, command, command_at_home, fixture, reserved_address};
use tempfile::TempDir;

use crate::PROGRAM;

const MODEL: &str = "HuggingFaceTB/SmolLM2-135M-Instruct";
/// Config that the reader of `import --help` brings along.
const AXOLOTL: &str = "\
base_model: HuggingFaceTB/SmolLM2-135M-Instruct
datasets: [{path: captain.jsonl, type: alpaca}]
adapter: lora
lora_r: 8
lora_alpha: 16
lora_target_linear: true
learning_rate: 2e-4
micro_batch_size: 2
sequence_len: 128
";

/// Returns the lines of a help page between `heading` and the next blank line.
fn section<'a>(help: &'a str, heading: &'a str) -> impl Iterator<Item = &'a str> {
    help.lines().skip_while(move |line| *line != heading).skip(1).take_while(|it| !it.is_empty())
}

/// Returns the examples of all commands that have some, by the command's words.
fn examples() -> BTreeMap<String, Vec<String>> {
    let mut found = BTreeMap::new();
    let mut paths = vec![String::new()];
    while let Some(path) = paths.pop() {
        let mut ask = command(PROGRAM);
        let flag = if path.is_empty() { "--help" } else { "-h" };
        ask.args(path.split_whitespace()).arg(flag).env_remove("COLUMNS");
        let output = ask.output().unwrap();
        assert!(output.status.success(), "{path}: {output:?}");
        let help = String::from_utf8(output.stdout).unwrap();
        let rows: Vec<&str> = match path.as_str() {
            "" => help.lines().take_while(|line| *line != "Global options:").collect(),
            _ => section(&help, "Commands:").collect(),
        };
        let names = rows.iter().filter_map(|row| row.strip_prefix("  ")?.split(' ').next());
        let names = names.filter(|name| !["", "help"].contains(name));
        paths.extend(names.map(|name| format!("{path} {name}").trim_start().to_owned()));
        let lines = section(&help, "Examples:").map(str::trim_start);
        let lines = Vec::from_iter(lines.filter(|it| !it.starts_with('#')).map(String::from));
        if !lines.is_empty() {
            found.insert(path, lines);
        }
    }
    found
}

/// User who types the examples into a shell.
struct Reader {
    /// Examples that have not run yet.
    left: BTreeMap<String, Vec<String>>,
    /// Address of the fleet, in place of those in the examples.
    address: String,
    /// Value for `TOKEN`.
    token: String,
    home: PathBuf,
    driver: Stub,
    folder: TempDir,
}

impl Reader {
    fn new() -> Self {
        let folder = TempDir::new().unwrap();
        let path = folder.path();
        // A folder of that name takes the place of the hub's model.
        for (link, target) in
            [("bin/fleetune", PathBuf::from(PROGRAM)), (MODEL, fixture("models/tiny-llama"))]
        {
            fs::create_dir(path.join(link).parent().unwrap()).unwrap();
            symlink(target, path.join(link)).unwrap();
        }
        fs::write(path.join("axolotl.yml"), AXOLOTL).unwrap();
        let answers = Answers { error: 0, gpus: vec![GpuAnswer::rtx_3080()] };
        Self {
            left: examples(),
            address: reserved_address(),
            token: String::new(),
            home: path.join("desk"),
            driver: Stub::write(path, &answers).unwrap(),
            folder,
        }
    }

    /// Moves to a machine that has never run the program.
    fn change_machine(&mut self) {
        self.address = reserved_address();
        self.home = self.folder.path().join("lab");
    }

    fn shell(&self, line: &str) -> Command {
        let line = line
            .replace("gpu-box:7070", &self.address)
            .replace("0.0.0.0:7070", &self.address.replace("127.0.0.1", "0.0.0.0"))
            .replace("127.0.0.1:8000", "127.0.0.1:0")
            .replace("TOKEN", &self.token);
        fs::create_dir_all(&self.home).unwrap();
        let mut shell = command_at_home("/bin/sh", &self.home);
        shell.args(["-c", &format!("PATH=\"$PWD/bin:$PATH\"; exec {line}")]);
        shell.current_dir(self.folder.path());
        shell.env("FLEETUNE_COORDINATOR", &self.address).env("HF_HUB_OFFLINE", "1");
        shell
    }

    /// Runs a line to its end, and returns its stdout.
    fn enter(&self, line: &str) -> String {
        let output = self.shell(line).output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{line}\n{stdout}{stderr}");
        stdout
    }

    fn take(&mut self, command: &str) -> Vec<String> {
        self.left.remove(command).unwrap_or_else(|| panic!("`{command}` has no examples"))
    }

    /// Runs the examples of commands, which are separated by commas.
    fn run(&mut self, commands: &str) {
        for command in commands.split(", ") {
            for line in self.take(command) {
                self.enter(&line);
            }
        }
    }

    /// Starts each example of a server with `flags` added, and stops all but the last.
    fn start(&mut self, command: &str, flags: &str) -> Process {
        let mut server = None;
        for line in self.take(command) {
            drop(server.take());
            // The mock driver describes a GPU, for which the CPU computes.
            let needs_gpu = ["up", "agent"].contains(&command) && !line.contains("--device");
            let device = if needs_gpu { "--device cpu" } else { "" };
            let mut shell = self.shell(&format!("{line} {flags} {device}"));
            shell.env("FLEETUNE_NVML", fleetune_stub_nvml::library().unwrap());
            shell.env(ANSWERS, self.driver.answers()).env_remove("CUDA_VISIBLE_DEVICES");
            let log = self.folder.path().join(format!("{command}.log"));
            server = Some(Process::spawn(&mut shell, log).ready());
        }
        server.unwrap()
    }

    fn create_token(&mut self, flags: &str) {
        let token = self.enter(&format!("fleetune token create {flags} --output quiet"));
        self.token = token.trim().to_owned();
    }
}

#[test]
#[ignore = "slow"]
fn every_example_runs() {
    let mut reader = Reader::new();
    reader.run("docs, example");
    reader.enter("echo 'max_steps: 2' >> captain.yaml");

    let fleet = reader.start("up", "--listen gpu-box:7070");
    reader.run("init, import, data check, estimate, train");
    reader.run("submit, job list, job wait, job logs, job show, job clone, job plot");
    reader.run("sweep, compare");
    reader.run("generate, chat, eval, adapters pull, merge, export, pipeline, doctor");
    drop(reader.start("serve", ""));
    drop(fleet);

    reader.change_machine();
    let _coordinator = reader.start("coordinator", "");
    // The job waits, because no agent has joined yet.
    reader.enter("fleetune submit captain.yaml");
    reader.run("job explain, job cancel, token create");
    reader.create_token("--agent");
    drop(reader.start("agent", ""));
    reader.create_token("--user ann");
    reader.run("login");

    assert!(reader.left.is_empty(), "run these examples too: {:?}", reader.left);
}
