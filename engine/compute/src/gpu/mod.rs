//! An NVIDIA GPU: its driver, memory and kernels.
//!
//! ```text
//!   Gpu ─┬─ driver    functions of libcuda.so.1, loaded at run time
//!        ├─ arena     memory of tensors, cut from a few large allocations
//!        ├─ slack     extra memory of the arena for fragmentation
//!        ├─ slot      memory that blocks of weights take in turn
//!        ├─ bus       copies from and to the CPU, and waits; small uploads pass through `ring`
//!        ├─ fault     errors that last, and work that needs a banned kernel
//!        ├─ spot_check   samples of results at real sizes, computed again on the CPU
//!        ├─ late_bans    what those have banned, for later processes
//!        ├─ crashes   the kernels that have crashed a check, likewise
//!        ├─ twins     the kernels that have a plain twin
//!        ├─ images    machine code and PTX of the kernels, embedded in the binary
//!        ├─ launch    arguments of a kernel
//!        ├─ profile   measured time of kernels
//!        └─ account   work of kernels, and the time it is predicted to take
//! ```
//!
//! Building needs no toolkit and no library of NVIDIA's. Tests use the same code with a stand-in
//! for the driver that runs the kernels on the CPU (`kernels/host`).

/// Defines `Functions`, a structure of a C library's functions, each with its types and its symbol.
macro_rules! functions {
    ($($name:ident($($type:ty),*) = $symbol:literal;)*) => {
        #[derive(Debug)]
        struct Functions { $($name: unsafe extern "C" fn($($type),*) -> c_int),* }

        impl Functions {
            fn of(library: &Library) -> Result<Self, DriverError> {
                let missing = |e: libloading::Error| DriverError::Missing(e.to_string());
                // SAFETY: the types are those of the library's header, and the caller keeps the library.
                Ok(unsafe { Self { $($name: *library.get($symbol.as_bytes()).map_err(missing)?),* } })
            }
        }
    };
}

mod account;
mod arena;
mod bus;
pub mod crashes;
mod cublas;
pub mod driver;
pub mod fault;
mod images;
pub mod late_bans;
pub(crate) mod launch;
pub mod profile;
mod rates;
mod ring;
mod slack;
pub(crate) mod slot;
pub mod spot_check;
#[cfg(test)]
mod tests;
pub mod twins;

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use fleetune_basics::{ByteSize, Device, GpuTier, TensorCores, runtime_bytes};
use parking_lot::Mutex;

pub use self::account::{Account, OtherRates, Rates, Work};
pub(crate) use self::account::{Tiles, Traffic, uses_tensor_cores};
use self::arena::Arena;
use self::bus::Staging;
pub(crate) use self::cublas::{Cublas, CublasSearch, Destination, Matrix};
pub use self::driver::Properties;
use self::driver::{Driver, Function};
pub use self::fault::Fault;
pub use self::fault::PLEASE_REPORT;
#[cfg(test)]
pub(crate) use self::images::kernels;
pub(crate) use self::launch::{Arg, DeviceArray, Launch};
pub(crate) use self::ring::UPLOAD_BYTES_MAX;
use self::spot_check::Ledger;
pub(crate) use self::spot_check::{BF16_STEP, Bound, Check, F32_ERROR, SAMPLES, Site, Sum, spread};
pub use self::twins::known_kernels;
pub(crate) use self::twins::{TRANSFER, fast_kernels};
pub use crate::error::DriverError;
use crate::memory::Counter;
use crate::{EngineError, Result};

/// An open GPU.
#[derive(Debug)]
pub struct Gpu {
    driver: Driver,
    properties: Properties,
    /// Why the machine code did not load, if the kernels come from the PTX for that reason.
    machine_code_error: Option<DriverError>,
    functions: Mutex<HashMap<&'static str, Arc<Function>>>,
    arena: Mutex<Arena>,
    /// `None` if the driver refused the memory; every upload waits then.
    staging: Option<Staging>,
    /// The memory that this process may use, if it is limited.
    reservation: OnceLock<ByteSize>,
    account: Mutex<Option<Account>>,
    /// Kernels that are never launched, with the reasons.
    bans: Mutex<BTreeMap<String, String>>,
    /// See [`fault::pending_fault`].
    fault: Mutex<Option<Fault>>,
    ledger: Mutex<Ledger>,
    rehearses: AtomicBool,
    /// See [`Self::check_slots`].
    has_stale_read: AtomicBool,
    /// Path of the driver's library, if it is not the system's.
    library: Option<PathBuf>,
    /// A kernel that does nothing, to test that the tests notice it; [`ALL`] to count the work of
    /// large models.
    pub disabled: Option<&'static str>,
}

/// Disables all kernels, see [`Gpu::disabled`].
pub const ALL: &str = "*";

