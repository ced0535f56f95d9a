//! The two pipes that carry the packets of a trainer, from the side of its agent and from its own.

use std::fs::{File, OpenOptions};
use std::io;
use std::sync::{Arc, mpsc as std_mpsc};
use std::time::Instant;

use command_fds::FdMapping;
use fleetune_proto::Client;
use fleetune_proto::v1::to_trainer::Message;
use fleetune_proto::v1::{Packet, ToTrainer};
use fleetune_shared::JobId;
use fleetune_train::links::{LinkEvent, Links, Pacing};
use tokio::net::unix::pipe;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::Switch;
use crate::attempt::AttemptId;
use crate::frames::{self, Outbox};

/// Descriptors of the trainer from which it reads, and to which it writes.
const DESCRIPTORS: [i32; 2] = [3, 4];

/// Starts to carry the packets of an attempt. Returns the ends of its trainer, and the task whose end closes
/// its links.
pub(crate) fn for_attempt(
    switch: Arc<Switch>,
    id: AttemptId,
    client: Client,
) -> io::Result<(Vec<FdMapping>, AbortOnDropHandle<()>)> {
    let ((their_input, writer), (reader, their_output)) = (io::pipe()?, io::pipe()?);
    let writer = pipe::Sender::from_owned_fd(writer.into())?;
    let reader = pipe::Receiver::from_owned_fd(reader.into())?;
    let (to_trainer, unwritten) = Outbox::new();
    let endpoint = switch.open(id, client, to_trainer);
    let task = tokio::spawn(async move {
        let (read, mut packets) = mpsc::channel(4);
        let carry = async {
            while let Some(packet) = packets.recv().await {
                switch.send(&endpoint, packet);
            }
        };
        tokio::select! {
            () = carry => {}
            _ = frames::write_all(writer, unwritten) => {}
            Err(error) = frames::read_all(reader, read) => warn!("attempt {id}: {error}"),
        }
    });
    let ends = [their_input.into(), their_output.into()].into_iter().zip(DESCRIPTORS);
    let ends = ends.map(|(parent_fd, child_fd)| FdMapping { parent_fd, child_fd });
    Ok((ends.collect(), AbortOnDropHandle::new(task)))
}

/// The ends of a trainer.
pub(crate) struct TrainerEnds(File, File);

impl TrainerEnds {
    /// Opens them by their paths, which an isolated trainer cannot do.
    pub(crate) fn open() -> io::Result<Self> {
        let [input, output] = DESCRIPTORS.map(|it| format!("/dev/fd/{it}"));
        Ok(Self(File::open(input)?, OpenOptions::new().write(true).open(output)?))
    }

    /// Starts the threads that move the packets while the engine computes.
    pub(crate) fn into_links(self) -> io::Result<Links> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (reader, writer) = {
            let _within = runtime.enter();
            (pipe::Receiver::from_file(self.0)?, pipe::Sender::from_file(self.1)?)
        };
        let ((outgoing, unsent), (arrived, incoming)) = (std_mpsc::channel(), std_mpsc::channel());
        let (outbox, unwritten) = Outbox::new();
        std::thread::Builder::new().name("packets".into()).spawn(move || {
            for (JobId(to), data) in unsent {
                outbox.send(Packet { to, data, ..Packet::default() }, None);
            }
        })?;
        let carry = async move {
            let (read, mut messages) = mpsc::channel(4);
            let deliver = async {
                while let Some(ToTrainer { message }) = messages.recv().await {
                    // The run may have ended.
                    let _ = message.map(|it| arrived.send((Instant::now(), event_of(it))));
                }
            };
            tokio::select! {
                () = deliver => {}
                _ = frames::write_all(writer, unwritten) => {}
                Err(error) = frames::read_all(reader, read) => warn!("the pipe from the agent: {error}"),
            }
        };
        std::thread::Builder::new().name("pipes".into()).spawn(move || runtime.block_on(carry))?;
        Ok(Links { outgoing, incoming, pacing: Pacing::Measured })
    }
}

fn event_of(message: Message) -> LinkEvent {
    match message {
        Message::Packet(Packet { from, data, .. }) => LinkEvent::Packet(JobId(from), data),
        Message::Peers(list) => {
            LinkEvent::Peers(list.peers.into_iter().map(|it| (JobId(it.job), it.agent)).collect())
        }
        Message::End(end) => LinkEvent::Closed(JobId(end.peer), end.error),
    }
}
