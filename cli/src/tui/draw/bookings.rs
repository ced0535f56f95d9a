//! Table of bookings.

use fleetune_shared::booking::{BookingPhase, BookingView};
use fleetune_shared::format_duration;
use ratatui::text::Line;

use super::table::{Column, Table};
use super::text::or_dash;
use super::{at, short_time, time_of};
use crate::output::sanitize_line;
use crate::tui::top::Top;

const COLUMNS: [Column; 6] = [
    Column::whole("BOOKINGS", 0),
    Column::text("USER", 8, 0),
    Column::text("GPU", 14, 1),
    Column::number("FOR", 2),
    Column::text("NOTE", 12, 3),
    Column::text("STATE", 24, 0),
];

pub(super) fn table<'a>(top: &'a Top, bookings: &'a [&'a BookingView]) -> Table<'a> {
    Table::new(&COLUMNS, bookings.len(), move |row| cells(top, bookings[row]))
}

fn cells(top: &Top, booking: &BookingView) -> [Line<'static>; 6] {
    [
        booking.id.to_string().into(),
        sanitize_line(&booking.user).into(),
        or_dash(booking.agent.as_ref().map(ToString::to_string)),
        format_duration(booking.duration_ms).into(),
        sanitize_line(&booking.note).into(),
        description(top, booking).into(),
    ]
}

/// Says when a booking ends, or when it starts and why it waits.
pub(super) fn description(top: &Top, booking: &BookingView) -> String {
    match (booking.phase, booking.end_ms) {
        (BookingPhase::Active, Some(end)) => {
            let left = short_time(end.saturating_sub(top.now_ms));
            format!("until {}, {left} left", time_of(end, top.now_ms))
        }
        (phase, _) => {
            let start =
                booking.expected_start_ms.map(|it| format!("starts {}", at(it, top.now_ms)));
            let start = start.unwrap_or_else(|| phase.as_str().to_owned());
            let why = booking.waiting.as_deref().map(|why| format!(": {}", sanitize_line(why)));
            format!("{start}{}", why.unwrap_or_default())
        }
    }
}
