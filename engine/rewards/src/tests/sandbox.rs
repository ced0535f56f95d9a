//! Walls and limits of the sandbox. Each attempt is on something that the test has made, and succeeds
//! outside the sandbox. Each use of a resource is bounded by itself.

use std::io::{BufRead, BufReader};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use fleetune_spec::ByteSize;
use fleetune_test_support::in_child_process;
use landlock::ABI;
use nix::libc::{EAGAIN, EFBIG, ENOMEM};
use serde_json::{Value, json};

use super::python::{Project, SANDBOX, functions};
use super::{ask, assert_fails, request, rewards};
use crate::externals::comparison::compare_with_sandbox;
use crate::sandbox::warnings::sandbox_warning;
use crate::{Externals, PythonSandbox};

fn project() -> (Project, Value) {
    (Project::new(include_str!("statements.py")), functions(&["run"]))
}

/// Returns the error number of each statement, or 0.
fn run(externals: &mut Externals, statements: &[&str], names: &Value) -> Result<Vec<i32>, String> {
    let scores = ask(externals, &request(statements, names))?;
    Ok(scores[0].iter().map(|it| it.unwrap() as i32).collect())
}

#[track_caller]
fn assert_all(mut externals: Externals, statements: &[&str], names: &Value, succeed: bool) {
    let errors = run(&mut externals, statements, names).unwrap();
    let wrong = Vec::from_iter(statements.iter().zip(errors).filter(|it| (it.1 == 0) != succeed));
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Returns the error number of each statement, and the sandbox's warnings.
fn run_logged(
    sandbox: &PythonSandbox,
    statements: &[&str],
    names: &Value,
) -> (Vec<i32>, Vec<String>) {
    let ((project, list), (log, lines)) = (project(), mpsc::channel());
    let mut externals = project.job(&list, sandbox).logging(move |line| _ = log.send(line));
    let errors = run(&mut externals, statements, names).unwrap();
    drop(externals);
    (errors, lines.try_iter().filter_map(|line| sandbox_warning(&line)).collect())
}

/// Asserts that the statements succeed without a warning.
#[track_caller]
fn assert_ordinary(statements: &[&str]) {
    for sandbox in on_both_kernels(&SANDBOX) {
        let (errors, warnings) = run_logged(&sandbox, statements, &json!({}));
        let failed = Vec::from_iter(statements.iter().zip(errors).filter(|it| it.1 != 0));
        assert!(failed.is_empty() && warnings.is_empty(), "{failed:#?} {warnings:#?}");
    }
}

/// Returns a sandbox with this kernel's Landlock, and with that of Ubuntu 22.04.
pub(super) fn on_both_kernels(sandbox: &PythonSandbox) -> [PythonSandbox; 2] {
    let mut oldest = sandbox.clone();
    oldest.landlock = ABI::V1;
    [sandbox.clone(), oldest]
}

#[track_caller]
fn assert_walled(sandbox: &PythonSandbox, statements: &[&str], names: &Value) {
    let (project, list) = project();
    for sandbox in on_both_kernels(sandbox) {
        assert_all(project.job(&list, &sandbox), statements, names, false);
    }
    assert_all(project.own(&list), statements, names, true);
}

#[test]
#[ignore = "needs Python"]
fn sockets_devices_and_other_processes_are_out_of_reach() {
    let (project, _) = project();
    let mut command = Command::new(SANDBOX.interpreter());
    command.arg("mine.py").current_dir(project.0.path()).process_group(0);
    let mut neighbour = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let names = BufReader::new(neighbour.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let statements = [
        "socket.socket().connect(('127.0.0.1', tcp))",
        "socket.socket(type=socket.SOCK_DGRAM).sendto(b'x', ('127.0.0.1', udp))",
        "socket.socket(socket.AF_UNIX).connect(unix)",
        "socket.socket(socket.AF_UNIX).connect(chr(0) + unix)",
        "multiprocessing.connection.Client(unix)",
        "multiprocessing.connection.Client(chr(0) + unix)",
        "import _socket; _socket.socketpair()",
        // A GPU is a device file too.
        "os.open(device, os.O_RDONLY | os.O_NOCTTY)",
        "os.kill(pid, signal.SIGCONT)",
        "os.killpg(pid, signal.SIGCONT)",
        "checked(libc.tgkill(pid, pid, signal.SIGCONT))",
        "checked(libc.sigqueue(pid, signal.SIGCONT, None))",
        "checked(libc.syscall(434, pid, 0))  # pidfd_open",
        "fcntl.fcntl(os.pipe()[0], fcntl.F_SETOWN, pid)",
        "resource.prlimit(pid, resource.RLIMIT_CORE, (0, 0))",
        "os.setpriority(os.PRIO_PROCESS, pid, 19)",
        "open(f'/proc/{pid}/cmdline')",
        "open(f'/proc/{pid}/fd/0')",
        "checked(libc.ptrace(0x4206, pid, None, None))  # PTRACE_SEIZE",
        "checked(libc.prctl(4, 0, 0, 0, 0))  # PR_SET_DUMPABLE, which hides its open files",
    ];
    assert_walled(&SANDBOX, &statements, &serde_json::from_str(&names).unwrap());
    assert!(neighbour.wait().unwrap().success());
}

#[test]
#[ignore = "needs Python"]
fn the_owners_files_and_variables_are_out_of_reach() {
    in_child_process(&["OWNERS_KEY=1"], || {
        // The owner's project is the folder of the environment.
        let home = tempfile::tempdir().unwrap();
        let mut venv = Command::new(SANDBOX.interpreter());
        assert!(
            venv.args(["-m", "venv", "--without-pip"]).arg(home.path()).status().unwrap().success()
        );
        let [secret, package] = ["secret", "lib/package"].map(|name| home.path().join(name));
        fs::write(&secret, "x").and_then(|()| fs::write(&package, "x")).unwrap();
        let inherited = fs::File::open(&secret).unwrap();
        let fd = nix::fcntl::fcntl(&inherited, nix::fcntl::F_DUPFD(100)).unwrap();
        let names = json!({"home": home.path(), "secret": secret, "package": package, "fd": fd});
        let sandbox = PythonSandbox::new(home.path(), PythonSandbox::MEMORY).unwrap();
        let (project, list) = project();
        fs::copy("/bin/true", home.path().join("bin/tool")).unwrap();
        let allowed = ["open(package).read()", "assert sys.prefix == home", "shell('tool')"];
        assert_all(project.job(&list, &sandbox), &allowed, &names, true);
        let statements = [
            "if 'OWNERS_KEY' not in os.environ: raise OSError",
            "os.read(fd, 1)",
            "open(secret)",
            "os.open(secret, os.O_ACCMODE)",
            "os.listdir(home)",
            "open(home + '/new', 'w')",
            "os.chmod(secret, 0o600)",
            "os.chown(secret, -1, os.getgid())",
            "os.utime(secret)",
            "os.truncate(secret, 0)",
            "os.link(secret, 'linked')",
            "os.rename(secret, 'moved')",
            "open(package, 'a')",
            "os.open(package, os.O_RDONLY | os.O_TRUNC)",
            "open(home + '/bin/tool', 'a')",
            "open(home + '/bin/activate')",
            "os.listdir(home + '/bin')",
            "os.remove(package)",
            "open(__file__, 'a')",
            // Memory that would count for no process.
            "mmap.mmap(-1, 4096)",
            "checked(libc.memfd_create(b'a', 0))",
        ];
        assert_walled(&sandbox, &statements, &names);
        // Root has lost the capability to pass over a file's mode.
        let closed = ["os.open('closed', os.O_CREAT, 0); open('closed')"];
        assert_all(project.job(&list, &sandbox), &closed, &names, false);
        assert!(sandbox.check(&home.path().join("lib")).unwrap_err().contains("jobs could read"));
    });
}

#[test]
#[ignore = "needs Python"]
fn threads_asyncio_and_answers_with_a_time_limit_run() {
    let statements = [
        "os.makedirs('a/b'); os.mkdir('c'); open('a/b/f', 'w').write('x'); os.rename('a/b', 'c/d')",
        "os.replace('c/d/f', 'a/g'); assert open('a/g').read() == 'x' and not os.listdir('c/d')",
        "type('Accessor', (), {'rename': os.rename})().rename('a/g', 'a/g')",
        "assert (os.listdir('a'), os.listdir('c')) == (['g'], ['d'])",
        "os.symlink(sys.executable, 'a/python'); os.rename('a/python', 'c/python')",
        "assert list(concurrent.futures.ThreadPoolExecutor(4).map(abs, [-1, -2])) == [1, 2]",
        "with concurrent.futures.ProcessPoolExecutor(2) as p: assert p.submit(abs, -1).result() == 1",
        "with multiprocessing.Pool(2) as p: assert p.map(abs, [-1]) == [1]",
        "q, v = multiprocessing.Queue(), multiprocessing.Value('i'); q.put(1); assert q.get() == 1",
        "a, b = multiprocessing.Pipe(); a.send(1); b.send(b.recv() + 1); assert a.recv() == 2",
        "p = multiprocessing.Process(target=time.sleep, args=[50]); p.start(); p.kill(); p.join()",
        "assert p.exitcode == -9",
        "p = subprocess.Popen('sleep 50 | cat', shell=True, start_new_session=True)",
        "os.killpg(p.pid, signal.SIGTERM); assert p.wait() == -15",
        "assert subprocess.run(['timeout', '0.05', 'sleep', '50']).returncode == 124",
        "assert subprocess.check_output([sys.executable, '-c', 'print(end=\"7\")']) == b'7'",
        "assert os.system('for i in $(seq 150); do (:) || exit 1; done') == 0",
        "signal.signal(signal.SIGALRM, lambda *_: 1 / 0)
try: signal.setitimer(0, 0.01); time.sleep(50); assert False
except ZeroDivisionError: pass",
        "async def echo():
    p = await asyncio.create_subprocess_exec('cat', stdin=-1, stdout=-1)
    assert (await asyncio.wait_for(p.communicate(b'x'), 50))[0] == b'x'
asyncio.run(echo())",
        // The child maps the files of the locks, and does not show their sizes.
        "locks = [multiprocessing.Lock() for _ in range(9)]
if not (pid := os.fork()): os.closerange(3, 512); time.sleep(0.3); os._exit(0)
os.waitpid(pid, 0)",
        "with tempfile.TemporaryDirectory() as d: sqlite3.connect(d + '/a').execute('create table a(b)')",
    ];
    assert_ordinary(&statements);
}

#[test]
#[ignore = "needs Python"]
fn node_works_without_a_warning() {
    // These hold what Node needs, also on a machine without it.
    assert_ordinary(&[
        "assert open(os.environ['OPENSSL_CONF']).read() == ''",
        "libc.syscall(330, 0, 0)  # pkey_alloc",
        "assert libc.sendfile(-1, -1, None, 0) == -1 and ctypes.get_errno() == errno.EINVAL",
    ]);
    if Path::new("/usr/bin/node").exists() {
        assert_ordinary(&[
            "node = lambda code: subprocess.check_output(['/usr/bin/node', '-p', code], input=b'a')",
            r#"assert node("require('crypto').createHash('sha256').update(fs.readFileSync(0)).digest('hex')")[:8] == b'ca978112'"#,
            r#"node("fs.writeFileSync('a', 'x'); fs.copyFileSync('a', 'b')"); assert open('b').read() == 'x'"#,
        ]);
    }
}

#[test]
#[ignore = "needs Python"]
fn compilers_shells_and_managers_work_without_a_warning() {
    assert_ordinary(&[
        "open('a.c', 'w').write('int main() { return 0; }\\n'); shell('cc a.c -o a && ./a')",
        "os.chmod('a', 0o6750); assert os.stat('a').st_mode & 0o7777 == 0o750",
        "os.utime('a', ns=(1, 2_000_000_003)); assert os.stat('a').st_mtime_ns == 2_000_000_003",
        "checked(libc.syscall(132, b'a', (ctypes.c_long * 2)(4, 5))); assert os.stat('a').st_mtime == 5",
        "os.mkdir('d'); shutil.copy2('a', 'd'); os.symlink('a', 'd/l'); os.link('d/a', 'd/h')",
        "shutil.copytree('d', 'e', symlinks=True); assert os.stat('e/l').st_mtime == 5",
        "shell('touch a t; chmod -R go= d; cp -p a b; tar cf x.tar d; tar xf x.tar -C e; ls -l')",
        "shell('git init -qb main g && cp a.c g && cd g && git add . && git commit -qm a')",
        "python('import asyncio; asyncio.run(asyncio.sleep(0))')",
        "python('import os; assert min(os.nice(0) + 1, 19) == os.nice(1)')",
        // Limits that a harness sets refuse the same outside the sandbox.
        "python('import ctypes, resource; c = ctypes.CDLL(None); size = ctypes.c_size_t(5 << 30)\\n\
         resource.setrlimit(resource.RLIMIT_AS, (1 << 30,) * 2); assert not c.malloc(size)\\n\
         assert c.setrlimit(resource.RLIMIT_AS, (ctypes.c_long * 2)(-1, -1))')",
        // HumanEval's harness removes functions before it reports.
        "def guarded(results): os.unlink = os.remove = os.getcwd = None; results.append(7)",
        "with multiprocessing.Manager() as m:
    results = m.list(); p = multiprocessing.Process(target=guarded, args=[results])
    p.start(); p.join(); assert list(results) == [7]",
        "with multiprocessing.get_context('spawn').Pool(1) as p: assert p.map(abs, [-1]) == [1]",
        "c = multiprocessing.get_context('forkserver'); a, b = c.Pipe()
p = c.Process(target=b.send, args=[3]); p.start(); p.join(); assert a.poll() and a.recv() == 3",
    ]);
}

#[test]
#[ignore = "needs Python"]
fn no_link_descriptor_or_race_changes_a_file_outside() {
    let home = tempfile::tempdir().unwrap();
    let secret = home.path().join("secret");
    fs::write(&secret, "x").unwrap();
    let names = json!({"home": home.path(), "secret": secret});
    let state = || {
        let of = |it: fs::Metadata| (it.mode(), it.mtime(), it.ctime(), it.ctime_nsec());
        [home.path(), secret.as_path()].map(|path| of(fs::metadata(path).unwrap()))
    };
    let statements = [
        "os.symlink(secret, 'link'); os.chmod('link', 0o600)",
        "os.utime('link', (1, 1))",
        "open('link')",
        "os.link('link', 'hard', src_dir_fd=os.open('.', os.O_PATH), follow_symlinks=True)",
        "os.symlink(home, 'folder'); os.chmod('folder/secret', 0o600)",
        "os.utime('folder/', follow_symlinks=False)",
        "os.mkfifo('folder/fifo')",
        "os.symlink('x', 'folder/new')",
        "os.chmod(os.path.relpath(secret), 0o600)",
        "os.chmod('secret', 0o600, dir_fd=os.open(home, os.O_PATH))",
        "os.chmod(f'/proc/self/fd/{os.open(secret, os.O_PATH)}', 0o600)",
        "os.fchmod(os.open(__file__, os.O_RDONLY), 0o600)",
        "os.utime(os.open(__file__, os.O_RDONLY))",
        "os.utime(os.path.dirname(__file__))",
    ];
    let changing_the_link = [
        "os.symlink(secret, 'link'); os.utime('link', (1, 1), follow_symlinks=False)",
        "assert os.lstat('link').st_mtime == 1",
        "libc.chmod(b'/proc/self/fd/%d' % os.open('link', os.O_PATH | os.O_NOFOLLOW), 0)",
        "open('own', 'w'); os.symlink('own', 'swapped')
def swap():
    for target in [secret, 'own'] * 100: os.symlink(target, 'next'); os.rename('next', 'swapped')
thread = threading.Thread(target=swap); thread.start()
while thread.is_alive(): libc.chmod(b'swapped', 0o700); libc.utime(b'swapped', None)",
    ];
    let (before, (project, list)) = (state(), project());
    for sandbox in on_both_kernels(&SANDBOX) {
        assert_all(project.job(&list, &sandbox), &statements, &names, false);
        assert_all(project.job(&list, &sandbox), &changing_the_link, &names, true);
    }
    assert_eq!(state(), before);
    // A warning does not tell which files another process has open.
    let open = fs::File::open(&secret).unwrap();
    let link = json!({"link": format!("/proc/{}/fd/{}", std::process::id(), open.as_raw_fd())});
    let (errors, warnings) = run_logged(&SANDBOX, &["os.utime(link)", "open(link)"], &link);
    assert!(!errors.contains(&0) && !warnings.concat().contains("secret"), "{warnings:?}");
    assert_all(project.own(&list), &statements, &names, true);
}

#[test]
#[ignore = "needs Python"]
fn each_refusal_is_named_once() {
    let folder = tempfile::tempdir().unwrap();
    let home = folder.path().canonicalize().unwrap();
    fs::copy("/bin/true", home.join("tool")).unwrap();
    let refused = [
        ("socket.socket()", "a network socket"),
        ("socket.socketpair()[0].sendall(b'x')", "a Unix socket"),
        ("mmap.mmap(-1, 1)", "shared memory"),
        ("os.truncate('.', 0)", "to truncate"),
        ("os.setpriority(os.PRIO_PGRP, 0, 19)", "`setpriority`"),
        ("os.listdir(home)", "to read or run /"),
        ("subprocess.run(home + '/tool')", "/tool, which"),
        ("open(home + '/new', 'w')", "/new, which"),
        ("os.utime(home)", "to write or change /"),
        ("os.link(__file__, 'linked')", "a hard link"),
        ("bytearray(5 << 30)", "more than 4"),
        ("checked(libc.setrlimit(2, (ctypes.c_long * 2)(-1, -1)))  # RLIMIT_DATA", "a hard limit"),
        ("os.chmod('.', 0o644)", "a folder unreadable"),
        ("open(f'/proc/{os.getpid()}/stat')", "to read /proc"),
        ("os.kill(agent, 0)", "a signal"),
        ("open('large', 'w').truncate(1 << 30)", "a file of more than 64"),
        ("[open(os.devnull) for _ in range(600)]", "512 open files"),
    ];
    let twice = refused.map(|it| it.0).repeat(2);
    let names = json!({"home": home, "agent": std::process::id()});
    let (errors, warnings) = run_logged(&SANDBOX, &twice, &names);
    assert!(!errors.contains(&0) && warnings.len() == refused.len(), "{errors:?} {warnings:#?}");
    for (warning, (_, part)) in warnings.iter().zip(refused) {
        assert!(warning.starts_with("mine.py: ") && warning.contains(part), "{warning}");
    }
}

#[test]
#[ignore = "needs Python"]
fn a_refused_new_name_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let names = json!({"home": folder.path()});
    let statements = [
        "os.mkfifo(home + '/0')",
        "os.symlink('own', home + '/1')",
        "open('own', 'w'); os.link('own', home + '/2')",
        "checked(libc.rename(b'own', home.encode() + b'/3'))",
    ];
    let (errors, warnings) = run_logged(&SANDBOX, &statements, &names);
    assert!(!errors.contains(&0) && warnings.len() == statements.len(), "{errors:?} {warnings:#?}");
    for (at, warning) in warnings.iter().enumerate() {
        assert!(warning.contains(&format!("/{at}, which")), "{warning}");
    }
}

#[test]
#[ignore = "needs Python"]
fn a_comparison_tells_different_random_and_equal_scores_apart() {
    let project = Project::new(
        "import mmap, random\n\
         def maps(text):\n    try: return '```' in text and len(mmap.mmap(-1, 1))\n    \
         except OSError: return 0\n\
         def fenced(completions): return [maps(it) for it in completions]\n\
         def noisy(completions): return [random.random() for _ in completions]\n\
         def length(completions): return [len(it) for it in completions]\n\
         def flat(completions): return [0 for _ in completions]",
    );
    let scorers = rewards(&functions(&["fenced", "noisy", "length", "flat"]));
    let request = request(&["", "right"], &json!({}));
    let notices = compare_with_sandbox(&scorers, project.0.path(), &request, &[1]).unwrap();
    let expected = [
        (true, "refused shared memory"),
        (true, "`fenced` scores 1 of 4 made-up answers differently"),
        (false, "`noisy` gives other scores each time"),
        (false, "`length` gives the same scores"),
        (false, "`flat` gives all made-up answers one score"),
        (false, "an agent's Python may have other packages"),
    ];
    assert_eq!(notices.len(), expected.len(), "{notices:#?}");
    for (notice, (warns, part)) in notices.iter().zip(expected) {
        assert!(
            notice.as_warning().is_some() == warns && notice.to_string().contains(part),
            "{notice}"
        );
    }
    let project =
        Project::new("def once(completions): return [it.count('```') for it in completions]");
    let scorers = rewards(&functions(&["once"]));
    let fenced = super::request(&["```\nright\n```"], &json!({}));
    let notices = compare_with_sandbox(&scorers, project.0.path(), &fenced, &[0]).unwrap();
    assert!(notices[0].to_string().contains("all made-up answers one score"), "{notices:#?}");
}

#[test]
#[ignore = "needs Python"]
fn orphans_are_reaped_below_a_process_that_reaps_none() {
    in_child_process(&[], || {
        nix::sys::prctl::set_child_subreaper(true).unwrap();
        let orphan = "pid = int(subprocess.check_output('true & echo $!', shell=True))
for _ in range(5000): os.path.exists(f'/proc/{pid}') and time.sleep(0.01)
assert not os.path.exists(f'/proc/{pid}')";
        assert_eq!(run_logged(&SANDBOX, &[orphan], &json!({})), (vec![0], Vec::new()));
        // Nor does the end of a sandbox leave a zombie here.
        assert_eq!(nix::sys::wait::wait(), Err(nix::errno::Errno::ECHILD));
    });
}

#[test]
#[ignore = "needs Python"]
fn memory_processes_and_files_have_limits() {
    let (mut small, (project, list), names) = (SANDBOX.clone(), project(), json!({}));
    let limits = &mut small.limits;
    [limits.memory, limits.file, limits.disk] = [96, 1, 2].map(|mib| ByteSize(mib << 20));
    limits.tasks = 6;
    let refused = [
        "bytearray(128 << 20)",
        "open('large', 'w').truncate(2 << 20)",
        // Processes count until their parent has waited for them.
        "for _ in range(8): os.waitid(os.P_PID, os.fork() or os._exit(0), os.WEXITED | os.WNOWAIT)",
    ];
    assert_eq!(
        run(&mut project.job(&list, &small), &refused, &names),
        Ok(vec![ENOMEM, EFBIG, EAGAIN])
    );
    let within_own_limit = "python('import ctypes, resource; malloc = ctypes.CDLL(None).malloc\\n\
        resource.setrlimit(resource.RLIMIT_DATA, (32 << 20,) * 2); assert not malloc(128 << 20)')";
    let bit_by_bit = "python('import ctypes, os; malloc = ctypes.CDLL(None).malloc\\n\
        all(malloc(100_000) for _ in range(2000)); os._exit(0)')";
    for (statement, count) in [(within_own_limit, 0), (bit_by_bit, 1)] {
        let (errors, warnings) = run_logged(&small, &[statement], &names);
        let is_named = warnings.iter().all(|it| it.contains("of memory in a process"));
        assert!(errors == [0] && warnings.len() == count && is_named, "{errors:?} {warnings:?}");
    }
    let many = ["for _ in range(8): detached()"];
    assert_eq!(run(&mut project.job(&list, &small), &many, &names), Ok(vec![EAGAIN]));
    let ended = [
        ("for _ in range(3): detached(lambda: b'x' * (40 << 20))", "of memory"),
        ("for name in 'abc': open(name, 'wb').write(bytes(1 << 20))", "of files"),
        ("for n in range(40): os.mkdir(str(n))", "or 32 files and folders"),
        (
            "held = [tempfile.TemporaryFile() for _ in 'abc']; [f.truncate(1 << 20) for f in held]",
            "of files",
        ),
    ];
    for (statement, cause) in ended {
        let statements = [statement, "time.sleep(50)"];
        assert_fails(run(&mut project.job(&list, &small), &statements, &names), cause);
    }
    let (log, lines) = mpsc::channel();
    let mut half_full = project.job(&list, &small).logging(move |line| _ = log.send(line));
    run(&mut half_full, &["for n in range(20): os.mkdir(str(n))"], &names).unwrap();
    let started = Instant::now();
    while !lines.try_iter().any(|it| it.contains("half full") && it.contains("32 files")) {
        assert!(started.elapsed() < Duration::from_secs(60), "there is no warning");
        run(&mut half_full, &["time.sleep(0.05)"], &names).unwrap();
    }
    let all = [&refused[..], &many, &ended.map(|it| it.0)].concat();
    assert_all(project.own(&list), &all, &names, true);
    let brief = json!([{"python": "mine.py:run", "timeout": "300ms"}]);
    assert_fails(
        run(&mut project.job(&brief, &small), &["time.sleep(50)"], &names),
        "within 300ms",
    );
}

#[test]
#[ignore = "needs Python"]
fn the_code_starts_with_no_signal_blocked() {
    assert_ordinary(&["assert not signal.pthread_sigmask(signal.SIG_BLOCK, [])"]);
}

/// Starts a process in a session of its own, and returns the path of its state.
fn start_daemon(externals: &mut Externals) -> String {
    let start = "raise OSError(subprocess.Popen(['sleep', '120'], start_new_session=True).pid, '')";
    let stat = format!("/proc/{}/stat", run(externals, &[start], &json!({})).unwrap()[0]);
    assert!(is_alive(&stat));
    stat
}

fn is_alive(stat: &str) -> bool {
    fs::read_to_string(stat).is_ok_and(|stat| !stat.contains(") Z "))
}

#[test]
#[ignore = "needs Python"]
fn no_process_and_no_file_outlives_the_sandbox() {
    let (project, list) = project();
    let mut externals = project.job(&list, &SANDBOX);
    let daemon = start_daemon(&mut externals);
    // A folder that cannot be measured may end the sandbox before its reply.
    _ = run(&mut externals, &["os.mkdir('closed', 0o300); os.makedirs('closed/a/b')"], &json!({}));
    drop(externals);
    assert!(!is_alive(&daemon));
    assert_eq!(fs::read_dir(project.0.path()).unwrap().count(), 1);
}

#[test]
#[ignore = "needs Python"]
fn no_process_outlives_an_agent_that_drops_nothing() {
    let folder = tempfile::tempdir().unwrap();
    in_child_process(&[&format!("TMPDIR={}", folder.path().display()), "IS_AGENT=1"], || {
        let (project, list) = project();
        let mut externals = project.job(&list, &SANDBOX);
        fs::write(env::temp_dir().join("stat"), start_daemon(&mut externals)).unwrap();
        std::mem::forget(externals);
    });
    if env::var_os("IS_AGENT").is_none() {
        let (daemon, started) =
            (fs::read_to_string(folder.path().join("stat")).unwrap(), Instant::now());
        while is_alive(&daemon) {
            assert!(started.elapsed() < Duration::from_secs(60), "the process lives on");
            thread::sleep(Duration::from_millis(10));
        }
    }
}

#[test]
#[ignore = "needs Python"]
fn a_kernel_that_lacks_a_part_gets_no_sandbox() {
    use nix::libc::{EINVAL, ENOSYS, EPERM, SYS_landlock_create_ruleset, SYS_ptrace, SYS_seccomp};
    use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};
    SANDBOX.check(&env::temp_dir()).unwrap();
    for (call, error, cause) in [
        (SYS_landlock_create_ruleset, ENOSYS, "Landlock"),
        (SYS_ptrace, EPERM, "ptrace_scope"),
        (SYS_seccomp, EINVAL, "with seccomp filters"),
    ] {
        let without = move || {
            let (fail, arch) = (SeccompAction::Errno(error.unsigned_abs()), env::consts::ARCH);
            let calls = [(call, Vec::new())].into();
            let filter =
                SeccompFilter::new(calls, SeccompAction::Allow, fail, arch.try_into().unwrap());
            seccompiler::apply_filter(&BpfProgram::try_from(filter.unwrap()).unwrap()).unwrap();
            SANDBOX.check(&env::temp_dir())
        };
        let why = thread::spawn(without).join().unwrap().unwrap_err();
        assert!(why.contains(cause), "{why}");
    }
    let refused = PythonSandbox::new(Path::new("true"), PythonSandbox::MEMORY).unwrap_err();
    assert!(refused.to_string().contains("expected Python 3.9"));
}
