//! Bookings of whole GPUs.

use fleetune_shared::booking::{BookingPhase, BookingView};
use fleetune_shared::{AgentName, format_duration};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::limits::user_label;
use super::{Section, Show, Style, Table, iso, local_time, sanitize_line, to_json};

/// One booking, with what its user has to do.
pub(crate) struct BookingCard<'a>(pub(crate) &'a BookingView);

/// Table of bookings.
pub(crate) struct BookingList<'a>(pub(crate) &'a [BookingView]);

/// Returns the agent of a booking; empty before its start.
fn agent(booking: &BookingView) -> String {
    booking.agent.as_ref().map(ToString::to_string).unwrap_or_default()
}

/// Returns why a booking waits or has ended; empty for an active one.
fn reason(booking: &BookingView) -> String {
    sanitize_line(booking.waiting.as_deref().or(booking.end_reason.as_deref()).unwrap_or_default())
}

/// Returns "booking 3 of ann until 2026-03-01 18:00:00 UTC" for an active one.
pub(crate) fn booking_line(booking: &BookingView) -> String {
    let until = booking.end_ms.map(|ms| format!(" until {}", local_time(ms))).unwrap_or_default();
    format!("booking {} of {}{until}", booking.id, user_label(&booking.user))
}

impl BookingCard<'_> {
    /// Returns the next steps of the booking's user.
    fn advice(&self) -> Vec<String> {
        let BookingView { id, phase, location, started_ms, .. } = self.0;
        match phase {
            BookingPhase::Waiting => {
                vec![format!("`fleetune booking show {id}` names the machine once it has started.")]
            }
            BookingPhase::Active => {
                let mut lines = match location.as_ref().map(|it| (&it.host, &it.device)) {
                    Some((host, Some(device))) => vec![
                        format!(
                            "Log in to {host} with your own account, and run your programs after:"
                        ),
                        format!("  export CUDA_VISIBLE_DEVICES={device}"),
                    ],
                    Some((host, None)) => vec![format!(
                        "Log in to {host} with your own account. Its CPU stands in for this GPU."
                    )],
                    None => vec![
                        "The agent has not reported its machine and device; ask its owner."
                            .to_owned(),
                    ],
                };
                let granted_ms =
                    self.0.end_ms.zip(*started_ms).map(|(end, start)| end.saturating_sub(start));
                if let Some(ms) = granted_ms.filter(|ms| *ms < self.0.duration_ms) {
                    lines.push(format!(
                        "The owner's hours or your limit end it after {}.",
                        format_duration(ms)
                    ));
                }
                lines.push(format!(
                    "Fleetune kills nothing: stop your programs by the end. `fleetune booking cancel {id}` ends it sooner."
                ));
                lines
            }
            BookingPhase::Ended if started_ms.is_some() => {
                vec!["Fleetune kills nothing: stop the programs that still use the GPU.".to_owned()]
            }
            BookingPhase::Ended => Vec::new(),
        }
    }
}

impl Show for BookingCard<'_> {
    fn table(&self, _: Style) -> String {
        let it = self.0;
        let gpu =
            it.gpu.as_ref().zip(it.vram_bytes).map(|(name, bytes)| format!("{name}, {bytes}"));
        let time = |ms: Option<u64>| ms.map(local_time).unwrap_or_default();
        let start = it.expected_start_ms.map(|ms| format!("to start by {}", local_time(ms)));
        let fields = [
            ("user", user_label(&it.user)),
            ("duration", format_duration(it.duration_ms)),
            ("reason", reason(it)),
            ("expected", start.unwrap_or_default()),
            ("agent", agent(it)),
            ("GPU", sanitize_line(&gpu.unwrap_or_default())),
            ("start", time(it.started_ms)),
            ("end", time(it.end_ms)),
            ("note", sanitize_line(&it.note)),
        ];
        let mut lines = vec![format!("booking {}: {}", it.id, it.phase.as_str())];
        let fields = fields.iter().filter(|(_, text)| !text.is_empty());
        lines.extend(fields.map(|(name, text)| format!("  {name:<10}{text}")));
        if !it.private {
            lines.extend(self.advice().into_iter().map(|line| sanitize_line(&line)));
        }
        lines.join("\n")
    }

    fn json(&self) -> Value {
        let it = self.0;
        to_json(&BookingJson {
            id: it.id.0,
            user: &it.user,
            phase: it.phase.as_str(),
            priority: it.priority,
            hours: it.duration_ms as f64 / 3.6e6,
            requested: iso(it.requested_ms),
            waiting: it.waiting.as_deref(),
            expected_start: it.expected_start_ms.map(iso),
            started: it.started_ms.map(iso),
            end: it.end_ms.map(iso),
            end_reason: it.end_reason.as_deref(),
            agent: it.agent.as_ref(),
            gpu: it.gpu.as_deref(),
            vram_bytes: it.vram_bytes.map(|bytes| bytes.0),
            host: it.location.as_ref().map(|place| place.host.as_str()),
            device: it.location.as_ref().and_then(|place| place.device.as_deref()),
            note: &it.note,
            private: it.private,
        })
    }

    fn quiet(&self) -> String {
        self.0.id.to_string()
    }
}

