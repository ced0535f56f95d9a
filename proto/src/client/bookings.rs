//! Requests about bookings of whole GPUs.

use fleetune_shared::booking::{BookingId, BookingRequest, BookingView};

use super::{Client, ClientError, REPLY_BYTES_MAX, Transport};
use crate::convert::json::{from_json, to_json};
use crate::v1::bookings_client::BookingsClient;

/// A client's requests about bookings.
#[derive(Clone, Copy)]
pub struct Bookings<'a>(pub &'a Client);

impl Bookings<'_> {
    /// Asks for a GPU, once in spite of retries. The booking may still wait.
    ///
    /// # Errors
    /// Any [`ClientError`], also if no GPU could ever meet the request.
    pub async fn book(self, request: &BookingRequest) -> Result<BookingView, ClientError> {
        let ask = || async { self.service().book(to_json(request)).await };
        Ok(from_json(&self.0.call_with_retry(ask).await?)?)
    }

    /// Returns the open bookings, and then the ended ones if `with_ended`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn list(self, with_ended: bool) -> Result<Vec<BookingView>, ClientError> {
        let ask = || async { self.service().list(to_json(&with_ended)).await };
        Ok(from_json(&self.0.call_with_retry(ask).await?)?)
    }

    /// Returns a booking.
    ///
    /// # Errors
    /// Any [`ClientError`], also if it does not exist.
    pub async fn get(self, id: BookingId) -> Result<BookingView, ClientError> {
        let ask = || async { self.service().get(to_json(&id)).await };
        Ok(from_json(&self.0.call_with_retry(ask).await?)?)
    }

    /// Ends a booking. One that has ended does not change.
    ///
    /// # Errors
    /// Any [`ClientError`], also if it is another user's.
    pub async fn end(self, id: BookingId) -> Result<BookingView, ClientError> {
        let ask = || async { self.service().end(to_json(&id)).await };
        Ok(from_json(&self.0.call_with_retry(ask).await?)?)
    }

    fn service(self) -> BookingsClient<Transport> {
        BookingsClient::new(self.0.transport()).max_decoding_message_size(REPLY_BYTES_MAX)
    }
}
