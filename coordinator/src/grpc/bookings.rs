//! Requests about bookings of whole GPUs.

use std::sync::Arc;

use fleetune_proto::convert::json::{from_json, to_json};
use fleetune_proto::v1::{self, bookings_server};
use fleetune_shared::booking::BookingId;

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::requests::{Caller, bookings, views};

pub(super) struct Bookings(pub(super) Arc<Coordinator>);

service!(bookings_server::Bookings for Bookings {
    book(v1::Json) -> v1::Json;
    list(v1::Json) -> v1::Json;
    get(v1::Json) -> v1::Json;
    end(v1::Json) -> v1::Json;
});

impl Bookings {
    async fn book(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let id = bookings::book(&self.0, &call.caller, from_json(&call.request)?).await?;
        self.view(&call.caller, id).await
    }

    async fn list(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let with_ended: bool = from_json(&call.request)?;
        let list = views::read(&self.0, &call.caller, move |it| bookings::list(it, with_ended));
        Ok(to_json(&list.await?))
    }

    async fn get(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let id: BookingId = from_json(&call.request)?;
        self.view(&call.caller, id).await
    }

    async fn end(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let id: BookingId = from_json(&call.request)?;
        bookings::end(&self.0, &call.caller, id).await?;
        self.view(&call.caller, id).await
    }

    async fn view(&self, caller: &Caller, id: BookingId) -> Reply<v1::Json> {
        let view = views::read(&self.0, caller, move |it| bookings::one(it, id)).await??;
        Ok(to_json(&view))
    }
}
