//! Files that scripts download or build. Each function panics if its file is missing.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

fn in_repository(path: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "../..", path].iter().collect()
}

/// Returns the path in the environment variable `variable`, or else `path`, which `script` writes.
fn fetched(variable: &str, path: &str, script: &str) -> PathBuf {
    let path = env::var_os(variable).map_or_else(|| in_repository(path), PathBuf::from);
    assert!(path.exists(), "found no {}; run {script} or set {variable}", path.display());
    path
}

/// Returns the GGUF file of SmolLM2-135M-Instruct.
pub fn smollm2() -> PathBuf {
    fetched("FLEETUNE_SMOLLM2", "models/SmolLM2-135M-Instruct.Q4_1.gguf", "scripts/fetch-smollm2")
}

/// Returns the folder of llama.cpp's `ggml-vocab-*.gguf` files and their `.inp` and `.out` files.
pub fn ggml_vocabularies() -> PathBuf {
    fetched("FLEETUNE_GGML_VOCABULARIES", "models/vocabularies", "scripts/fetch-vocabularies")
}

/// Returns a `libcuda.so.1` that runs GPU kernels on the CPU. Building it needs a C++ compiler.
pub fn stand_in_driver() -> &'static Path {
    static LIBRARY: LazyLock<Result<PathBuf, String>> = LazyLock::new(|| {
        let built = Command::new(in_repository("scripts/stand-in-driver")).output();
        let built = built.map_err(|error| error.to_string())?;
        if !built.status.success() {
            return Err(format!("{}\n{}", built.status, String::from_utf8_lossy(&built.stderr)));
        }
        Ok(Path::new(String::from_utf8_lossy(&built.stdout).trim_end()).join("libcuda.so.1"))
    });
    LIBRARY.as_deref().unwrap_or_else(|error| panic!("scripts/stand-in-driver: {error}"))
}

#[cfg(test)]
mod tests {
    #[test]
    #[should_panic(expected = "run scripts/fetch or set FLEETUNE_UNSET")]
    fn a_missing_file_fails_the_test() {
        super::fetched("FLEETUNE_UNSET", "models/missing", "scripts/fetch");
    }
}
