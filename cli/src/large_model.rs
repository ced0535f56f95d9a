//! Notes before a large model costs a long download, or a long run on the CPU.

use fleetune_shared::ByteSize;

use crate::output::Output;

/// Size from which a model gets these notes: about a billion weights in 16 bits.
const LARGE: ByteSize = ByteSize(2 << 30);

/// Command line by which the fleet does what a command would do on this machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FleetForm(pub(crate) &'static str);

impl FleetForm {
    pub(crate) const FLAG: Self = Self("--fleet");
    /// For commands that have no such flag.
    pub(crate) const CHAT: Self = Self("fleetune chat --fleet");

    /// Names a download of this size, if it is large.
    pub(crate) fn note_download(self, size: ByteSize, output: &Output) {
        if size >= LARGE {
            output.note(&format!(
                "downloading {size} of a model, to run on this machine's CPU or, with `--device \
                 cuda`, its GPU; `{}` runs a job's result in the fleet, and downloads nothing",
                self.0
            ));
        }
    }

    /// Says that the CPU computes a model whose files have this size, if it is large.
    pub(crate) fn note_cpu(self, size: ByteSize, output: &Output) {
        if size >= LARGE {
            output.note(&format!(
                "the CPU computes a model of {size}, which is slow; `--device cuda` uses this \
                 machine's GPU, and `{}` runs a job's result in the fleet",
                self.0
            ));
        }
    }
}
