//! The functions of NVIDIA's driver that Fleetune uses, loaded at run time.
//!
//! `cudarc` would panic where a function is missing, and it finds the library only by its name.

#![expect(unsafe_code, reason = "calls C functions")]

mod timer;

use std::ffi::{CStr, CString, c_char, c_int, c_uint, c_void};
use std::mem::ManuallyDrop;
use std::path::Path;
use std::ptr::{null, null_mut};
use std::sync::OnceLock;

use libloading::Library;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use self::timer::Timer;
use super::DriverError;
use super::fault;
use super::launch::Launch;
use crate::EngineError;

/// Name of the library, which the driver's package installs.
const LIBRARY: &str = if cfg!(windows) { "nvcuda.dll" } else { "libcuda.so.1" };

/// Name of the call that locks host memory.
const LOCK: &str = "cuMemHostAlloc";
/// End of the text of its refusal. The driver's "out of memory" alone reads as if the GPU were full.
const IN_HOST_MEMORY: &str = ", in page-locked host memory";

/// Values of `cuda.h`.
const COMPUTE_CAPABILITY: [c_int; 2] = [75, 76];
const MULTIPROCESSORS: c_int = 16;
const THREADS_PER_MULTIPROCESSOR: c_int = 39;
const STUB_LIBRARY: c_int = 34;
const NO_DEVICE: c_int = 100;
const BLOCKING_SYNC: c_uint = 4;
const MAX_DYNAMIC_SHARED_SIZE_BYTES: c_int = 8;
/// `CU_MEMHOSTALLOC_PORTABLE | CU_MEMHOSTALLOC_DEVICEMAP`.
const MAPPED: c_uint = 1 | 2;

type Handle = *mut c_void;
type Uuid = [u8; 16];

functions! {
    init(c_uint) = "cuInit";
    version(*mut c_int) = "cuDriverGetVersion";
    device_count(*mut c_int) = "cuDeviceGetCount";
    device(*mut c_int, c_int) = "cuDeviceGet";
    device_name(*mut c_char, c_int, c_int) = "cuDeviceGetName";
    whole_uuid(*mut Uuid, c_int) = "cuDeviceGetUuid";
    device_uuid(*mut Uuid, c_int) = "cuDeviceGetUuid_v2";
    device_attribute(*mut c_int, c_int, c_int) = "cuDeviceGetAttribute";
    device_memory(*mut usize, c_int) = "cuDeviceTotalMem_v2";
    retain_context(*mut Handle, c_int) = "cuDevicePrimaryCtxRetain";
    set_context_flags(c_int, c_uint) = "cuDevicePrimaryCtxSetFlags_v2";
    release_context(c_int) = "cuDevicePrimaryCtxRelease_v2";
    set_context(Handle) = "cuCtxSetCurrent";
    synchronize() = "cuCtxSynchronize";
    allocate(*mut u64, usize) = "cuMemAlloc_v2";
    free(u64) = "cuMemFree_v2";
    allocate_pinned(*mut *mut c_void, usize, c_uint) = "cuMemHostAlloc";
    free_pinned(*mut c_void) = "cuMemFreeHost";
    memory_info(*mut usize, *mut usize) = "cuMemGetInfo_v2";
    upload(u64, *const c_void, usize) = "cuMemcpyHtoD_v2";
    download(*mut c_void, u64, usize) = "cuMemcpyDtoH_v2";
    copy(u64, u64, usize, Handle) = "cuMemcpyDtoDAsync_v2";
    copy_anywhere(u64, u64, usize, Handle) = "cuMemcpyAsync";
    clear(u64, u8, usize, Handle) = "cuMemsetD8Async";
    load_module(*mut Handle, *const c_void) = "cuModuleLoadData";
    module_function(*mut Handle, Handle, *const c_char) = "cuModuleGetFunction";
    set_attribute(Handle, c_int, c_int) = "cuFuncSetAttribute";
    launch(Handle, c_uint, c_uint, c_uint, c_uint, c_uint, c_uint, c_uint, Handle, *mut *mut c_void,
        *mut *mut c_void) = "cuLaunchKernel";
    create_event(*mut Handle, c_uint) = "cuEventCreate";
    record_event(Handle, Handle) = "cuEventRecord";
    event_ms(*mut f32, Handle, Handle) = "cuEventElapsedTime";
    destroy_event(Handle) = "cuEventDestroy_v2";
    error_name(c_int, *mut *const c_char) = "cuGetErrorName";
    error_text(c_int, *mut *const c_char) = "cuGetErrorString";
}

