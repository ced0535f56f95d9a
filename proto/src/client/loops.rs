//! Stream to the trainer of a loop (`loops.proto`).

use fleetune_shared::loop_commands::{Reply, Request};
use fleetune_shared::{Attempt, JobId};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};

use super::{Client, ClientError, ErrorCode};
use crate::loop_frames::{FrameReader, frame};
use crate::serving::PART_BYTES;
use crate::v1::loops_client::LoopsClient;
use crate::v1::{self, from_loop::Message};

/// Ordered stream to at most one trainer. While it is open, the job does not count as abandoned.
#[derive(Debug)]
pub struct LoopStream {
    client: Client,
    outgoing: mpsc::UnboundedSender<v1::ToLoop>,
    incoming: Streaming<v1::FromLoop>,
    replies: FrameReader,
}

/// Message of a [`LoopStream`].
#[derive(Debug)]
pub enum LoopEvent {
    /// The job's attempt, and the number of the last command in its stored checkpoint. Comes
    /// first, and after each change.
    Position { attempt: Attempt, stored: u64 },
    /// Reason why no trainer takes the requests yet.
    Waiting(String),
    /// Reply to the request with this id.
    Reply(u64, Reply),
}

impl Client {
    /// Opens a stream to a loop of the caller, without retries.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn open_loop(&self, job: JobId) -> Result<LoopStream, ClientError> {
        let (outgoing, unsent) = mpsc::unbounded_channel();
        let _ = outgoing.send(v1::ToLoop { job: job.0, data: Vec::new() });
        let mut loops = LoopsClient::new(self.transport());
        let opened = loops.drive(UnboundedReceiverStream::new(unsent)).await;
        let incoming = opened.map_err(|status| self.stream_error(&status))?.into_inner();
        self.note_answer();
        Ok(LoopStream { client: self.clone(), outgoing, incoming, replies: FrameReader::default() })
    }

    fn stream_error(&self, status: &Status) -> ClientError {
        self.note_failure(status);
        self.error_of(status)
    }
}

/// Queues an encoded request as [`LoopStream::send`] does. An empty body withdraws the sample `id`.
pub fn send_loop_frame(stream: &LoopStream, id: u64, body: &[u8]) {
    for part in frame(id, body).chunks(PART_BYTES) {
        // `next` reports the end of the stream.
        let _ = stream.outgoing.send(v1::ToLoop { job: 0, data: part.to_vec() });
    }
}

impl LoopStream {
    /// Queues a request. The first one wakes an idle job. The caller limits the open requests.
    pub fn send(&self, id: u64, request: &Request) {
        send_loop_frame(self, id, &request.encode());
    }

    /// Waits for the next event. Cancel-safe.
    ///
    /// # Errors
    /// [`ErrorCode::Unavailable`] if a new stream can continue, and [`ErrorCode::Refused`] if the
    /// job ends.
    pub async fn next(&mut self) -> Result<LoopEvent, ClientError> {
        let unreadable = |why| ClientError::new(ErrorCode::Invalid, why);
        let closed = || ClientError::new(ErrorCode::Unavailable, "the stream was closed");
        loop {
            if let Some((id, body)) = self.replies.pop().map_err(unreadable)? {
                return Ok(LoopEvent::Reply(id, Reply::decode(&body).map_err(unreadable)?));
            }
            let received = self.incoming.message().await;
            let received = received.map_err(|status| self.client.stream_error(&status))?;
            match received.ok_or_else(closed)?.message {
                Some(Message::Position(v1::LoopPosition { attempt, stored })) => {
                    return Ok(LoopEvent::Position { attempt: Attempt(attempt), stored });
                }
                Some(Message::Waiting(why)) => return Ok(LoopEvent::Waiting(why)),
                Some(Message::Data(part)) => self.replies.push(&part),
                None => {}
            }
        }
    }
}
