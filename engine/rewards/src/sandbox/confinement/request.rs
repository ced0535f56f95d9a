//! Requests of stopped tasks to the tracer, apart from the numbers of a processor's calls.

use nix::libc::{AT_EMPTY_PATH, AT_FDCWD, AT_SYMLINK_NOFOLLOW, c_int};

use super::warnings::Warning;

pub(super) enum Request {
    /// Starts a task.
    Start,
    /// Signals a task or a group, as `kill` numbers them.
    Signal(c_int),
    /// Uses a path. Landlock decides, and the tracer only reads the result.
    Access { place: Place, writes: bool },
    /// Renames a file, like [`Self::Access`] with two paths that are written.
    Rename([Place; 2]),
    /// Makes a hard link at this place, like [`Self::Access`].
    Link(Place),
    /// Asks for this number of bytes. The kernel decides, and the tracer only reads the result.
    Allocate(u64),
    /// Sets its own limit of the resource with this number. The tracer only reads the result.
    Limit(u32),
    /// Changes what Landlock does not cover. The call itself never runs.
    Change(Place, Change),
    /// Fails with an error number.
    Fail(c_int, Option<Warning>),
}

/// File that a call names.
#[derive(Clone, Copy)]
pub(super) struct Place {
    /// Descriptor of the task at which a relative path begins, or `AT_FDCWD`.
    pub(super) start: c_int,
    /// Address of the path in the task; 0 for the descriptor's own file.
    pub(super) address: u64,
    /// Whether a link at the end of the path stands for its target.
    pub(super) follows: bool,
    /// Whether an empty path stands for the descriptor's own file.
    pub(super) may_be_empty: bool,
}

impl Place {
    pub(super) fn at(start: u64, address: u64, flags: u64) -> Self {
        let has = |flag: c_int| flags as c_int & flag != 0;
        let (follows, may_be_empty) = (!has(AT_SYMLINK_NOFOLLOW), has(AT_EMPTY_PATH));
        Self { start: start as c_int, address, follows, may_be_empty }
    }

    pub(super) fn path(address: u64) -> Self {
        Self { start: AT_FDCWD, ..Self::at(0, address, 0) }
    }

    pub(super) fn unfollowed(self) -> Self {
        Self { follows: false, ..self }
    }

    pub(super) fn open(descriptor: u64) -> Self {
        Self::at(descriptor, 0, 0)
    }
}

#[derive(Clone, Copy)]
pub(super) enum Change {
    Mode(u32),
    /// User and group; `u32::MAX` keeps one.
    Owner([u32; 2]),
    /// Address of the times of access and modification in the task; 0 for now.
    Times(u64, TimeUnit),
}

/// Smallest unit of a time. Each but the first follows the seconds in a word of its own.
#[derive(Clone, Copy)]
pub(super) enum TimeUnit {
    Seconds,
    Microseconds,
    Nanoseconds,
}