/// The driver with an open GPU. All work is queued on the default stream, which every thread
/// shares, so it runs in order.
#[derive(Debug)]
pub(super) struct Driver {
    functions: Functions,
    /// Returns the size of a kernel's argument; missing in drivers before CUDA 12.4.
    argument: Option<unsafe extern "C" fn(Handle, usize, *mut usize, *mut usize) -> c_int>,
    device: c_int,
    context: Handle,
    module: Handle,
    /// The first call that returned a lasting error, and its status.
    fault: OnceLock<(&'static str, c_int)>,
    timer: Mutex<Option<Timer>>,
    /// Never unloaded, because threads of the driver may still run its code.
    _library: ManuallyDrop<Library>,
}

/// Properties of a GPU, from the driver.
#[derive(Clone, Debug, Serialize)]
pub struct Properties {
    /// Its name, such as `NVIDIA GeForce RTX 3080`.
    pub name: String,
    /// Major and minor version of the compute capability.
    pub capability: (u32, u32),
    pub memory_bytes_total: u64,
    pub multiprocessors: u32,
    /// Threads that can be resident on a multiprocessor.
    pub threads_per_multiprocessor: u32,
    /// Major and minor version of the newest CUDA that the driver supports.
    pub cuda_version: (u32, u32),
}

/// A GPU or MIG instance that `CUDA_VISIBLE_DEVICES` leaves to this process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VisibleGpu {
    pub name: String,
    /// As `nvidia-smi -L` prints it: `GPU-…` or `MIG-…`.
    pub uuid: String,
}

impl Drop for Driver {
    fn drop(&mut self) {
        if !self.context.is_null() {
            // SAFETY: `open` retained the context, which is no longer used. This frees the memory
            // that it takes on the GPU.
            unsafe { (self.functions.release_context)(self.device) };
        }
    }
}

// SAFETY: the driver accepts calls from any thread.
unsafe impl Send for Driver {}
// SAFETY: as above.
unsafe impl Sync for Driver {}

/// A kernel.
#[derive(Debug)]
pub(super) struct Function {
    handle: Handle,
    /// Sizes of its arguments, if the driver reports them.
    sizes: Option<Vec<usize>>,
    /// Dynamic shared memory that the driver has granted it.
    shared_bytes: Mutex<c_uint>,
}

// SAFETY: as for `Driver`.
unsafe impl Send for Function {}
// SAFETY: as above.
unsafe impl Sync for Function {}

/// Returns the GPUs of the system's driver by their ordinals.
pub(crate) fn visible() -> Result<Vec<VisibleGpu>, DriverError> {
    Driver::load(None)?.visible()
}

impl Driver {
    /// Loads the driver's library from `path`, or as the system finds it.
    pub(super) fn load(path: Option<&Path>) -> Result<Self, DriverError> {
        let path = path.unwrap_or(Path::new(LIBRARY));
        // SAFETY: the driver's library may be loaded at any time.
        let library = unsafe { Library::new(path) };
        let library = library.map_err(|e| DriverError::Missing(e.to_string()))?;
        let library = ManuallyDrop::new(library);
        let functions = Functions::of(&library).map_err(|error| DriverError::Failed {
            call: LIBRARY,
            name: "too old".into(),
            text: match error {
                DriverError::Missing(symbol) => format!("{symbol}; upgrade the driver"),
                other => other.to_string(),
            },
        })?;
        // SAFETY: as in `Functions::of`.
        let argument = unsafe { library.get(b"cuFuncGetParamInfo") }.ok().map(|symbol| *symbol);
        let (context, module) = (null_mut(), null_mut());
        Ok(Self {
            functions,
            argument,
            device: 0,
            context,
            module,
            fault: OnceLock::new(),
            timer: Mutex::default(),
            _library: library,
        })
    }

