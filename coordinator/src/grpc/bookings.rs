//! Requests about bookings of whole GPUs.

use std::sync::Arc;

use fleetune_proto::routes;
use fleetune_shared::booking::{BookingId, BookingRequest, BookingView};

use super::json_routes::JsonRoutes;
use super::service::{Call, Reply};
use crate::coordinator::Coordinator;
use crate::requests::{Caller, bookings, views};

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server
        .unary(routes::BOOK, book)
        .unary(routes::LIST_BOOKINGS, list)
        .unary(routes::GET_BOOKING, get)
        .unary(routes::END_BOOKING, end)
}

async fn book(coordinator: Arc<Coordinator>, call: Call<BookingRequest>) -> Reply<BookingView> {
    let id = bookings::book(&coordinator, &call.caller, call.request).await?;
    view(&coordinator, &call.caller, id).await
}

async fn list(coordinator: Arc<Coordinator>, call: Call<bool>) -> Reply<Vec<BookingView>> {
    let with_ended = call.request;
    views::read(&coordinator, &call.caller, move |it| bookings::list(it, with_ended)).await
}

async fn get(coordinator: Arc<Coordinator>, call: Call<BookingId>) -> Reply<BookingView> {
    view(&coordinator, &call.caller, call.request).await
}

async fn end(coordinator: Arc<Coordinator>, call: Call<BookingId>) -> Reply<BookingView> {
    bookings::end(&coordinator, &call.caller, call.request).await?;
    view(&coordinator, &call.caller, call.request).await
}

async fn view(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    id: BookingId,
) -> Reply<BookingView> {
    views::read(coordinator, caller, move |it| bookings::one(it, id)).await?
}
