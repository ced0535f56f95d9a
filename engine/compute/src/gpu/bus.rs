//! Copies between the CPU and the GPU, and all waits of the host.
//!
//! ```text
//!   small upload ─▶ ring ─▶ kernel `transfer` ─▶ GPU      no wait, unless the ring is full
//!   page-locked tensor ◀─▶ kernel `transfer` ◀─▶ GPU      no wait
//!   large upload, download ◀─▶ the driver's copy          one wait
//! ```
//!
//! If `transfer` is banned, the driver also copies page-locked tensors, likewise without a wait.

use super::account::Traffic;
use super::ring::{self, Ring};
use super::spot_check::{SAMPLES, Site, spread};
use super::twins::TRANSFER;
use super::{ALL, Arg, DeviceArray, DriverError, Gpu, Launch, Work};
use crate::Result;

/// Bytes that one thread of the kernel copies.
const CHUNK: usize = 16;

/// The page-locked memory of small uploads.
#[derive(Debug)]
pub(super) struct Staging {
    pub(super) address: u64,
    pub(super) ring: parking_lot::Mutex<Ring>,
}

/// Bytes of the ring.
#[derive(Debug)]
struct Staged {
    address: u64,
    bytes: u64,
}

impl DeviceArray for Staged {
    fn address(&self) -> u64 {
        self.address
    }

    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn dtype_code(&self) -> u32 {
        4
    }

    fn is_pinned(&self) -> bool {
        true
    }
}

impl Gpu {
    /// Copies `bytes` from the CPU to a contiguous array of that size, after all earlier work.
    pub(crate) fn upload(&self, to: &dyn DeviceArray, bytes: &[u8]) -> Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        let staging = self
            .staging
            .as_ref()
            .filter(|_| bytes.len() <= ring::UPLOAD_BYTES_MAX && self.allows(TRANSFER));
        let Some(staging) = staging else {
            // The ring stays taken: the driver need not finish earlier work before it returns.
            self.record_wait(Traffic { up: bytes.len() as u64, down: 0 });
            return Ok(self.driver.upload(to.address(), bytes)?);
        };
        loop {
            // Held until the copy is queued, so that a mark covers only queued copies.
            let mut ring = staging.ring.lock();
            if let Some(offset) = ring.take(bytes.len()) {
                let address = staging.address + offset as u64;
                #[expect(unsafe_code, reason = "writes memory of the driver")]
                // SAFETY: the range is within the ring, and no other thread and no kernel uses it.
                unsafe {
                    (address as *mut u8).copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
                }
                if self.disabled == Some(ALL) {
                    self.driver.upload(to.address(), bytes)?;
                }
                return self.transfer(to, &Staged { address, bytes: bytes.len() as u64 });
            }
            drop(ring);
            self.synchronize()?;
        }
    }

    /// Queues a copy between contiguous arrays of equal size, of which one or both are page-locked.
    pub(crate) fn transfer(&self, to: &dyn DeviceArray, from: &dyn DeviceArray) -> Result<()> {
        let bytes = from.bytes() as usize;
        let site = Site::new("a copy over the bus", (to.is_pinned(), from.is_pinned()), &[bytes]);
        let Some(mut check) = self.spot_check(site) else { return self.queue_transfer(to, from) };
        check.allow_twins();
        let length = CHUNK.min(bytes);
        let starts = spread(bytes - length + 1, SAMPLES);
        let expected = check.read(from.address(), &starts, length)?;
        let compare = |(): &()| {
            if check.read(to.address(), &starts, length)? != expected {
                check.reject("other bytes");
            }
            Ok(())
        };
        check.run(|| self.queue_transfer(to, from), compare)
    }

    fn queue_transfer(&self, to: &dyn DeviceArray, from: &dyn DeviceArray) -> Result<()> {
        if !self.allows(TRANSFER) {
            return self.transfer_by_driver(to, from);
        }
        let args = [Arg::Out(to), Arg::In(from), Arg::U64(from.bytes())];
        self.launch(&Launch::each(TRANSFER, (from.bytes() as usize).div_ceil(CHUNK), &args))
    }

    fn transfer_by_driver(&self, to: &dyn DeviceArray, from: &dyn DeviceArray) -> Result<()> {
        let (target, source, bytes) = (to.address(), from.address(), from.bytes() as usize);
        self.check_slots()?;
        if let Some(account) = &mut *self.account.lock() {
            let [up, down] = [from, to].map(|it| if it.is_pinned() { it.bytes() } else { 0 });
            account.add("copy", Work::of_launch(bytes, bytes, 0), None, Traffic { up, down });
        }
        Ok(self.driver.transfer(target, source, bytes)?)
    }

    /// Runs [`Self::transfer`], and returns its seconds by the GPU's clock. No other thread may use the
    /// GPU meanwhile.
    pub(crate) fn time_transfer(
        &self,
        to: &dyn DeviceArray,
        from: &dyn DeviceArray,
    ) -> Result<f64> {
        self.driver.start_timing();
        let queued = self.transfer(to, from);
        let seconds = self.driver.end_timing();
        queued?;
        Ok(seconds?.values().sum())
    }

    /// Copies memory at `address` to `bytes` on the CPU, after all earlier work.
    pub(crate) fn download(&self, address: u64, bytes: &mut [u8]) -> Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        let copied = Traffic { up: 0, down: bytes.len() as u64 };
        self.wait(copied, || self.driver.download(address, bytes))
    }

    /// Waits until the GPU has finished all work.
    ///
    /// # Errors
    /// If earlier work failed.
    pub fn synchronize(&self) -> Result<()> {
        self.wait(Traffic::default(), || self.driver.synchronize())
    }

    /// Makes a call of the driver that returns when all earlier work is finished.
    fn wait(&self, copied: Traffic, call: impl FnOnce() -> Result<(), DriverError>) -> Result<()> {
        self.record_wait(copied);
        let marked = self.staging.as_ref().map(|it| (&it.ring, it.ring.lock().mark()));
        call()?;
        if let Some((ring, mark)) = marked {
            ring.lock().release(mark);
        }
        Ok(())
    }

    fn record_wait(&self, copied: Traffic) {
        if let Some(account) = &mut *self.account.lock() {
            account.add_wait(copied);
        }
    }
}