    fn check(&self, call: &'static str, status: c_int) -> Result<(), DriverError> {
        if status == 0 {
            return Ok(());
        }
        let text = |get: unsafe extern "C" fn(c_int, *mut *const c_char) -> c_int| {
            let mut text = null();
            // SAFETY: the driver sets `text` to a static string, or leaves it null.
            unsafe {
                get(status, &raw mut text);
                if text.is_null() {
                    return format!("error {status}");
                }
                CStr::from_ptr(text).to_string_lossy().into_owned()
            }
        };
        let (name, mut text) = (text(self.functions.error_name), text(self.functions.error_text));
        if self.context.is_null() {
            text = format!("{text}; {}", fault::remedy_at_opening(status));
        } else if fault::lasts(status) {
            self.fault.get_or_init(|| (call, status));
            text = format!("{text}; {}", fault::remedy_of_lasting(status));
        } else if call == LOCK {
            text.push_str(IN_HOST_MEMORY);
        }
        Err(DriverError::Failed { call, name, text })
    }

    /// Fails with the lasting error, if a call has returned one.
    pub(super) fn health(&self) -> Result<(), DriverError> {
        self.fault.get().map_or(Ok(()), |(call, status)| self.check(call, *status))
    }

    /// Initialises the driver, and returns the number of its GPUs.
    fn count(&self) -> Result<usize, DriverError> {
        // SAFETY: the function may be called at any time.
        match unsafe { (self.functions.init)(0) } {
            STUB_LIBRARY => Err(DriverError::Missing(format!("{LIBRARY} is a toolkit's stub"))),
            NO_DEVICE => Ok(0),
            status => {
                self.check("cuInit", status)?;
                let mut count = 0;
                // SAFETY: the pointer is valid for the call.
                let status = unsafe { (self.functions.device_count)(&raw mut count) };
                self.check("cuDeviceGetCount", status).map(|()| count as usize)
            }
        }
    }

    /// Returns the handle and the name of a GPU.
    fn device(&self, ordinal: usize) -> Result<(c_int, String), DriverError> {
        let f = &self.functions;
        let (mut device, mut name) = (0, [0; 256]);
        // SAFETY: both pointers are valid for the calls, and `name` ends with a zero after the
        // length that is passed.
        unsafe {
            self.check("cuDeviceGet", (f.device)(&raw mut device, ordinal as c_int))?;
            self.check("cuDeviceGetName", (f.device_name)(name.as_mut_ptr(), 255, device))?;
            Ok((device, CStr::from_ptr(name.as_ptr()).to_string_lossy().into_owned()))
        }
    }

