//! Exit with the parent, on a system whose kernel sends no signal for it.

use std::os::unix::process::parent_id;
use std::time::Duration;
use std::{io, mem, ptr, thread};

/// Longest time for which a process outlives its parent.
const PAUSE: Duration = Duration::from_millis(100);

/// Starts a thread that kills this process once its parent is no longer `parent`.
pub(crate) fn watch(parent: u32) -> io::Result<()> {
    let watch = move || {
        // SAFETY: the set is filled before it is read, and both pointers are valid for the calls.
        unsafe {
            // Signals that the other threads block must stay pending.
            let mut all: libc::sigset_t = mem::zeroed();
            libc::sigfillset(&raw mut all);
            libc::pthread_sigmask(libc::SIG_BLOCK, &raw const all, ptr::null_mut());
        }
        while parent_id() == parent {
            thread::sleep(PAUSE);
        }
        // SAFETY: the calls take only numbers.
        unsafe { libc::kill(libc::getpid(), libc::SIGKILL) };
    };
    thread::Builder::new().name("parent".into()).spawn(watch).map(drop)
}

#[cfg(test)]
mod tests {
    use std::env;
    use std::io::{BufRead, BufReader, Read};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_process_ends_with_its_killed_parent() {
        if env::var_os("WATCHES").is_some() {
            let say = |text: &str| io::Write::write_all(&mut io::stderr(), text.as_bytes());
            watch(parent_id()).unwrap();
            thread::sleep(2 * PAUSE);
            say("watching\n").unwrap();
            thread::sleep(Duration::from_secs(60));
            return say("outlived\n").unwrap();
        }
        let name = "parent_watch::tests::a_process_ends_with_its_killed_parent";
        let mut parent = Command::new("sh");
        parent.args(["-c", r#""$0" --exact "$1" & wait"#]).arg(env::current_exe().unwrap());
        parent.arg(name).env("WATCHES", "1").stdout(Stdio::null()).stderr(Stdio::piped());
        let mut parent = parent.spawn().unwrap();
        let (mut said, mut text) = (BufReader::new(parent.stderr.take().unwrap()), String::new());
        said.read_line(&mut text).unwrap();
        parent.kill().unwrap();
        parent.wait().unwrap();
        // The pipe closes when the child has ended.
        said.read_to_string(&mut text).unwrap();
        assert_eq!(text, "watching\n");
    }
}
