//! A second Unix account, which only root can act as.

use std::thread;

/// Id of the account. It needs no entry in `/etc/passwd`.
pub const OTHER_ACCOUNT: u32 = 61_002;

/// Runs `work` on a thread whose sockets and files belong to [`OTHER_ACCOUNT`].
///
/// # Panics
/// Unless this process runs as root.
pub fn as_other_account<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let switch_and_work = || {
        #[expect(unsafe_code, reason = "no safe call changes the account of one thread")]
        // SAFETY: The call takes a number, and changes only this thread's credentials.
        let switch = || unsafe { libc::setfsuid(OTHER_ACCOUNT) };
        // It returns the earlier account, also if it fails.
        switch();
        assert_eq!(switch().unsigned_abs(), OTHER_ACCOUNT, "this test must run as root");
        work()
    };
    let ended = thread::scope(|scope| scope.spawn(switch_and_work).join());
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