/// Memory that a GPU can access, which is freed when it is dropped.
#[derive(Debug)]
pub(crate) struct Memory {
    gpu: Arc<Gpu>,
    address: u64,
    bytes: u64,
    kind: MemoryKind,
}

#[derive(Debug)]
enum MemoryKind {
    /// A block of the arena that counts as used.
    Tensor,
    /// A block of the arena's slack.
    Scratch,
    /// Page-locked memory of the CPU.
    Pinned,
    /// A part of a slot, which is valid while that holds this block.
    InSlot(Arc<slot::Slot>, usize),
}

impl Drop for Memory {
    fn drop(&mut self) {
        let Self { gpu, address, bytes, .. } = self;
        // Kernels that still use memory of the arena run before those that use it next.
        match self.kind {
            MemoryKind::Tensor => gpu.arena.lock().free(*address, *bytes),
            MemoryKind::Scratch => gpu.arena.lock().free_uncounted(*address, *bytes),
            MemoryKind::Pinned => {
                // Kernels may still use the memory. An error has no consequence.
                let _ = gpu.synchronize();
                gpu.driver.free_pinned(*address);
            }
            MemoryKind::InSlot(..) => {}
        }
    }
}

impl Memory {
    pub(crate) fn gpu(&self) -> &Arc<Gpu> {
        &self.gpu
    }

    pub(crate) fn address(&self) -> u64 {
        if matches!(&self.kind, MemoryKind::InSlot(slot, block) if !slot.holds(*block)) {
            self.gpu.has_stale_read.store(true, Relaxed);
        }
        self.address
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn is_pinned(&self) -> bool {
        matches!(self.kind, MemoryKind::Pinned)
    }
}

impl Gpu {
    /// Opens the GPU with this ordinal and loads the kernels. `library` is the path of the driver's
    /// library, if it is not the system's.
    ///
    /// # Errors
    /// [`DriverError`] without a driver, for an ordinal that does not exist, and for GPUs that are
    /// [`GpuTier::Unusable`].
    pub fn open(ordinal: usize, library: Option<&Path>) -> Result<Self, DriverError> {
        let mut driver = Driver::load(library)?;
        let properties = driver.open(ordinal)?;
        let (major, minor) = properties.capability;
        if GpuTier::of((major, minor)) == GpuTier::Unusable {
            let (name, major, minor) = (properties.name, major as i32, minor as i32);
            return Err(DriverError::TooOld { name, major, minor });
        }
        let machine_code_error = images::load(major, minor, |code| driver.load_module(code))?;
        let staging = driver
            .allocate_pinned(ring::BYTES as u64)
            .inspect_err(|error| tracing::warn!("every upload will wait for the GPU: {error}"));
        Ok(Self {
            staging: staging.ok().map(|address| Staging { address, ring: Mutex::default() }),
            driver,
            properties,
            machine_code_error,
            functions: Mutex::default(),
            arena: Mutex::default(),
            reservation: OnceLock::new(),
            account: Mutex::default(),
            bans: Mutex::default(),
            fault: Mutex::default(),
            ledger: Mutex::default(),
            rehearses: AtomicBool::new(false),
            has_stale_read: AtomicBool::new(false),
            library: library.map(Path::to_owned),
            disabled: None,
        })
    }

    /// Returns the name of the GPU, such as `NVIDIA GeForce RTX 3080`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.properties.name
    }

    /// Returns what the driver reports about the GPU.
    #[must_use]
    pub fn properties(&self) -> &Properties {
        &self.properties
    }

    /// Returns whether its tensor cores multiply bf16, as they do from compute capability 8.0 on.
    #[must_use]
    pub fn has_bf16_tensor_cores(&self) -> bool {
        self.tensor_cores() == Some(TensorCores::Bf16)
    }

    /// Returns the tensor cores that the kernels use.
    pub(crate) fn tensor_cores(&self) -> Option<TensorCores> {
        TensorCores::of(self.properties.capability, self.name())
    }

    /// Returns the memory that this process has allocated from the driver, used or not. The
    /// driver's own memory is not included.
    #[must_use]
    pub fn allocated(&self) -> ByteSize {
        ByteSize(self.arena.lock().capacity())
    }

    /// Returns the memory that no process uses.
    ///
    /// # Errors
    /// If the driver fails.
    pub fn free(&self) -> Result<ByteSize> {
        Ok(ByteSize(self.driver.free_memory()?))
    }

    /// Fails if the driver has returned a [`Fault::Lasting`]. Does not wait for queued work.
    ///
    /// # Errors
    /// The first such error.
    pub fn health(&self) -> Result<()> {
        Ok(self.driver.health()?)
    }

    /// Returns the kernels that [`crate::selftest::screen`] or a later check has banned, with the reasons.
    #[must_use]
    pub fn bans(&self) -> BTreeMap<String, String> {
        self.bans.lock().clone()
    }

