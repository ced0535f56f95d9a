//! Environment of the programs that tests start.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use crate::unreachable_url;

/// Folder for the settings of this process's programs, below the target folder.
static CONFIG_HOME: LazyLock<PathBuf> = LazyLock::new(|| {
    let program = std::env::current_exe().expect("the path of the test");
    let folder = program.with_file_name("test-config").join(std::process::id().to_string());
    // An earlier process may have had the same id.
    let _ = std::fs::remove_dir_all(&folder);
    folder
});

/// Returns a command that reaches no fleet unless the test names one.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env("FLEETUNE_COORDINATOR", unreachable_url());
    // Tests read the default log, and use tokens of their own.
    command.env_remove("FLEETUNE_LOG").env_remove("FLEETUNE_TOKEN");
    // No test depends on how full this machine's disk is.
    command.env("FLEETUNE_WARN_DISK_BELOW", "0B");
    // Logins and remembered fleets of the person who runs the tests stay out of them.
    command.env("XDG_CONFIG_HOME", &*CONFIG_HOME);
    // Tests run side by side, so further threads would only spin. Benchmarks keep all cores.
    if cfg!(debug_assertions) {
        command.env("RAYON_NUM_THREADS", "1");
    }
    command
}

/// Returns a command that runs in `home`, and finds its coordinator and its login there.
pub fn command_at_home(program: impl AsRef<OsStr>, home: &Path) -> Command {
    let mut command = command(program);
    for name in ["XDG_CACHE_HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_RUNTIME_DIR"] {
        command.env_remove(name);
    }
    command.env_remove("FLEETUNE_COORDINATOR").env("HOME", home).current_dir(home);
    command
}
