//! What a tool can do to other episodes, to the run and to the machine.

use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;
use std::{fs, io, thread};

use fleetune_spec::ByteSize;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::*;
use crate::documented_limits::{ENVIRONMENTS_MAX, LINES_PER_CALL};
use crate::sandbox::warnings::sandbox_warning;

const ENDLESS_QUERY: &str = "import sqlite3; sqlite3.connect(':memory:').execute('with recursive \
    n(i) as (select 1 union all select i + 1 from n) select count(*) from n').fetchall()";

/// Waits until a process has ended. Its parent may not have reaped it.
#[track_caller]
fn assert_ends(pid: &str) {
    let begun = Instant::now();
    while fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|it| !it.contains(") Z ")) {
        assert!(begun.elapsed() < PATIENCE, "process {pid} is left");
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
#[ignore = "needs Python"]
fn a_call_that_hangs_or_loses_its_process_harms_only_itself() {
    let root = sample();
    let faults = [
        (ENDLESS_QUERY, "exceeded its timeout of 4s"),
        ("import time; time.sleep(3600)", "exceeded its timeout of 4s"),
        ("os._exit(3)", "failed: its process exited with status 3"),
        ("import ctypes; ctypes.string_at(0)", "failed: its process was ended by SIGSEGV"),
        ("os.killpg(0, 9)", "failed: its process was ended by SIGKILL"),
        ("bytearray(2**62)", "ran out of memory (MemoryError)"),
    ];
    let bystander = faults.len() as u64;
    for place in places() {
        let bench = Bench::start(&root, &sample_keys(true, 4), place);
        let all = |request: &dyn Fn(u64) -> ToolRequest| {
            bench.ask_all((0..=bystander).map(|id| (id, request(id))))
        };
        all(&|id| reset(&json!({"start": id}), id));
        let mark = "self.total += 10; result = self.secret";
        let secrets = all(&|_| code("act", mark));
        // No repetition could restore this state.
        let unique =
            bench.result(bystander, code("act", "result = self.unique = os.urandom(8).hex()"));
        for (id, (fault, _)) in (0..).zip(faults) {
            bench.tools.send(id, code("act", &format!("self.total = -1\n{fault}"))).unwrap();
        }
        let replies = BTreeMap::from_iter(faults.map(|_| bench.receive().unwrap()));
        for (reply, (_, message)) in replies.values().zip(faults) {
            let content = format!("{{'error': 'Tool act {message}.'}}");
            assert_eq!(*only_result(reply), CallResult { content, is_failure: true });
        }
        assert_eq!(bench.result(bystander, code("act", "result = self.unique")), unique);
        assert!(bench.result(bystander, code("run", "os._exit(0)")).is_failure);
        assert_eq!(bench.result(bystander, code("run", "result = 1")).content, "1");
        assert_eq!(all(&|_| code("act", mark)), secrets);
        for (id, reply) in all(&|_| ToolRequest::Close) {
            assert!(
                matches!(reply, ToolReply::Close { reward, .. } if reward == Some(id as f64 + 20.0))
            );
        }
        assert!(bench.end().iter().all(|line| !line.contains("warning")));
    }
}

#[test]
#[ignore = "needs Python"]
fn calls_run_side_by_side_and_a_discard_ends_one_with_its_children_and_files() {
    let root = sample();
    let start = "import subprocess, tempfile\n\
        result = f\"{os.getpid()} {subprocess.Popen(['sleep', '3600']).pid} {tempfile.mkdtemp()}\"";
    for place in places() {
        let bench = Bench::start(&root, &sample_keys(true, 3600), place);
        bench.ask_all((0..2).map(|id| (id, reset(&json!({"start": 0}), 0))));
        let [first, second] = [0, 1].map(|id| bench.result(id, code("act", start)).content);
        bench.tools.send(0, code("act", "import time; time.sleep(3600)")).unwrap();
        assert_eq!(bench.result(1, call("double", json!({"number": 2}))).content, "4");
        assert!(bench.tools.is_busy());
        bench.tools.send(0, ToolRequest::Discard).unwrap();
        // The host runs its commands in order.
        bench.result(1, code("act", ""));
        bench.tools.send(1, code("act", ENDLESS_QUERY)).unwrap();
        let assert_gone = |made: &str| {
            let [worker, child, folder] = made.splitn(3, ' ').collect::<Vec<_>>()[..] else {
                panic!()
            };
            assert_ends(worker);
            assert_ends(child);
            assert!(!Path::new(folder).exists(), "{folder}");
        };
        assert_gone(&first);
        assert!(Path::new(second.rsplit(' ').next().unwrap()).exists());
        bench.end();
        assert_gone(&second);
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
    }
}

#[test]
#[ignore = "needs Python"]
fn a_temporary_file_with_a_number_as_its_name_ends_no_process() {
    let mut bystander = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    let source = format!(
        "import tempfile\nopen(tempfile.gettempdir() + '/{}', 'w').close()\n\
         def f():\n 'F.'\n return 1",
        bystander.id()
    );
    let root = folder(&[("t.py", &source)]);
    Bench::start(&root, &json!({"tools": ["t.py:f"]}), None).end();
    // Waiting closes the stdin of `cat`.
    assert!(bystander.wait().unwrap().success());
}

#[test]
#[ignore = "needs Python"]
fn each_environment_has_its_own_position_in_a_file_that_the_import_has_opened() {
    let source = "FILE = open('d.txt', 'rb', buffering=0)\nFILE.read(1)\n\
        class E:\n def reset(self): return FILE.read(1).decode()";
    let root = folder(&[("t.py", source), ("d.txt", "abcd")]);
    let keys = json!({"environment_factory": {"python": "t.py:E", "files": ["d.txt"]}});
    for place in places() {
        let bench = Bench::start(&root, &keys, place);
        for id in 0..2 {
            let observation = Some("b".into());
            assert_eq!(bench.ask(id, reset(&json!({}), 0)), ToolReply::Reset { observation });
        }
    }
}

#[test]
#[ignore = "needs Python"]
fn a_tool_can_spawn_a_pool_of_processes() {
    let root = sample();
    let pool = "import multiprocessing\n\
        with multiprocessing.get_context('spawn').Pool(1) as pool: result = pool.apply(abs, [-3])";
    for place in places() {
        let bench = Bench::start(&root, &sample_keys(false, 60), place);
        assert_eq!(bench.result(0, code("run", pool)).content, "3");
    }
}

#[test]
#[ignore = "needs Python"]
fn an_environment_is_made_with_the_event_loop_of_its_methods() {
    let source = "import asyncio\nclass E:\n \
        def __init__(self): self.loop = asyncio.get_event_loop()\n \
        async def reset(self): return str(self.loop is asyncio.get_running_loop())";
    let root = folder(&[("t.py", source)]);
    let bench = Bench::start(&root, &json!({"environment_factory": "t.py:E"}), None);
    let observation = Some("True".into());
    assert_eq!(bench.ask(0, reset(&json!({}), 0)), ToolReply::Reset { observation });
}

#[test]
#[ignore = "needs Python"]
fn all_environments_fit_the_sandbox_and_keep_their_own_state() {
    let root = sample();
    let bench = Bench::start(&root, &sample_keys(true, 60), Some(&SANDBOX));
    let ids = || 0..ENVIRONMENTS_MAX as u64;
    bench.ask_all(ids().map(|id| (id, reset(&json!({"start": id}), 0))));
    bench.ask_all(ids().map(|id| (id, code("act", &format!("self.total += {id}")))));
    for (id, reply) in bench.ask_all(ids().map(|id| (id, ToolRequest::Close))) {
        assert!(
            matches!(reply, ToolReply::Close { reward, .. } if reward == Some(2.0 * id as f64))
        );
    }
    assert_eq!(bench.end().len(), 1);
}

#[test]
#[ignore = "needs Python"]
fn calls_that_take_all_memory_at_once_leave_the_sandbox_alive() {
    let (root, mut sandbox) = (sample(), SANDBOX.clone());
    sandbox.limits.memory = ByteSize(256 << 20);
    let bench = Bench::start(&root, &sample_keys(false, 60), Some(&sandbox));
    let greedy = "held = [b'x' * 2**20 + bytes([n % 256]) for n in range(400)]";
    for reply in bench.ask_all((0..16).map(|id| (id, code("run", greedy)))).values() {
        assert!(only_result(reply).content.contains("ran out of memory"), "{reply:?}");
    }
    assert_eq!(bench.result(0, code("run", "result = len(b'x' * (10 << 20))")).content, "10485760");
    assert!(bench.end().iter().any(|line| line.contains("--reward-python-memory")));
}

#[test]
#[ignore = "needs Python"]
fn a_flood_of_output_fills_no_log() {
    let root = sample();
    for place in places() {
        let bench = Bench::start(&root, &sample_keys(false, 120), place);
        for flood in ["print('x' * 10**8)", "for _ in range(100): print('ab\\n' * 333_333)"] {
            assert_eq!(bench.result(0, code("run", &format!("{flood}\nresult = 1"))).content, "1");
        }
        let log = bench.end();
        assert!(log.len() <= LINES_PER_CALL + 5 && log.concat().len() < 10_000, "{}", log.len());
        assert!(log.last().unwrap().ends_with("more than 100 for one call)"), "{log:?}");
    }
}

#[test]
#[ignore = "needs Python"]
fn only_the_users_own_tools_reach_a_listener() {
    let (root, listener) = (sample(), TcpListener::bind("127.0.0.1:0").unwrap());
    listener.set_nonblocking(true).unwrap();
    let port = listener.local_addr().unwrap().port();
    let connect = format!("import socket; socket.socket().connect(('127.0.0.1', {port}))");
    for place in places() {
        let bench = Bench::start(&root, &sample_keys(false, 60), place);
        assert_eq!(bench.result(0, code("run", &connect)).is_failure, place.is_some());
        let is_quiet = listener.accept().is_err_and(|it| it.kind() == io::ErrorKind::WouldBlock);
        assert_eq!(is_quiet, place.is_some());
        let warnings = String::from_iter(bench.end().iter().filter_map(|it| sandbox_warning(it)));
        assert_eq!(warnings.contains("socket, which may change results"), place.is_some());
    }
}

#[test]
#[ignore = "needs Python"]
fn a_failing_reset_or_reward_is_an_error_of_the_run() {
    let root = sample();
    for (row, cause) in [
        (json!({}), "`Counter.reset` failed: the data has no column `start`"),
        (json!({"start": 0, "at_reset": "1 / 0"}), "failed: sample.py, line 45: ZeroDivisionError"),
        (json!({"start": 0, "at_reset": "result = 1"}), "it returned int, expected a string"),
        (json!({"start": 0, "at_reset": ENDLESS_QUERY}), "`Counter.reset` exceeded its timeout"),
        (
            json!({"start": 0, "at_reward": "os._exit(1)"}),
            "`Counter.get_reward` or a property failed",
        ),
        (json!({"start": 0, "at_reward": "result = '1'"}), "it returned str, expected a number"),
        (json!({"start": 0, "at_reward": "result = 1e999"}), "it returned Infinity"),
        (json!({"start": 0, "at_reward": "result = 1e99"}), "expected a finite number within"),
    ] {
        let bench = Bench::start(&root, &sample_keys(true, 3), Some(&SANDBOX));
        let closed =
            bench.try_ask(0, reset(&row, 0)).and_then(|_| bench.try_ask(0, ToolRequest::Close));
        let error = closed.unwrap_err();
        assert!(error.starts_with("tools of sample.py: ") && error.contains(cause), "{error}");
        assert_eq!(bench.try_ask(1, reset(&json!({"start": 0}), 0)), Err(error));
    }
}

#[test]
#[ignore = "needs Python"]
fn a_dead_host_is_an_error_of_the_run_and_takes_its_workers_along() {
    let root = sample();
    for place in places() {
        let bench = Bench::start(&root, &sample_keys(false, 3600), place);
        let pids = bench.result(0, code("run", "result = f'{os.getppid()} {os.getpid()}'")).content;
        let (host, worker) = pids.split_once(' ').unwrap();
        bench.tools.send(0, code("run", "import time; time.sleep(3600)")).unwrap();
        kill(Pid::from_raw(host.parse().unwrap()), Signal::SIGKILL).unwrap();
        let error = bench.receive().unwrap_err();
        assert!(error.starts_with("tools of sample.py: ") && error.contains("SIGKILL"), "{error}");
        assert_ends(worker);
    }
}

#[test]
#[ignore = "needs Python"]
fn a_stop_ends_an_import_that_hangs() {
    static HAS_BEGUN: AtomicBool = AtomicBool::new(false);
    let root =
        folder(&[("slow.py", "import time\nprint('begun')\ntime.sleep(3600)\ndef f(): 'F.'")]);
    let settings = settings(&json!({"tools": ["slow.py:f"]}));
    let log = |_| HAS_BEGUN.store(true, Ordering::Relaxed);
    let started =
        stoppable_own_tools(&settings, root.path(), log, &|| HAS_BEGUN.load(Ordering::Relaxed));
    assert!(started.unwrap_err().to_string().ends_with("the start was stopped"));
}