    /// Makes every launch of a kernel a [`Fault::Banned`].
    pub(crate) fn ban(&self, kernel: &str, why: &str) {
        self.bans.lock().entry(kernel.into()).or_insert_with(|| why.into());
        self.ledger.lock().forget();
    }

    /// Runs `work` with kernels that are only recorded in the account, banned or not. No other
    /// thread may use the GPU meanwhile.
    pub(crate) fn rehearse<T>(&self, work: impl FnOnce() -> T) -> T {
        self.rehearses.store(true, Relaxed);
        let result = work();
        self.rehearses.store(false, Relaxed);
        result
    }

    /// Returns whether a kernel may be launched. An operation with a plain twin asks before it
    /// chooses.
    pub(crate) fn allows(&self, kernel: &str) -> bool {
        !self.bans.lock().contains_key(kernel)
    }

    /// Allocates `bytes`, whose values are unspecified.
    ///
    /// # Errors
    /// [`EngineError::GpuFull`] or [`EngineError::ReservationFull`] if there is not enough memory.
    pub(crate) fn allocate(self: &Arc<Self>, bytes: usize) -> Result<Memory> {
        self.allocate_in_arena(bytes, MemoryKind::Tensor)
    }

    /// Like [`Self::allocate`], for a few MiB that one operation needs. They do not count as used:
    /// like the workspace of cuBLAS they are part of `runtime_bytes`.
    pub(crate) fn allocate_scratch(self: &Arc<Self>, bytes: usize) -> Result<Memory> {
        self.allocate_in_arena(bytes, MemoryKind::Scratch)
    }

    fn allocate_in_arena(self: &Arc<Self>, bytes: usize, kind: MemoryKind) -> Result<Memory> {
        let mut arena = self.arena.lock();
        let grow = |segment| self.driver.allocate(segment).ok();
        let address = match kind {
            MemoryKind::Scratch => arena.allocate_uncounted(bytes as u64, grow),
            _ => arena.allocate(bytes as u64, grow),
        };
        let address = address.ok_or_else(|| match self.reservation.get() {
            Some(&reserved) => EngineError::ReservationFull {
                requested: ByteSize(bytes as u64),
                held: ByteSize(runtime_bytes(Device::Cuda).0 + arena.used()),
                reserved,
            },
            None => self.full(arena.used()),
        })?;
        Ok(Memory { gpu: self.clone(), address, bytes: bytes as u64, kind })
    }

    /// Allocates `bytes` of page-locked memory of the CPU, whose values are unspecified. Kernels read
    /// and write it over the bus, without a copy on the GPU.
    ///
    /// # Errors
    /// If the driver refuses.
    pub(crate) fn allocate_pinned(self: &Arc<Self>, bytes: usize) -> Result<Memory> {
        let bytes = bytes.max(1) as u64;
        let address = self.driver.allocate_pinned(bytes)?;
        Ok(Memory { gpu: self.clone(), address, bytes, kind: MemoryKind::Pinned })
    }

    /// Copies `bytes` within the GPU.
    pub(crate) fn copy(&self, to: u64, from: u64, bytes: usize) -> Result<()> {
        self.check_slots()?;
        self.record("copy", || Work::of_launch(bytes, bytes, 0));
        Ok(self.driver.copy(to, from, bytes)?)
    }

    /// Sets `bytes` from `address` on to zero.
    pub(crate) fn clear(&self, address: u64, bytes: usize) -> Result<()> {
        self.record("clear", || Work::of_launch(0, bytes, 0));
        Ok(self.driver.clear(address, bytes)?)
    }

    /// Queues a kernel after all earlier work.
    ///
    /// # Errors
    /// If the driver refuses the launch, or an argument does not have the size the kernel expects.
    pub(crate) fn launch(&self, launch: &Launch<'_>) -> Result<()> {
        if launch.blocks == 0 {
            return Ok(());
        }
        // Uploads must arrive, because operations cache their tables.
        if self.rehearses.load(Relaxed) && launch.kernel != TRANSFER {
            self.record(launch.kernel, Work::default);
            return Ok(());
        }
        if let Some(why) = self.bans.lock().get(launch.kernel) {
            return Err(fault::banned(self, launch.kernel, why));
        }
        spot_check::note_launch(launch.kernel);
        if let Some(account) = &mut *self.account.lock() {
            account.add(launch.kernel, launch.work(), launch.tiles, launch.traffic());
        }
        if self.disabled.is_some_and(|kernel| kernel == launch.kernel || kernel == ALL) {
            return self.check_slots();
        }
        self.warn_of_watchdog(launch)?;
        let function = self.function(launch.kernel)?;
        self.driver.launch(&function, launch)?;
        // Only the launch takes the addresses of its tensors.
        self.check_slots()
    }

