//! `fleetune book`.

use std::time::Duration;

use clap::Args;
use fleetune_proto::Client;
use fleetune_proto::client::bookings::Bookings;
use fleetune_shared::booking::{BookingPhase, BookingRequest, BookingView};
use fleetune_shared::{AgentName, ByteSize, Requirements};

use crate::Failure;
use crate::commands::options::duration::positive_duration;
use crate::commands::options::timeout::{Timeout, needs};
use crate::context::Context;
use crate::fleet::{Awaited, POLL_INTERVAL, own_user, wait};
use crate::output::{BookingCard, Output, now_ms, sanitize_line};

/// Number of times that a booking which is about to start is asked for without --wait.
const POLLS_MAX: u32 = 10;
/// Time within which a start counts as imminent. The fleet's clock is known only roughly.
const SOON_MS: u64 = 5_000;

/// Book a whole GPU for your own programs.
///
/// The booking waits its turn among the jobs, and then keeps all jobs from the GPU until its end.
/// It counts for fair share, limits and usage. Only agents with the label `bookable` are booked.
///
/// Fleetune runs nothing for you and kills nothing. You need your own login on the machine, and you
/// stop your programs when the booking ends. It ends early if the GPU's owner takes it back.
#[derive(Debug, Args)]
#[command(mut_arg("timeout", needs("wait")))]
pub(crate) struct Book {
    /// Time from the start to the end, such as 90m or 4h
    #[arg(value_name = "DURATION", value_parser = positive_duration)]
    duration: Duration,
    /// Least memory of the GPU, such as 16GiB
    #[arg(long, value_name = "SIZE")]
    vram: Option<ByteSize>,
    /// Book only the GPU of this agent
    #[arg(long, value_name = "NAME")]
    agent: Option<AgentName>,
    /// Book only a GPU whose name contains this text, such as "RTX 4000"
    #[arg(long, value_name = "NAME")]
    gpu: Option<String>,
    /// Book only an agent with this label; may be given several times
    #[arg(long = "label", value_name = "WORD")]
    labels: Vec<String>,
    /// Priority among jobs and bookings; a higher one goes first, but preempts no job
    #[arg(long, value_name = "NUMBER", default_value_t = 0, allow_negative_numbers = true)]
    priority: i32,
    /// Note that only you and admins see
    #[arg(long, value_name = "TEXT")]
    note: Option<String>,
    /// User for whom it counts; only admins can name another [default: you]
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Wait until the booking starts; fail if it is ended before
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    timeout: Timeout,
}

impl Book {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self { duration, vram, agent, gpu, labels, priority, note, user, wait, timeout } = self;
        let client = context.client()?;
        let caller = if client.is_identified() { String::new() } else { own_user() };
        let labels = labels.into_iter().collect();
        let request = BookingRequest {
            user: user.unwrap_or(caller),
            duration_ms: u64::try_from(duration.as_millis()).unwrap_or(u64::MAX),
            priority,
            vram_bytes: vram.unwrap_or_default(),
            agent,
            requirements: Requirements { gpu, labels, ..Requirements::default() },
            note: note.unwrap_or_default(),
        };
        let booking = Bookings(&client).book(&request).await?;
        let showing = Box::pin(show_when_started(&client, booking, wait, &context.output));
        timeout.limit_if(wait, &client, showing).await
    }
}

/// Shows a booking once it has started. Without `waits`, it waits only for an imminent start.
///
/// # Errors
/// The booking has ended before its start.
pub(super) async fn show_when_started(
    client: &Client,
    booking: BookingView,
    waits: bool,
    output: &Output,
) -> Result<(), Failure> {
    let id = booking.id;
    let polling = Box::pin(poll_until_started(client, booking, waits, output));
    let booking =
        if waits { wait(client, Awaited::Booking(id), polling).await? } else { polling.await? };
    if booking.phase == BookingPhase::Ended && booking.started_ms.is_none() {
        let why = booking.end_reason.unwrap_or_default();
        return Err(Failure::new("refused", format!("booking {id} did not start: {why}")));
    }
    output.show(&BookingCard(&booking))
}

async fn poll_until_started(
    client: &Client,
    mut booking: BookingView,
    waits: bool,
    output: &Output,
) -> Result<BookingView, Failure> {
    let id = booking.id;
    let mut polls = 0;
    let mut is_told = false;
    while booking.phase == BookingPhase::Waiting
        && (waits || (polls < POLLS_MAX && is_imminent(&booking)))
    {
        if !is_told && !is_imminent(&booking) {
            is_told = true;
            let why = sanitize_line(booking.waiting.as_deref().unwrap_or_default());
            output.note(&format!("booking {id} waits: {why}"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        polls += 1;
        booking = Bookings(client).get(id).await?;
    }
    Ok(booking)
}

fn is_imminent(booking: &BookingView) -> bool {
    booking.expected_start_ms.is_some_and(|ms| ms <= now_ms() + SOON_MS)
}
