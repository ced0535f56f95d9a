//! Tools as a trainer has them. A trainer starts no program, so its parent runs the tools, and
//! `crate::runner::tools` is the other end of the pipes.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use fleetune_compute::EngineError;
use fleetune_rewards::tools::messages::{EpisodeId, ToolReply, ToolRequest};
use fleetune_rewards::tools::toolbox::{ToolRunner, Toolbox};
use fleetune_shared::recipe::settings::tools::ToolSettings;
use fleetune_shared::{BasicError, ByteSize};
use parking_lot::Mutex;

use crate::order::{TOOL_REQUEST_BYTES_MAX, TOOLS, ToolsReply, ToolsRequest, write_request};

/// Runner that talks to the parent.
#[derive(Debug)]
struct ToolPipe {
    /// Closed after a stop request, and if the parent has ended.
    replies: Mutex<Receiver<ToolsReply>>,
}

/// Lets the parent start the tools, and waits for their description.
///
/// # Errors
/// The tools' own error as an input's, or [`EngineError::Stopped`] after a stop request.
pub(crate) fn start(
    settings: &ToolSettings,
    replies: Receiver<ToolsReply>,
) -> fleetune_compute::Result<Toolbox> {
    write(&ToolsRequest::Start)?;
    match replies.recv() {
        Ok(ToolsReply::Started(description)) => {
            let pipe = Arc::new(ToolPipe { replies: Mutex::new(replies) });
            Ok(Toolbox::new(pipe, description, settings.iterations_max))
        }
        Ok(other) => Err(error_of(other).into()),
        Err(_) => Err(EngineError::Stopped { step: 0 }),
    }
}

fn write(request: &ToolsRequest) -> Result<(), BasicError> {
    let json = serde_json::to_vec(request).map_err(|it| BasicError::internal(it.to_string()))?;
    let bytes = ByteSize(json.len() as u64);
    if bytes > TOOL_REQUEST_BYTES_MAX {
        return Err(BasicError::input(format!(
            "environment_factory: a row for `reset` has {bytes}, expected at most \
             {TOOL_REQUEST_BYTES_MAX}; remove large columns from the data"
        )));
    }
    // This fails only if the parent has ended, which closes stdin and so stops the run.
    let _ = write_request(TOOLS, &json);
    Ok(())
}

/// Returns the error of a reply that answers nothing.
fn error_of(reply: ToolsReply) -> BasicError {
    match reply {
        // Another machine would not help with a tool that fails, so it counts as an input.
        ToolsReply::Failed(message) => BasicError::input(message),
        _ => BasicError::internal("the trainer's parent has sent a reply of tools out of order"),
    }
}

impl ToolRunner for ToolPipe {
    fn send(&self, episode: EpisodeId, request: ToolRequest) -> Result<(), BasicError> {
        write(&ToolsRequest::Episode(episode, request))
    }

    fn receive(&self, wait: Duration) -> Result<Option<(EpisodeId, ToolReply)>, BasicError> {
        let reply = self.replies.lock().recv_timeout(wait);
        match reply {
            Ok(ToolsReply::Episode(episode, reply)) => Ok(Some((episode, reply))),
            Ok(other) => Err(error_of(other)),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            // The caller looks for the stop request between two waits.
            Err(RecvTimeoutError::Disconnected) => {
                thread::sleep(wait);
                Ok(None)
            }
        }
    }
}