impl Show for BookingList<'_> {
    fn table(&self, style: Style) -> String {
        let columns = [">id", "user", "phase", "agent", ">duration", "?end", "??note", "?reason"];
        let mut table = Table::new(style, &columns);
        for booking in self.0 {
            table.row([
                booking.id.to_string().into(),
                user_label(&booking.user).into(),
                booking.phase.as_str().into(),
                agent(booking).into(),
                format_duration(booking.duration_ms).into(),
                booking.end_ms.map(local_time).unwrap_or_default().into(),
                sanitize_line(&booking.note).into(),
                reason(booking).into(),
            ]);
        }
        table.text("no bookings; `fleetune book 2h` books a GPU")
    }

    fn json(&self) -> Value {
        self.0.iter().map(|booking| BookingCard(booking).json()).collect()
    }

    fn quiet(&self) -> String {
        Vec::from_iter(self.0.iter().map(|booking| booking.id.to_string())).join("\n")
    }
}

pub(crate) const BOOKINGS: Section = Section::of::<BookingJson<'_>>("## Bookings");

/// `book`, `booking show` and `booking cancel` print one object, and `booking list` a list of them.
#[derive(Serialize, JsonSchema)]
struct BookingJson<'a> {
    /// `id`, `user`, `priority`, `hours`, `requested`: Its number, and who asked for what and when.
    id: u64,
    user: &'a str,
    /// `waiting`, `active` or `ended`.
    phase: &'a str,
    priority: i32,
    hours: f64,
    requested: String,
    /// `waiting`, `expected_start`: Why it waits, and the forecast of its start.
    waiting: Option<&'a str>,
    expected_start: Option<String>,
    /// `started`, `end`: Its start, and the time at which it will end or has ended.
    started: Option<String>,
    end: Option<String>,
    /// Why it has ended.
    end_reason: Option<&'a str>,
    /// `agent`, `gpu`, `vram_bytes`: The agent, and the name and memory of its GPU.
    agent: Option<&'a AgentName>,
    gpu: Option<&'a str>,
    vram_bytes: Option<u64>,
    /// `host`, `device`: The machine, and the value for `CUDA_VISIBLE_DEVICES`. A declared GPU has
    /// no device.
    host: Option<&'a str>,
    device: Option<&'a str>,
    /// Its user's note.
    note: &'a str,
    /// Whether it is another user's, so that `host`, `device` and `note` are empty.
    private: bool,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_booking_that_the_owners_hours_shorten_says_so() {
        for (end_ms, is_short) in [(3_600_000, true), (7_200_000, false)] {
            let view = json!({"id": 4, "user": "ann", "phase": "active", "priority": 0,
                "duration_ms": 7_200_000, "requested_ms": 0, "started_ms": 0, "end_ms": end_ms,
                "note": "", "private": false});
            let view: BookingView = serde_json::from_value(view).unwrap();
            let advice = BookingCard(&view).advice();
            let told = advice.iter().map(String::as_str).find(|it| it.contains("hours"));
            assert_eq!(
                told,
                is_short.then_some("The owner's hours or your limit end it after 1 h.")
            );
        }
    }

    #[test]
    fn the_forecast_of_a_waiting_booking_is_shown_as_a_latest_start() {
        let view = json!({"id": 4, "user": "ann", "phase": "waiting", "priority": 0,
            "duration_ms": 40_000, "requested_ms": 0, "expected_start_ms": 3_600_000,
            "note": "", "private": false});
        let view: BookingView = serde_json::from_value(view).unwrap();
        let card = BookingCard(&view).table(Style::PLAIN);
        let line = format!("  expected  to start by {}\n", local_time(3_600_000));
        assert!(card.contains(&line), "{card}");
    }
}