    /// Returns the GPUs by their ordinals. Takes none of their memory.
    fn visible(&self) -> Result<Vec<VisibleGpu>, DriverError> {
        let f = &self.functions;
        let describe = |ordinal| {
            let (device, name) = self.device(ordinal)?;
            let [mut own, mut whole] = [Uuid::default(); 2];
            // SAFETY: both pointers are valid for the calls.
            unsafe {
                self.check("cuDeviceGetUuid", (f.device_uuid)(&raw mut own, device))?;
                self.check("cuDeviceGetUuid", (f.whole_uuid)(&raw mut whole, device))?;
            }
            // Only the second version of the function tells MIG instances apart.
            let kind = if own == whole { "GPU" } else { "MIG" };
            let hex = format!("{:032x}", u128::from_be_bytes(own));
            let groups = [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]];
            Ok(VisibleGpu { name, uuid: format!("{kind}-{}", groups.join("-")) })
        };
        (0..self.count()?).map(describe).collect()
    }

    /// Opens a GPU.
    pub(super) fn open(&mut self, ordinal: usize) -> Result<Properties, DriverError> {
        let count = self.count()?;
        if ordinal >= count {
            return Err(DriverError::NoSuchGpu { ordinal, count });
        }
        let (device, name) = self.device(ordinal)?;
        let f = &self.functions;
        let (mut version, mut bytes, mut values) = (0, 0, [0; 4]);
        let [major, minor] = COMPUTE_CAPABILITY;
        let attributes = [major, minor, MULTIPROCESSORS, THREADS_PER_MULTIPROCESSOR];
        let mut context = null_mut();
        // SAFETY: every pointer is valid for the call.
        unsafe {
            self.check("cuDriverGetVersion", (f.version)(&raw mut version))?;
            for (value, attribute) in values.iter_mut().zip(attributes) {
                let status = (f.device_attribute)(value, attribute, device);
                self.check("cuDeviceGetAttribute", status)?;
            }
            self.check("cuDeviceTotalMem", (f.device_memory)(&raw mut bytes, device))?;
            // By default a thread that waits for the GPU spins, which takes a core from the
            // machine's owner. If the driver refuses, waiting only costs more.
            (f.set_context_flags)(device, BLOCKING_SYNC);
            let status = (f.retain_context)(&raw mut context, device);
            self.check("cuDevicePrimaryCtxRetain", status)?;
        }
        (self.device, self.context) = (device, context);
        let [major, minor, multiprocessors, threads] = values.map(|value| value as u32);
        Ok(Properties {
            name,
            capability: (major, minor),
            memory_bytes_total: bytes as u64,
            multiprocessors,
            threads_per_multiprocessor: threads,
            cuda_version: (version as u32 / 1000, version as u32 % 1000 / 10),
        })
    }

    /// Returns a `CUdevice_attribute` of the open GPU.
    pub(super) fn attribute(&self, attribute: c_int) -> Result<c_int, DriverError> {
        let mut value = 0;
        // SAFETY: the pointer is valid for the call.
        let status =
            unsafe { (self.functions.device_attribute)(&raw mut value, attribute, self.device) };
        self.check("cuDeviceGetAttribute", status).map(|()| value)
    }

    /// Makes the GPU current in this thread.
    pub(super) fn make_current(&self) -> Result<(), DriverError> {
        self.enter().map(drop)
    }

    /// Makes the GPU current in this thread, and returns the functions.
    fn enter(&self) -> Result<&Functions, DriverError> {
        self.health()?;
        // SAFETY: the context belongs to this driver and stays open.
        self.check("cuCtxSetCurrent", unsafe { (self.functions.set_context)(self.context) })?;
        Ok(&self.functions)
    }

    /// Loads the kernels.
    pub(super) fn load_module(&mut self, image: &[u8]) -> Result<(), DriverError> {
        let mut module = null_mut();
        let f = self.enter()?;
        // SAFETY: the image is complete machine code, or PTX that ends with a zero.
        let status = unsafe { (f.load_module)(&raw mut module, image.as_ptr().cast()) };
        self.check("cuModuleLoadData", status)?;
        self.module = module;
        Ok(())
    }

    /// Returns the kernel `name`.
    pub(super) fn function(&self, name: &'static str) -> Result<Function, DriverError> {
        let f = self.enter()?;
        let symbol = CString::new(name).expect("the name has no NUL byte");
        let mut handle = null_mut();
        // SAFETY: the module is loaded, and the string lives until the call returns.
        let status = unsafe { (f.module_function)(&raw mut handle, self.module, symbol.as_ptr()) };
        self.check(name, status)?;
        let size = |get: unsafe extern "C" fn(Handle, usize, *mut usize, *mut usize) -> c_int,
                    i| {
            let (mut offset, mut size) = (0, 0);
            // SAFETY: both pointers are valid for the call.
            let status = unsafe { get(handle, i, &raw mut offset, &raw mut size) };
            (status == 0).then_some(size)
        };
        let sizes = self.argument.map(|get| (0..).map_while(|i| size(get, i)).collect());
        Ok(Function { handle, sizes, shared_bytes: Mutex::new(0) })
    }

    /// Queues a kernel.
    pub(super) fn launch(
        &self,
        function: &Function,
        launch: &Launch<'_>,
    ) -> Result<(), DriverError> {
        let failed = |text: String| DriverError::Failed {
            call: launch.kernel,
            name: "invalid launch".into(),
            text,
        };
        let words: Vec<_> = launch.args.iter().map(|arg| arg.words()).collect();
        if let Some(sizes) = &function.sizes
            && !words.iter().map(|(_, size)| size).eq(sizes)
        {
            let found: Vec<usize> = words.iter().map(|(_, size)| *size).collect();
            return Err(failed(format!("arguments of {found:?} bytes, expected {sizes:?}")));
        }
        let small = |size: usize| c_uint::try_from(size).map_err(|e| failed(e.to_string()));
        let (blocks, threads) = (small(launch.blocks)?, small(launch.threads)?);
        let shared = small(launch.shared_bytes)?;
        let f = self.enter()?;
        // The default limit of 48 KiB includes static shared memory, so it is never relied on.
        let mut granted = function.shared_bytes.lock();
        if shared > *granted {
            let attribute = MAX_DYNAMIC_SHARED_SIZE_BYTES;
            // SAFETY: the function belongs to the loaded module.
            let status = unsafe { (f.set_attribute)(function.handle, attribute, shared as c_int) };
            self.check(launch.kernel, status)?;
            *granted = shared;
        }
        drop(granted);
        let mut arguments: Vec<*mut c_void> =
            words.iter().map(|(words, _)| words.as_ptr().cast_mut().cast()).collect();
        // SAFETY: the arguments have the sizes that the kernel expects, and callers check the
        // shapes of tensors. The driver only reads the arguments, before it returns.
        let mut queue = || unsafe {
            (f.launch)(
                function.handle,
                blocks,
                1,
                1,
                threads,
                1,
                1,
                shared,
                null_mut(),
                arguments.as_mut_ptr(),
                null_mut(),
            )
        };
        self.timed(launch.kernel, || self.check(launch.kernel, queue()))
    }

    pub(super) fn allocate(&self, bytes: u64) -> Result<u64, DriverError> {
        let mut address = 0;
        let f = self.enter()?;
        // SAFETY: the pointer is valid for the call.
        self.check("cuMemAlloc", unsafe { (f.allocate)(&raw mut address, bytes as usize) })?;
        Ok(address)
    }

    /// Allocates page-locked memory of the CPU. The GPU reads and writes it at the same address.
    pub(super) fn allocate_pinned(&self, bytes: u64) -> Result<u64, DriverError> {
        let mut address = null_mut();
        let f = self.enter()?;
        // SAFETY: the pointer is valid for the call.
        let status = unsafe { (f.allocate_pinned)(&raw mut address, bytes as usize, MAPPED) };
        self.check(LOCK, status)?;
        Ok(address as u64)
    }

    /// Frees memory that [`Self::allocate_pinned`] returned.
    pub(super) fn free_pinned(&self, address: u64) {
        if let Ok(f) = self.enter() {
            // SAFETY: the caller no longer uses the memory. An error has no consequence.
            unsafe { (f.free_pinned)(address as *mut c_void) };
        }
    }

    /// Returns the memory in bytes that no process uses.
    pub(super) fn free_memory(&self) -> Result<u64, DriverError> {
        let (mut free, mut total) = (0, 0);
        let f = self.enter()?;
        // SAFETY: both pointers are valid for the call.
        let status = unsafe { (f.memory_info)(&raw mut free, &raw mut total) };
        self.check("cuMemGetInfo", status)?;
        Ok(free as u64)
    }

    /// Frees memory that [`Self::allocate`] returned.
    pub(super) fn free(&self, address: u64) {
        if let Ok(f) = self.enter() {
            // SAFETY: the caller no longer uses the memory. An error has no consequence.
            unsafe { (f.free)(address) };
        }
    }

    pub(super) fn upload(&self, to: u64, bytes: &[u8]) -> Result<(), DriverError> {
        let f = self.enter()?;
        // SAFETY: the caller allocated as many bytes at `to`.
        let status = unsafe { (f.upload)(to, bytes.as_ptr().cast(), bytes.len()) };
        self.check("cuMemcpyHtoD", status)
    }

    pub(super) fn download(&self, from: u64, bytes: &mut [u8]) -> Result<(), DriverError> {
        let f = self.enter()?;
        // SAFETY: the caller allocated as many bytes at `from`.
        let status = unsafe { (f.download)(bytes.as_mut_ptr().cast(), from, bytes.len()) };
        self.check("cuMemcpyDtoH", status)
    }

    /// Queues a copy within the GPU's memory.
    pub(super) fn copy(&self, to: u64, from: u64, bytes: usize) -> Result<(), DriverError> {
        let f = self.enter()?;
        // SAFETY: the caller allocated as many bytes at both addresses.
        let queue = || unsafe { (f.copy)(to, from, bytes, null_mut()) };
        self.timed("copy", || self.check("cuMemcpyDtoDAsync", queue()))
    }

    /// Queues a copy from or to page-locked memory. The addresses tell the driver the direction.
    pub(super) fn transfer(&self, to: u64, from: u64, bytes: usize) -> Result<(), DriverError> {
        let f = self.enter()?;
        // SAFETY: the caller allocated as many bytes at both addresses.
        let queue = || unsafe { (f.copy_anywhere)(to, from, bytes, null_mut()) };
        self.timed("copy", || self.check("cuMemcpyAsync", queue()))
    }

    pub(super) fn clear(&self, address: u64, bytes: usize) -> Result<(), DriverError> {
        self.fill(address, 0, bytes)
    }

    pub(super) fn fill(&self, address: u64, byte: u8, bytes: usize) -> Result<(), DriverError> {
        let f = self.enter()?;
        // SAFETY: the caller allocated as many bytes.
        let queue = || unsafe { (f.clear)(address, byte, bytes, null_mut()) };
        self.timed("clear", || self.check("cuMemsetD8Async", queue()))
    }

    pub(super) fn synchronize(&self) -> Result<(), DriverError> {
        let f = self.enter()?;
        // SAFETY: the context is current.
        self.check("cuCtxSynchronize", unsafe { (f.synchronize)() })
    }
}

/// Returns whether `error` is the driver's refusal to lock host memory, after which the GPU still works.
/// [`DriverError`] is closed and has no status, so only our own end of its text tells this from a lasting fault.
#[must_use]
pub fn is_refused_lock(error: &EngineError) -> bool {
    matches!(error, EngineError::Gpu(DriverError::Failed { call: LOCK, text, .. }) if text.ends_with(IN_HOST_MEMORY))
}

#[cfg(test)]
mod tests {
    use fleetune_test_support::stand_in_driver;

    use super::*;

    #[test]
    #[ignore = "needs a C++ compiler"]
    fn waiting_for_the_gpu_blocks_the_thread() {
        let mut driver = Driver::load(Some(stand_in_driver())).unwrap();
        assert_eq!(driver.open(0).unwrap().cuda_version, (12, 8));
        let mut flags = 0;
        // SAFETY: the type is that of `cuda.h`, and the pointer is valid for the call.
        unsafe {
            type GetFlags = unsafe extern "C" fn(*mut c_uint) -> c_int;
            driver._library.get::<GetFlags>(b"cuCtxGetFlags").unwrap()(&raw mut flags);
        }
        assert_eq!(flags, 4);
    }
}
