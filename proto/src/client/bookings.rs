//! Requests about bookings of whole GPUs.

use fleetune_shared::booking::{BookingId, BookingRequest, BookingView};

use super::{Client, ClientError};
use crate::routes;

/// A client's requests about bookings.
#[derive(Clone, Copy)]
pub struct Bookings<'a>(pub &'a Client);

impl Bookings<'_> {
    /// Asks for a GPU, once in spite of retries. The booking may still wait.
    ///
    /// # Errors
    /// Any [`ClientError`], also if no GPU could ever meet the request.
    pub async fn book(self, request: &BookingRequest) -> Result<BookingView, ClientError> {
        self.0.ask(routes::BOOK, request).await
    }

    /// Returns the open bookings, and then the ended ones if `with_ended`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn list(self, with_ended: bool) -> Result<Vec<BookingView>, ClientError> {
        self.0.ask(routes::LIST_BOOKINGS, &with_ended).await
    }

    /// Returns a booking.
    ///
    /// # Errors
    /// Any [`ClientError`], also if it does not exist.
    pub async fn get(self, id: BookingId) -> Result<BookingView, ClientError> {
        self.0.ask(routes::GET_BOOKING, &id).await
    }

    /// Ends a booking. One that has ended does not change.
    ///
    /// # Errors
    /// Any [`ClientError`], also if it is another user's.
    pub async fn end(self, id: BookingId) -> Result<BookingView, ClientError> {
        self.0.ask(routes::END_BOOKING, &id).await
    }
}
