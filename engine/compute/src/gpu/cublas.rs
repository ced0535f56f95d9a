//! cuBLAS, loaded at run time if `FLEETUNE_CUBLAS` names it. Only the self-test's comparison searches
//! this machine: CUDA toolkits, a conda environment and PyTorch's packages.

#![expect(unsafe_code, reason = "calls C functions")]

use std::ffi::{c_int, c_void};
use std::mem::ManuallyDrop;
use std::path::{Path, PathBuf};
use std::ptr::null_mut;

use libloading::Library;
use parking_lot::Mutex;

use super::DriverError;

/// Versions that work with the drivers that Fleetune supports, the newest first. A version that the
/// installed driver is too old for fails when it is opened.
const NAMES: [&str; 2] = ["libcublas.so.13", "libcublas.so.12"];
/// Path of the library, or `off`.
const VARIABLE: &str = "FLEETUNE_CUBLAS";

/// Values of `cublas_api.h` and `library_types.h`.
const TRANSPOSED: [c_int; 2] = [0, 1];
const BF16: c_int = 14;
const F32: c_int = 0;
const COMPUTE_F32: c_int = 68;
/// `CUBLAS_MATH_DISALLOW_REDUCED_PRECISION_REDUCTION`: partial sums are not rounded to bf16.
const FULL_REDUCTION: c_int = 16;
const DEFAULT_ALGORITHM: c_int = -1;

type Handle = *mut c_void;

functions! {
    create(*mut Handle) = "cublasCreate_v2";
    destroy(Handle) = "cublasDestroy_v2";
    set_math_mode(Handle, c_int) = "cublasSetMathMode";
    gemm(Handle, c_int, c_int, c_int, c_int, c_int, *const c_void, *const c_void, c_int, c_int,
        *const c_void, c_int, c_int, *const c_void, *mut c_void, c_int, c_int, c_int, c_int) = "cublasGemmEx";
}

/// An open cuBLAS. Its work is queued on the default stream, like that of the driver.
#[derive(Debug)]
pub(crate) struct Cublas {
    functions: Functions,
    handle: Mutex<SendHandle>,
    pub(crate) path: PathBuf,
    /// Never unloaded, like the driver's.
    _library: ManuallyDrop<Library>,
}

#[derive(Debug)]
struct SendHandle(Handle);

// SAFETY: cuBLAS accepts a handle from any thread, if only one uses it at a time.
unsafe impl Send for SendHandle {}

/// A bf16 matrix in row-major order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Matrix {
    pub(crate) address: u64,
    /// Elements between two rows.
    pub(crate) stride: usize,
    /// Whether the product uses its transpose.
    pub(crate) transposed: bool,
}

/// Result of a product: a contiguous matrix in row-major order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Destination {
    pub(crate) address: u64,
    pub(crate) rows: usize,
    pub(crate) columns: usize,
    /// Whether it is bf16 instead of f32.
    pub(crate) bf16: bool,
    /// Whether the product is added to it.
    pub(crate) accumulate: bool,
}

/// Places in which to look for cuBLAS while `FLEETUNE_CUBLAS` is unset.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CublasSearch {
    /// Only the folder of a driver that is not the system's, such as the stand-in of tests.
    BesideDriver,
    Machine,
}

impl Cublas {
    /// Opens the first copy that works with the GPU that is current in this thread. `driver` is the
    /// driver's library, if it is not the system's.
    pub(super) fn find(search: CublasSearch, driver: Option<&Path>) -> Option<Self> {
        let paths: Vec<PathBuf> = match (std::env::var_os(VARIABLE), search) {
            (Some(off), _) if off == "off" || off.is_empty() => return None,
            (Some(path), _) => {
                let warn = |error: &DriverError| {
                    let why = match error {
                        DriverError::Missing(why) => why.clone(),
                        error => error.to_string(),
                    };
                    tracing::warn!(
                        "{VARIABLE} names no working cuBLAS ({why}); correct or unset it"
                    );
                };
                return Self::open(Path::new(&path)).inspect_err(warn).ok();
            }
            (None, CublasSearch::BesideDriver) => {
                let folder = driver?.parent()?;
                NAMES.map(|name| folder.join(name)).into()
            }
            (None, CublasSearch::Machine) => candidates(),
        };
        paths.iter().find_map(|path| Self::open(path).ok())
    }

