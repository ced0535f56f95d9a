//! Resident adapters, within a limit of bytes and of tokenizers.
//!
//! An adapter owns its reservation and returns it when its last user drops it. Evicting only takes it off
//! the list, so answers under way keep it. If all adapters are in use, a load waits for the ones it
//! evicted; new requests for these queue behind it, so that popular adapters cannot starve a rare one.

use std::collections::{HashMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use fleetune_model::decode::ResidentAdapter;
use fleetune_spec::ByteSize;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::files::AdapterFiles;
use super::loader::Loader;
use super::lru::Lru;
use super::tower_share::{TowerBytes, TowerShare};
use crate::admission::{Lease, too_large};
use crate::error::{ApiError, quoted};
use crate::metrics::Metrics;
use crate::text::Codec;
use crate::work_thread::WorkThread;

/// Unit of capacity, because a semaphore hands out at most `u32::MAX` at once.
const UNIT_BYTES: u64 = 1 << 10;
/// Loads of one adapter within [`THRASHING_TIME`] that show a cache smaller than the working set.
const THRASHING_LOADS: usize = 3;
const THRASHING_TIME: Duration = Duration::from_secs(60);

/// Adapter in memory.
pub(crate) struct Resident {
    pub(crate) adapter: Arc<ResidentAdapter>,
    pub(crate) codec: Arc<Codec>,
    folder: PathBuf,
    metrics: Arc<Metrics>,
    /// The last field, so that the memory is free before the reservation is.
    reservation: OwnedSemaphorePermit,
}

impl Drop for Resident {
    fn drop(&mut self) {
        self.metrics.adapter_bytes.dec_by(self.adapter.bytes().cast_signed());
        self.metrics.adapters_resident.dec();
    }
}

type Loaded = Result<Arc<Resident>, ApiError>;

pub(crate) struct AdapterCache {
    loader: WorkThread<Loader>,
    metrics: Arc<Metrics>,
    units: u32,
    capacity: Arc<Semaphore>,
    /// One permit for each codec with tables of its own.
    tokenizers: Arc<Semaphore>,
    /// Held during a load. Loads take turns in the order of their requests, so that they take one
    /// core from the passes at most, and only one adapter is in memory without a reservation.
    turn: tokio::sync::Mutex<RecentLoads>,
    state: Mutex<State>,
    /// Locked before `state`.
    tower: Mutex<TowerShare>,
}

struct State {
    resident: Lru<Arc<Resident>>,
    /// Loads under way or waiting, by key. Each request for one holds a receiver.
    loading: HashMap<String, watch::Sender<Option<Loaded>>>,
}

impl State {
    /// Removes and returns the adapters of the least recently used tokenizer.
    fn evict_oldest_tokenizer(&mut self) -> Vec<Arc<Resident>> {
        let mut last_uses = HashMap::new();
        for (adapter, used) in self.resident.uses().filter(|(it, _)| it.codec.has_own_tables) {
            let last = last_uses.entry(Arc::as_ptr(&adapter.codec)).or_insert(used);
            *last = used.max(*last);
        }
        let oldest = last_uses.into_iter().min_by_key(|(_, used)| *used).map(|(codec, _)| codec);
        self.resident.remove_where(|adapter| Some(Arc::as_ptr(&adapter.codec)) == oldest)
    }
}

impl AdapterCache {
    pub(crate) fn new(
        loader: WorkThread<Loader>,
        bytes: u64,
        tokenizers: usize,
        metrics: Arc<Metrics>,
    ) -> Self {
        let units = units_of(bytes);
        Self {
            loader,
            metrics,
            units,
            capacity: Arc::new(Semaphore::new(units as usize)),
            tokenizers: Arc::new(Semaphore::new(tokenizers)),
            turn: tokio::sync::Mutex::default(),
            state: Mutex::new(State { resident: Lru::new(), loading: HashMap::new() }),
            tower: Mutex::default(),
        }
    }

    /// Returns an adapter, and loads it if it is not resident. Errors call it `name`.
    pub(crate) async fn get(self: &Arc<Self>, files: AdapterFiles, name: &str) -> Loaded {
        let folder = files.folder.clone();
        let mut load = {
            let mut state = self.state.lock();
            if let Some(resident) = state.resident.get(&files.key) {
                self.metrics.adapter_hits.inc();
                return Ok(resident.clone());
            }
            let start = || {
                // A task of its own, because the request that starts a load may hang up.
                tokio::spawn(self.clone().load_in_turn(files.clone()));
                watch::Sender::new(None)
            };
            state.loading.entry(files.key.clone()).or_insert_with(start).subscribe()
        };
        let loaded = load.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        let loaded = loaded.unwrap_or_else(|| Err(ApiError::shutting_down()));
        loaded.map_err(|error| {
            error.naming(&folder, name).about(&format!("the adapter {}", quoted(name)))
        })
    }

    /// Takes the adapter of a folder off the list. Answers under way keep it.
    pub(crate) fn unload(&self, folder: &Path) {
        let removed = self.state.lock().resident.remove_where(|it| it.folder == folder);
        // Freeing takes time, so the lock is released first.
        drop(removed);
    }

    /// Takes memory for the tower beside `adapter`, and keeps it until `answer` is dropped.
    ///
    /// It never waits, because a load may be waiting for the end of this very request.
    pub(crate) fn hold_tower(
        &self,
        bytes: TowerBytes,
        adapter: Option<&Resident>,
        answer: &Arc<Lease>,
    ) -> Result<(), ApiError> {
        let units = units_of(bytes.running);
        let own = adapter.map_or(0, |it| it.reservation.num_permits() as u32);
        if units > self.units - own {
            return Err(too_large(&format!(
                "the vision tower needs {} for these images, and has {} of the server's memory for \
                 adapters; send smaller images, raise --adapter-memory of `fleetune serve`, or in a \
                 fleet ask a job that was trained with images",
                ByteSize(bytes.running),
                ByteSize(u64::from(self.units - own) * UNIT_BYTES)
            )));
        }
        let mut share = self.tower.lock();
        if units > share.units() {
            let busy = || ApiError::unavailable("adapters use the memory for images; try again");
            // A load counts on the memory that it has found.
            let _turn = self.turn.try_lock().map_err(|_| busy())?;
            self.evict_to(self.units - units);
            let more = self.capacity.clone().try_acquire_many_owned(units - share.units());
            share.grow(more.map_err(|_| busy())?, units_of(bytes.loaded));
        }
        share.keep_for(answer);
        Ok(())
    }

    async fn load_in_turn(self: Arc<Self>, files: AdapterFiles) {
        let mut recent = self.turn.lock().await;
        {
            let loading = &mut self.state.lock().loading;
            if loading.get(&files.key).is_none_or(watch::Sender::is_closed) {
                loading.remove(&files.key);
                return;
            }
        }
        let loaded = self.load(&files).await;
        match &loaded {
            Ok(_) if recent.shows_thrashing(&files.key, Instant::now()) => tracing::warn!(
                "{} was loaded {THRASHING_LOADS} times in a minute: the memory for adapters, {}, holds \
                 fewer than are in use",
                files.folder.display(),
                self.bytes()
            ),
            Ok(_) => {}
            Err(error) => tracing::warn!("{} was not loaded: {error}", files.folder.display()),
        }
        let mut state = self.state.lock();
        if let Ok(resident) = &loaded {
            let units = resident.reservation.num_permits() as u64;
            state.resident.insert(files.key.clone(), resident.clone(), units);
        }
        if let Some(requests) = state.loading.remove(&files.key) {
            requests.send_replace(Some(loaded));
        }
    }

    async fn load(&self, files: &AdapterFiles) -> Loaded {
        // An evicted adapter may have the codec that the new one needs.
        let codecs =
            Vec::from_iter(self.state.lock().resident.uses().map(|(it, _)| it.codec.clone()));
        // An earlier content of the folder is never asked for again.
        self.unload(&files.folder);
        let (folder, begun) = (files.folder.clone(), Instant::now());
        let adapter = self.loader.run(move |loader| loader.read(&folder)).await?;
        let (reading, bytes) = (begun.elapsed(), adapter.bytes);
        let reservation = self.reserve(bytes).await?;
        let (folder, begun) = (files.folder.clone(), Instant::now());
        let (adapter, codec) =
            self.loader.run(move |loader| loader.place(adapter, &folder)).await?;
        let (metrics, time) = (self.metrics.clone(), reading + begun.elapsed());
        drop(codecs);
        self.count_tokenizer(&codec).await?;
        tracing::debug!("loaded {}, {}, in {time:.1?}", files.folder.display(), ByteSize(bytes));
        metrics.adapter_loads.inc();
        metrics.adapter_load_seconds.observe(time.as_secs_f64());
        metrics.adapter_bytes.inc_by(adapter.bytes().cast_signed());
        metrics.adapters_resident.inc();
        let (adapter, folder) = (Arc::new(adapter), files.folder.clone());
        Ok(Arc::new(Resident { adapter, codec, folder, metrics, reservation }))
    }

    /// Evicts adapters until `bytes` fit, and waits until their last answers have ended.
    async fn reserve(&self, bytes: u64) -> Result<OwnedSemaphorePermit, ApiError> {
        self.evict_to(self.units_beside(bytes)?);
        self.capacity.clone().acquire_many_owned(units_of(bytes)).await.map_err(ApiError::internal)
    }

    /// Returns the units that the tower and an adapter of `bytes` leave to other adapters.
    fn units_beside(&self, bytes: u64) -> Result<u32, ApiError> {
        let units = units_of(bytes);
        let mut share = self.tower.lock();
        if units > self.units - share.units() {
            share.shrink();
        }
        let free = self.units - share.units();
        match free.checked_sub(units) {
            Some(left) => Ok(left),
            None if share.has_passes() => {
                Err(ApiError::unavailable("images use the memory for adapters; try again"))
            }
            None => Err(ApiError::invalid_adapter(format!(
                "it needs {}, and the server has {} for all adapters; start it with more, or on a \
                 full GPU with a smaller KV cache or a quantised base",
                ByteSize(bytes),
                ByteSize(u64::from(free) * UNIT_BYTES)
            ))),
        }
    }

    /// Takes adapters off the list until the rest has at most `units`.
    fn evict_to(&self, units: u32) {
        let is_busy = |resident: &Arc<Resident>| Arc::strong_count(resident) > 1;
        let evicted = self.state.lock().resident.shrink_to(u64::from(units), is_busy);
        self.metrics.adapter_evictions.inc_by(evicted.len() as u64);
    }

    /// Gives a new tokenizer its permit. If none is free, evicts the adapters of the least recently
    /// used tokenizer, and waits until their last answers have ended.
    ///
    /// The tokenizer is built first, so that a damaged one evicts no other. Loads run one at a time,
    /// and `Budget::tokenizers` leaves memory for one without a permit.
    async fn count_tokenizer(&self, codec: &Codec) -> Result<(), ApiError> {
        if !codec.has_own_tables || codec.permit.get().is_some() {
            return Ok(());
        }
        if self.tokenizers.available_permits() == 0 {
            let evicted = self.state.lock().evict_oldest_tokenizer();
            self.metrics.adapter_evictions.inc_by(evicted.len() as u64);
        }
        let permit = self.tokenizers.clone().acquire_owned().await.map_err(ApiError::internal)?;
        codec.permit.get_or_init(|| permit);
        Ok(())
    }

    fn bytes(&self) -> ByteSize {
        ByteSize(u64::from(self.units) * UNIT_BYTES)
    }
}

fn units_of(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX)
}

/// Keys and times of the loads within [`THRASHING_TIME`].
#[derive(Debug, Default)]
struct RecentLoads(VecDeque<(String, Instant)>);

impl RecentLoads {
    /// Notes a load. Returns whether to warn, which also starts the count anew.
    fn shows_thrashing(&mut self, key: &str, now: Instant) -> bool {
        self.0.retain(|(_, time)| now - *time < THRASHING_TIME);
        self.0.push_back((key.to_owned(), now));
        let thrashes = self.0.iter().filter(|(other, _)| other == key).count() >= THRASHING_LOADS;
        if thrashes {
            self.0.clear();
        }
        thrashes
    }
}