    /// Opens cuBLAS; `None` if `search` finds no copy that works.
    pub(crate) fn open_cublas(&self, search: CublasSearch) -> Option<Cublas> {
        if self.disabled.is_some() {
            return None;
        }
        self.driver.make_current().ok()?;
        Cublas::find(search, self.library.as_deref())
    }

    /// Queues a product of cuBLAS after all earlier work, see [`Cublas::multiply`].
    pub(crate) fn multiply(
        &self,
        cublas: &Cublas,
        factors: [Matrix; 2],
        depth: usize,
        scale: f32,
        out: Destination,
    ) -> Result<()> {
        self.check_slots()?;
        spot_check::note_launch("cublas");
        self.record("cublas", || {
            let size = out.rows * out.columns;
            let written = size * if out.bf16 { 2 } else { 4 };
            let factors = 2 * depth * (out.rows + out.columns);
            let read = factors + if out.accumulate { written } else { 0 };
            Work::of_launch(read, written, 2 * size * depth)
        });
        self.driver.make_current()?;
        // The status of cuBLAS does not tell whether an error lasts, but that of the driver does.
        self.driver
            .timed("cublas", || cublas.multiply(factors, depth, scale, out))
            .or_else(|error| self.synchronize().and(Err(error.into())))
    }

    fn function(&self, name: &'static str) -> Result<Arc<Function>> {
        let mut functions = self.functions.lock();
        if let Some(function) = functions.get(name) {
            return Ok(function.clone());
        }
        let function = Arc::new(self.driver.function(name)?);
        functions.insert(name, function.clone());
        Ok(function)
    }

    fn record(&self, kernel: &'static str, work: impl FnOnce() -> Work) {
        if let Some(account) = &mut *self.account.lock() {
            account.add(kernel, work(), None, Traffic::default());
        }
    }

    /// Starts to record the work of all kernels, or returns the record and ends it.
    pub fn account(&self, on: bool) -> Option<Account> {
        std::mem::replace(&mut *self.account.lock(), on.then(Account::start)).map(Account::end)
    }

    /// Allocates one segment for a run of `bytes`, the driver's own memory included. Later
    /// allocations may go beyond it.
    ///
    /// # Errors
    /// [`EngineError::GpuFull`] if the GPU does not have the memory.
    pub(crate) fn preallocate(&self, bytes: u64) -> Result<()> {
        let tensors = bytes.saturating_sub(runtime_bytes(Device::Cuda).0);
        let mut arena = self.arena.lock();
        let grow = |bytes| self.driver.allocate(bytes).ok();
        // On a crowded GPU, less slack is better than no run.
        let slack = slack::bytes(&self.properties);
        let mut sizes = [slack, slack / 2, slack / 4, 0].into_iter();
        let grown = sizes.find_map(|slack| arena.grow(tensors + slack, grow));
        grown.ok_or_else(|| self.full(arena.used()))
    }

    /// Like [`Self::preallocate`], but later allocations beyond the segment fail.
    pub(crate) fn reserve(&self, bytes: u64) -> Result<()> {
        self.preallocate(bytes)?;
        self.arena.lock().stop_growing();
        self.reservation.get_or_init(|| ByteSize(bytes));
        Ok(())
    }

    /// Returns segments without a tensor to the driver.
    ///
    /// # Errors
    /// If earlier work failed.
    pub(crate) fn release_unused(&self) -> Result<()> {
        self.synchronize()?;
        let unused = self.arena.lock().remove_unused_segments();
        unused.into_iter().for_each(|segment| self.driver.free(segment));
        Ok(())
    }

    /// Returns the error for a failed allocation. After a lasting fault, less memory would not help.
    fn full(&self, held_bytes: u64) -> EngineError {
        if let Err(fault) = self.health() {
            return fault;
        }
        EngineError::GpuFull { held: ByteSize(held_bytes), total: ByteSize(self.total()) }
    }
}

/// Counts the memory of tensors exactly. The driver's own memory is not visible; the estimate for
/// it, `runtime_bytes`, is added.
impl Counter for Gpu {
    fn current(&self) -> u64 {
        runtime_bytes(Device::Cuda).0 + self.arena.lock().used()
    }

    fn peak(&self) -> u64 {
        runtime_bytes(Device::Cuda).0 + self.arena.lock().peak()
    }

    fn reset_peak(&self) {
        self.arena.lock().reset_peak();
    }

    fn total(&self) -> u64 {
        self.properties.memory_bytes_total
    }
}

impl Drop for Gpu {
    fn drop(&mut self) {
        if let Some(staging) = &self.staging {
            // Kernels may still read the ring. An error has no consequence.
            let _ = self.driver.synchronize();
            self.driver.free_pinned(staging.address);
        }
        for segment in self.arena.lock().segments() {
            self.driver.free(segment);
        }
    }
}
