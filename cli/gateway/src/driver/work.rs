//! Work that a driver accepts, and its size.

use fleetune_proto::loop_frames::FRAME_BYTES_MAX;
use fleetune_shared::loop_commands::images::{LoopImage, WithImages};
use fleetune_shared::loop_commands::{Command, Row, Sample, StopAt};
use fleetune_shared::{ByteSize, ScriptEnd};

/// Maximum size of a request in memory. As JSON, a number of 4 bytes has fewer than 20.
const REQUEST_BYTES_MAX: usize = FRAME_BYTES_MAX / 5;
/// Size of a request without its lists.
const OVERHEAD_BYTES: usize = 256;

#[derive(Clone, Debug)]
pub(super) enum Work {
    /// The journal chooses what a snapshot keeps.
    Command(WithImages<Command>),
    /// Takes a snapshot that replaces the in-flight weights.
    InflightSnapshot,
    Sample(WithImages<Sample>),
    /// Samples from the in-flight weights. The journal sets the snapshot.
    InflightSample(WithImages<Sample>),
    /// Stores all earlier commands.
    Save,
    /// Stores all earlier optimizer steps.
    Finish(ScriptEnd),
}

impl Work {
    /// Returns the work that takes a snapshot.
    pub(super) fn snapshot() -> Self {
        Self::Command(Command::Snapshot { keep: Vec::new() }.into())
    }

    /// Returns an error if the work cannot be sent.
    pub(super) fn check(&self) -> Result<(), String> {
        let bytes = match self {
            Self::Command(command) => command.check().map(|()| command_bytes(command))?,
            Self::Sample(sample) | Self::InflightSample(sample) => {
                sample.text.check().map(|()| sample_bytes(sample))?
            }
            Self::InflightSnapshot | Self::Save | Self::Finish(_) => 0,
        };
        if bytes > REQUEST_BYTES_MAX {
            let [found, most] = [bytes, REQUEST_BYTES_MAX].map(|bytes| ByteSize(bytes as u64));
            return Err(format!(
                "the request has {found}, expected at most {most}; split it into several, \
                 whose gradients add up"
            ));
        }
        Ok(())
    }
}

/// Returns the size of a command in memory.
pub(super) fn command_bytes(command: &WithImages<Command>) -> usize {
    let Command::Forward { rows, .. } = &command.text else { return OVERHEAD_BYTES };
    let row_bytes = |row: &Row| {
        let numbers = row.tokens.len() + row.targets.len() + row.weights.len() + row.logprobs.len();
        size_of::<Row>() + 4 * numbers
    };
    OVERHEAD_BYTES + rows.iter().map(row_bytes).sum::<usize>() + image_bytes(&command.images)
}

/// Returns the size of a request for samples in memory.
pub(crate) fn sample_bytes(sample: &WithImages<Sample>) -> usize {
    let stop_bytes = match &sample.text.stop {
        StopAt::EndTokens => 0,
        StopAt::Tokens(tokens) => 4 * tokens.len(),
        StopAt::Texts(texts) => texts.iter().map(|text| size_of::<String>() + text.len()).sum(),
    };
    OVERHEAD_BYTES + 4 * sample.text.prompt.len() + stop_bytes + image_bytes(&sample.images)
}

fn image_bytes(images: &[LoopImage]) -> usize {
    images.iter().map(|image| size_of::<LoopImage>() + image.base64.len()).sum()
}
