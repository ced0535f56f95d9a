//! Bookings of whole GPUs: requests of users, and views for one caller.

use fleetune_scheduler::state::bookings::booking::{Booking, BookingChange, BookingEnding};
use fleetune_scheduler::state::bookings::rules::admit_booking;
use fleetune_scheduler::state::{Command, State};
use fleetune_shared::booking::{BookingId, BookingRequest, BookingView};

use super::admission::owner_of;
use super::caller::Caller;
use super::once;
use super::views::Views;
use crate::coordinator::Coordinator;
use crate::error::Error;

/// Maximum size of a request as JSON. The state keeps it.
const REQUEST_BYTES_MAX: usize = 8 << 10;

/// Adds a waiting booking, unless an earlier attempt of the request has done so.
pub(crate) async fn book(
    coordinator: &Coordinator,
    caller: &Caller,
    asked: BookingRequest,
) -> Result<BookingId, Error> {
    let asked = BookingRequest { user: owner_of(caller, asked.user)?, ..asked };
    let request_id = caller.request_id();
    let made = || coordinator.state(|state| Some(state.booking_of_request(&request_id)?.id));
    coordinator.node.read_barrier().await?;
    if made().is_none() {
        coordinator.state(|state| admit_booking(state, &asked)).map_err(Error::Invalid)?;
        let bytes = serde_json::json!(asked).to_string().len();
        if bytes > REQUEST_BYTES_MAX {
            let why =
                format!("the request has {bytes} bytes, expected at most {REQUEST_BYTES_MAX}");
            return Err(Error::Invalid(why));
        }
        let change = BookingChange::Request { request_id: request_id.clone(), asked: asked.into() };
        once::propose(coordinator, caller, Command::Booking(change)).await?;
    }
    let id =
        made().ok_or_else(|| Error::Unready("this request's booking ended long ago".into()))?;
    caller.set_subject(format!("booking {id}"));
    Ok(id)
}

/// Ends a booking for its user or an admin. One that has ended does not change.
pub(crate) async fn end(
    coordinator: &Coordinator,
    caller: &Caller,
    id: BookingId,
) -> Result<(), Error> {
    let name = format!("booking {id}");
    caller.set_subject(&name);
    coordinator.node.read_barrier().await?;
    coordinator.state(|state| caller.require_own(&find(state, id)?.asked.user, &name, "end it"))?;
    let ending = BookingEnding::EndedBy(caller.user().map(ToString::to_string).unwrap_or_default());
    let change = BookingChange::End { booking: id, ending };
    once::propose(coordinator, caller, Command::Booking(change)).await
}

/// Returns the active bookings, the waiting ones, and then the ended ones if `with_ended`.
pub(crate) fn list(views: &Views<'_>, with_ended: bool) -> Vec<BookingView> {
    let state = views.state();
    if with_ended {
        views.bookings(state.all_bookings())
    } else {
        views.bookings(state.open_bookings())
    }
}

/// Returns one booking.
pub(crate) fn one(views: &Views<'_>, id: BookingId) -> Result<BookingView, Error> {
    Ok(views.bookings([find(views.state(), id)?]).swap_remove(0))
}

fn find(state: &State, id: BookingId) -> Result<&Booking, Error> {
    state.booking(id).ok_or_else(|| {
        Error::Unready(format!(
            "booking {id} does not exist or is no longer kept; `fleetune booking list --all` lists the others"
        ))
    })
}
