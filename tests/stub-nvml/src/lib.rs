//! Stub of `libnvidia-ml.so`: the C interface that `nvml-wrapper` calls, with answers from a JSON
//! file.
//!
//! The file is read at every call. A test can therefore add a process or remove a GPU by writing
//! the file again. Tests use [`Stub`], and [`interface`] contains the library's functions.

mod answers;
pub mod events;
pub mod interface;
mod moment;

pub use answers::{Answers, Driver, GpuAnswer, ProcessAnswer};

use std::path::{Path, PathBuf};
use std::{env, fs, io, process};

/// Environment variable with the path of the answer file.
pub const ANSWERS: &str = "FLEETUNE_STUB_NVML";

/// Answer file of the stub.
#[derive(Debug)]
pub struct Stub {
    answers: PathBuf,
}

impl Stub {
    /// Writes an answer file into `folder`. A process uses it if [`ANSWERS`] contains its path.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write(folder: &Path, answers: &Answers) -> io::Result<Self> {
        let stub = Self { answers: folder.join("nvml.json") };
        stub.answer(answers)?;
        Ok(stub)
    }

    /// Writes an answer file into `folder`, and sets [`ANSWERS`] for this process and its children.
    /// A process can have only one stub, because the variable is global.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn install(folder: &Path, answers: &Answers) -> io::Result<Self> {
        let stub = Self::write(folder, answers)?;
        // SAFETY: only Rust code reads the environment here, and std serialises that.
        unsafe { env::set_var(ANSWERS, &stub.answers) };
        Ok(stub)
    }

    /// Replaces the answers.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn answer(&self, answers: &Answers) -> io::Result<()> {
        let new = self.answers.with_extension(process::id().to_string());
        fs::write(&new, serde_json::to_vec_pretty(answers)?)?;
        fs::rename(new, &self.answers)
    }

    /// Returns the path of the answer file.
    pub fn answers(&self) -> &Path {
        &self.answers
    }
}

/// Returns the path of the library. Cargo gives each build of this package a folder of its own, as in
/// `debug/build/fleetune-stub-nvml/HASH/out`, and the newest build is taken.
///
/// # Errors
/// If the library was not built.
pub fn library() -> io::Result<PathBuf> {
    let program = env::current_exe()?;
    let name = format!("{}fleetune_stub_nvml{}", env::consts::DLL_PREFIX, env::consts::DLL_SUFFIX);
    let missing = || io::Error::other(format!("{name} was not built with {}", program.display()));
    let mut places = program.ancestors().map(|it| it.join("build").join(env!("CARGO_PKG_NAME")));
    let mut built = Vec::new();
    for build in fs::read_dir(places.find(|it| it.is_dir()).ok_or_else(missing)?)? {
        let library = build?.path().join("out").join(&name);
        if library.try_exists()? {
            built.push((library.metadata()?.modified()?, library));
        }
    }
    built.into_iter().max().map(|(_, library)| library).ok_or_else(missing)
}
