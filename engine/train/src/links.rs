//! A trainer's view of the other trainers of its job. The engine itself opens no connection.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant};

use fleetune_shared::JobId;

/// News from the links of a trainer.
#[derive(Debug)]
pub enum LinkEvent {
    /// The other trainers of the job are now these, with the names of their agents.
    Peers(BTreeMap<JobId, String>),
    /// Bytes from another trainer. Those of one link keep their order.
    Packet(JobId, Vec<u8>),
    /// The link to another trainer has ended or did not open, with the error if there was one. It may have
    /// lost packets. The next packet to that trainer opens a new one.
    Closed(JobId, String),
}

/// Rule by which a lead deals its rows.
#[derive(Clone, Copy, Debug, Default)]
pub enum Pacing {
    /// By the measured speeds of GPUs and links.
    #[default]
    Measured,
    /// Evenly, whether or not that saves time. The lead waits this long for a new worker, and for a
    /// round. Tests of results use it, because their models are too small to gain.
    Even(Duration),
}

/// Channels to and from the program that carries a trainer's packets.
#[derive(Debug)]
pub struct Links {
    /// Packets with their receivers. Sending never blocks.
    pub outgoing: Sender<(JobId, Vec<u8>)>,
    /// Events with the times of their arrival.
    pub incoming: Receiver<(Instant, LinkEvent)>,
    /// Rule of a lead.
    pub pacing: Pacing,
}