    fn open(path: &Path) -> Result<Self, DriverError> {
        let missing = |e: libloading::Error| DriverError::Missing(e.to_string());
        // SAFETY: the library may be loaded at any time.
        let library = ManuallyDrop::new(unsafe { Library::new(path) }.map_err(missing)?);
        let functions = Functions::of(&library)?;
        let mut handle = null_mut();
        // SAFETY: the pointer is valid for the call.
        let status = unsafe { (functions.create)(&raw mut handle) };
        check("cublasCreate", status)?;
        // SAFETY: the handle is open.
        let status = unsafe { (functions.set_math_mode)(handle, FULL_REDUCTION) };
        let handle = Mutex::new(SendHandle(handle));
        let cublas = Self { functions, handle, path: path.to_owned(), _library: library };
        check("cublasSetMathMode", status).map(|()| cublas)
    }

    /// Queues `out = scale · a · b`, or adds it to `out`. `depth` is the summed dimension.
    pub(super) fn multiply(
        &self,
        [a, b]: [Matrix; 2],
        depth: usize,
        scale: f32,
        out: Destination,
    ) -> Result<(), DriverError> {
        let size = |size: usize| c_int::try_from(size).unwrap_or(c_int::MAX);
        let beta = if out.accumulate { 1.0f32 } else { 0.0 };
        let handle = self.handle.lock();
        // cuBLAS expects column-major matrices, so it computes the transpose: outᵀ = bᵀ · aᵀ.
        // SAFETY: the caller checked the shapes, and the scalars live until the call returns.
        let status = unsafe {
            (self.functions.gemm)(
                handle.0,
                TRANSPOSED[usize::from(b.transposed)],
                TRANSPOSED[usize::from(a.transposed)],
                size(out.columns),
                size(out.rows),
                size(depth),
                (&raw const scale).cast(),
                b.address as *const c_void,
                BF16,
                size(b.stride),
                a.address as *const c_void,
                BF16,
                size(a.stride),
                (&raw const beta).cast(),
                out.address as *mut c_void,
                if out.bf16 { BF16 } else { F32 },
                size(out.columns),
                COMPUTE_F32,
                DEFAULT_ALGORITHM,
            )
        };
        check("cublasGemmEx", status)
    }
}

impl Drop for Cublas {
    fn drop(&mut self) {
        // SAFETY: the handle is not used any more. An error has no consequence.
        unsafe { (self.functions.destroy)(self.handle.get_mut().0) };
    }
}

fn check(call: &'static str, status: c_int) -> Result<(), DriverError> {
    if status == 0 {
        return Ok(());
    }
    let (name, text) = (format!("cuBLAS status {status}"), "see cublasStatus_t".into());
    Err(DriverError::Failed { call, name, text })
}

/// Returns the paths where cuBLAS may be, in the order of NVIDIA's `cuda-pathfinder`: Python
/// packages, conda, the system's libraries, toolkits.
fn candidates() -> Vec<PathBuf> {
    let folder = |variable| std::env::var_os(variable).map(PathBuf::from);
    let mut folders = Vec::new();
    let pythons = [folder("VIRTUAL_ENV"), folder("HOME").map(|home| home.join(".local"))];
    for python in
        pythons.into_iter().flatten().flat_map(|root| entries(&root.join("lib"), "python3"))
    {
        let packages = python.join("site-packages/nvidia");
        folders.extend([packages.join("cu13/lib"), packages.join("cublas/lib")]);
    }
    folders.extend(folder("CONDA_PREFIX").map(|conda| conda.join("lib")));
    // An empty folder leaves the search to the system.
    folders.push(PathBuf::new());
    folders.extend(entries(Path::new("/usr/local"), "cuda").map(|toolkit| toolkit.join("lib64")));
    let paths = folders.iter().flat_map(|folder| NAMES.map(|name| folder.join(name)));
    paths.filter(|path| path.exists() || path.components().count() == 1).collect()
}

/// Returns the entries of a folder whose names start with `prefix`; none if it cannot be read.
fn entries(folder: &Path, prefix: &'static str) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let starts = move |path: &PathBuf| {
        path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
    };
    entries.map(|entry| entry.path()).filter(starts)
}
