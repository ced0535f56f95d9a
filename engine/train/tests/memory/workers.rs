//! Peaks of a lead and of its worker. The allocator counts the whole process, so both first run together, and each
//! then runs alone against the recorded packets of the other.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};
use std::{fs, thread};

use fleetune_compute::memory;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::{JobId, TrainOrder, TrainSummary, TrainerEvent};
use fleetune_test_support::in_child_process;
use fleetune_train::links::{LinkEvent, Links, Pacing};
use fleetune_train::run::work;
use fleetune_train::{Observer, train};

use crate::estimate::{few_layers, order};

const LEAD: JobId = JobId(1);
const WORKER: JobId = JobId(2);

type Inbox = Sender<(Instant, LinkEvent)>;
type Outbox = Receiver<(JobId, Vec<u8>)>;
/// The sender and the file of each packet.
type Recording = Vec<(JobId, PathBuf)>;

fn links(own: JobId) -> (Links, Inbox, Outbox) {
    let ((outgoing, outbox), (inbox, incoming)) = (channel(), channel());
    if own == LEAD {
        inbox.send((Instant::now(), LinkEvent::Peers([(WORKER, "other".into())].into()))).unwrap();
    }
    (Links { outgoing, incoming, pacing: Pacing::Even(Duration::from_secs(600)) }, inbox, outbox)
}

struct Lead(Option<Links>);

impl Observer for Lead {
    fn event(&mut self, event: TrainerEvent) {
        if let TrainerEvent::Step(step) = event {
            assert!(step.extra["gpus"] > 1.0);
        }
    }

    fn links(&mut self) -> Option<Links> {
        self.0.take()
    }
}

/// Notes the peak while the worker's counter exists.
#[derive(Default)]
struct Worker {
    is_done: AtomicBool,
    peak: AtomicU64,
}

impl Observer for &Worker {
    fn event(&mut self, _: TrainerEvent) {}

    fn stop_requested(&self) -> bool {
        let is_done = self.is_done.load(Relaxed);
        self.peak.fetch_max(memory::peak().0, Relaxed);
        is_done
    }
}

fn lead(order: &TrainOrder, out: &str, links: Links) -> TrainSummary {
    let order = TrainOrder { out: order.out.join(out), ..order.clone() };
    train(&order, &mut Lead(Some(links))).unwrap()
}

fn record(order: &TrainOrder) -> Recording {
    let (recording, worker) = (Mutex::new(Vec::new()), Worker::default());
    let forward = |from: JobId, outbox: Outbox, inbox: Inbox| {
        for (_, bytes) in outbox {
            let mut recording = recording.lock().unwrap();
            let path = order.out.join(recording.len().to_string());
            fs::write(&path, &bytes).unwrap();
            recording.push((from, path));
            inbox.send((Instant::now(), LinkEvent::Packet(from, bytes))).unwrap();
        }
    };
    let ((of_lead, to_lead, from_lead), (of_worker, to_worker, from_worker)) =
        (links(LEAD), links(WORKER));
    thread::scope(|scope| {
        scope.spawn(|| forward(LEAD, from_lead, to_worker));
        scope.spawn(|| forward(WORKER, from_worker, to_lead));
        scope.spawn(|| work(order, of_worker, None, &mut &worker));
        lead(order, "together", of_lead);
        worker.is_done.store(true, Relaxed);
    });
    recording.into_inner().unwrap()
}

/// Gives the trainer `own` each packet of the other, once it has sent as many as it then had.
fn replay(recording: &Recording, own: JobId, inbox: &Inbox, outbox: Outbox) {
    let mut sent = outbox.into_iter();
    for (from, path) in recording {
        if *from == own {
            sent.next().unwrap();
        } else {
            inbox
                .send((Instant::now(), LinkEvent::Packet(*from, fs::read(path).unwrap())))
                .unwrap();
        }
    }
}

fn assert_within_estimate(out: &Path, model: &Path, keys: &str) {
    let mut order = order(out, model, (2, 64), &format!("use_idle_gpus: true\nr: 128\n{keys}"));
    // The second step has the state of the optimizer.
    let two_steps = RecipeKeys { max_steps: Some(2), ..order.recipe.keys().clone() };
    order.recipe = two_steps.try_into().unwrap();
    let recording = record(&order);

    let (of_lead, inbox, outbox) = links(LEAD);
    memory::reset_peak();
    let summary = thread::scope(|scope| {
        scope.spawn(|| replay(&recording, LEAD, &inbox, outbox));
        lead(&order, "alone", of_lead)
    });

    let ((of_worker, inbox, outbox), worker) = (links(WORKER), Worker::default());
    memory::reset_peak();
    thread::scope(|scope| {
        scope.spawn(|| work(&order, of_worker, None, &mut &worker));
        replay(&recording, WORKER, &inbox, outbox);
        worker.is_done.store(true, Relaxed);
    });
    let (peaks, estimate) =
        ([summary.memory_bytes_peak.0, worker.peak.into_inner()], summary.estimate.unwrap());
    let found = format!("{keys}: the lead and the worker have {peaks:?} of {}", estimate.total().0);
    eprintln!("{found}");
    assert!(
        peaks.iter().all(|it| (estimate.weights.0..=estimate.total().0).contains(it)),
        "{found}"
    );
}

#[test]
#[ignore = "slow"]
fn the_peaks_of_a_lead_and_a_worker_are_within_the_estimate() {
    in_child_process(&[], || {
        let folder = tempfile::tempdir().unwrap();
        let model = few_layers(folder.path());
        for (out, keys) in [("sft", "dtype: float32"), ("dpo", "task: dpo\ndtype: bfloat16")] {
            assert_within_estimate(&folder.path().join(out), &model, keys);
        }
    });
}
