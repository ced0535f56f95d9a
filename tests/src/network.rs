//! Machines as network namespaces on one bridge, with links that can be cut.

use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::{env, thread};

use fleetune_test_support::in_child_process;
use tempfile::TempDir;

/// Variable with the socket to which the child process sends its progress.
const PROGRESS: &str = "FLEETUNE_TEST_PROGRESS";
/// Ethernet address that no machine has.
const NOBODY: &str = "02:00:00:00:00:00";

/// Runs `body` in a child process with new network and mount namespaces. Lines that it passes to
/// its argument are printed at once, unlike its other output.
///
/// # Panics
/// Unless `body` ran to its end.
pub fn in_namespaces(body: impl FnOnce(&dyn Fn(&str))) {
    let folder = TempDir::new().expect("a temporary folder");
    let path = folder.path().join("progress");
    let socket = UnixDatagram::bind(&path).expect("a socket");
    thread::spawn(move || {
        let mut line = [0; 1024];
        while let Ok(bytes) = socket.recv(&mut line) {
            eprintln!("{}", String::from_utf8_lossy(&line[..bytes]));
        }
    });
    let variable = format!("{PROGRESS}={}", path.display());
    let mut prefix = vec![variable.as_str(), "unshare", "--net", "--mount"];
    if fs::metadata("/proc/self").expect("this process").uid() != 0 {
        prefix.push("--map-root-user");
    }
    in_child_process(&prefix, || {
        let parent = env::var(PROGRESS).expect("the parent's socket");
        let socket = UnixDatagram::unbound().expect("a socket");
        body(&|line| {
            socket.send_to(line.as_bytes(), &parent).expect("the parent listens");
        });
    });
}

/// Runs a shell command.
///
/// # Panics
/// If it fails.
pub fn shell(command: &str) {
    let status = Command::new("sh").args(["-ec", command]).status().expect("a shell");
    assert!(status.success(), "{command}");
}

/// Bridge of the network 10.77.0.0/24, on which this process has the address 10.77.0.100.
pub struct Network {
    machines: Vec<String>,
}

impl Network {
    /// Creates the bridge. Call it only inside [`in_namespaces`].
    ///
    /// # Panics
    /// Elsewhere, and if `ip` fails.
    #[must_use]
    pub fn create() -> Self {
        assert!(env::var_os(PROGRESS).is_some(), "a network needs namespaces of its own");
        shell("mount -t tmpfs tmpfs /run; ip link set lo up; ip link add fleet type bridge");
        // Without an address of its own, a bridge changes it when a machine is unplugged.
        shell("ip link set fleet address 02:00:00:00:01:00 up");
        shell("ip address add 10.77.0.100/24 dev fleet");
        Self { machines: Vec::new() }
    }

    /// Connects a new machine, whose namespace is `/run/netns/NAME`, and returns its address.
    pub fn add(&mut self, name: &str) -> Ipv4Addr {
        self.machines.push(name.to_owned());
        let address = self.address(name);
        shell(&format!("ip netns add {name}"));
        shell(&format!("ip link add to-{name} up type veth peer name eth0 netns {name}"));
        for step in ["link set lo up", "link set eth0 up"] {
            ip(name, step);
        }
        ip(name, &format!("address add {address}/24 dev eth0"));
        self.repair(name);
        address
    }

    /// Loses all packets from and to a machine.
    pub fn unplug(&self, name: &str) {
        shell(&format!("ip link set to-{name} nomaster"));
    }

    /// Loses the packets that `from` sends to `to`. The sender gets no error.
    pub fn cut(&self, from: &str, to: &str) {
        let to = self.address(to);
        ip(from, &format!("neighbour replace {to} lladdr {NOBODY} dev eth0 nud permanent"));
    }

    /// Delivers all packets of a machine again.
    pub fn repair(&self, name: &str) {
        shell(&format!("ip link set to-{name} master fleet"));
        ip(name, "neighbour flush dev eth0 nud permanent");
    }

    fn address(&self, name: &str) -> Ipv4Addr {
        let mut hosts = self.machines.iter().zip(1..100);
        let (_, host) = hosts.find(|(machine, _)| *machine == name).expect("a known machine");
        Ipv4Addr::new(10, 77, 0, host)
    }
}

fn ip(machine: &str, arguments: &str) {
    shell(&format!("nsenter --net=/run/netns/{machine} ip {arguments}"));
}
