//! Driver errors, reported as NVIDIA's Xid numbers.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use nvml_wrapper::enums::event::XidError;
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::{EventSet, Nvml};
use tracing::{debug, warn};

/// Time limit of one wait. After it, the thread checks whether it is still needed.
const WAIT_MS: u32 = 500;

/// Errors that are caused by a program and not by the GPU: an exception in its kernels, an invalid
/// address, or a channel that was closed with it. <https://docs.nvidia.com/deploy/xid-errors/>
const APPLICATION_ERRORS: [u64; 6] = [13, 31, 43, 45, 68, 109];

/// Number that the driver uses for an unknown error.
const UNKNOWN: u64 = 999;

/// Last error of a GPU, updated by a separate thread.
#[derive(Debug)]
pub(super) struct XidMonitor(Arc<AtomicU64>);

impl XidMonitor {
    /// Starts to wait for errors. If the driver does not report them, there is never one.
    pub(super) fn listen(nvml: &Arc<Nvml>, uuid: &str) -> Self {
        let last = Arc::new(AtomicU64::new(0));
        let (nvml, uuid, received) = (Arc::clone(nvml), uuid.to_owned(), Arc::downgrade(&last));
        let listener = thread::Builder::new().name("xid".into()).spawn(move || {
            while received.strong_count() > 0 {
                match wait(&nvml, &uuid, &received) {
                    Ok(()) => {}
                    Err(NvmlError::NotSupported | NvmlError::FailedToLoadSymbol(_)) => {
                        return debug!("the driver does not report errors");
                    }
                    // The GPU may recover.
                    Err(_) => thread::sleep(Duration::from_secs(1)),
                }
            }
        });
        if let Err(error) = listener {
            warn!("driver errors are not monitored: {error}");
        }
        Self(last)
    }

    pub(super) fn last(&self) -> Option<u64> {
        Some(self.0.load(Ordering::Relaxed)).filter(|xid| *xid != 0)
    }
}

#[cfg(target_os = "linux")]
fn subscribe<'a>(nvml: &'a Nvml, uuid: &str) -> Result<EventSet<'a>, NvmlError> {
    let errors = nvml_wrapper::bitmasks::event::EventTypes::CRITICAL_XID_ERROR;
    let device = nvml.device_by_uuid(uuid)?;
    device.register_events(errors, nvml.create_event_set()?).map_err(|error| error.error)
}

/// NVML has events only on Linux.
#[cfg(not(target_os = "linux"))]
fn subscribe<'a>(_nvml: &'a Nvml, _uuid: &str) -> Result<EventSet<'a>, NvmlError> {
    Err(NvmlError::NotSupported)
}

/// Records errors until [`XidMonitor`] is dropped or the driver fails.
fn wait(nvml: &Nvml, uuid: &str, received: &Weak<AtomicU64>) -> Result<(), NvmlError> {
    let set = subscribe(nvml, uuid)?;
    while let Some(last) = received.upgrade() {
        let xid = match set.wait(WAIT_MS) {
            Ok(event) => match event.event_data {
                Some(XidError::Value(xid)) => xid,
                Some(XidError::Unknown) => UNKNOWN,
                None => continue,
            },
            Err(NvmlError::Timeout) => continue,
            Err(error) => return Err(error),
        };
        if APPLICATION_ERRORS.contains(&xid) {
            debug!("Xid {xid}: caused by a program");
        } else {
            warn!("the driver reported error Xid {xid}");
            last.store(xid, Ordering::Relaxed);
        }
    }
    Ok(())
}
