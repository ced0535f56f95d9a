//! Bookings on a fleet with logins.

use fleetune_proto::ErrorCode;
use fleetune_proto::client::REQUEST_ID_HEADER;
use fleetune_proto::client::bookings::Bookings;
use fleetune_shared::booking::{
    BOOKABLE_LABEL, BookingId, BookingPhase, BookingRequest, BookingView,
};
use fleetune_shared::{Offer, Role};

use super::{KEY, Sender};
use crate::agent::{FakeAgent, offer};
use crate::cluster::until;
use crate::rig::{GIB, Rig};

/// Joins an agent whose GPU can be booked.
async fn bookable_desk(rig: &Rig) -> (Sender, FakeAgent) {
    let desk = Sender::agent(rig, "desk", KEY).await;
    let bookable = Offer { labels: [BOOKABLE_LABEL.to_owned()].into(), ..offer(GIB) };
    let agent = FakeAgent::join_by(&desk.client, "desk", (KEY, 0), bookable, &[]).await.unwrap();
    until("the agent is listed", async || rig.client().agents().await.unwrap().pop()).await;
    (desk, agent)
}

#[tokio::test]
async fn a_booking_is_made_once_and_belongs_to_its_user() {
    let rig = Rig::start_secured().await;
    let ann = Sender::user(&rig, "ann", Role::Submitter).await;
    let bob = Sender::user(&rig, "bob", Role::Submitter).await;
    let request =
        BookingRequest { duration_ms: 3_600_000, note: "secret".into(), ..Default::default() };
    let refused = Bookings(&ann.client).book(&request).await.unwrap_err();
    assert!(refused.message.contains("--label bookable"), "{}", refused.message);

    let (_desk, _agent) = bookable_desk(&rig).await;
    let body = serde_json::to_vec(&request).unwrap();
    for _ in 0..2 {
        ann.send("Bookings/Book", &body, &[(REQUEST_ID_HEADER, "again")]).await.rest().await;
    }
    let for_ann = BookingRequest { user: "ann".into(), ..request };
    assert_eq!(Bookings(&bob.client).book(&for_ann).await.unwrap_err().code, ErrorCode::Denied);

    let seen = Bookings(&bob.client).list(true).await.unwrap();
    let [other] = &seen[..] else { panic!("{seen:?}") };
    assert_eq!((other.user.as_str(), other.note.as_str(), other.private), ("ann", "", true));
    let page = bob.send("GET /api/bookings", &[], &[]).await.rest().await;
    let page = String::from_utf8(page).unwrap();
    assert!(page.contains("ann") && !page.contains("secret"), "{page}");
    assert_eq!(Bookings(&ann.client).get(other.id).await.unwrap().note, "secret");

    assert_eq!(Bookings(&bob.client).end(other.id).await.unwrap_err().code, ErrorCode::Denied);
    assert_eq!(Bookings(&ann.client).end(other.id).await.unwrap().phase, BookingPhase::Ended);
    let again = Bookings(&rig.client()).end(other.id).await.unwrap();
    assert_eq!(again.end_reason.as_deref(), Some("ended by ann"));
    assert_eq!(
        Bookings(&ann.client).get(BookingId(2)).await.unwrap_err().code,
        ErrorCode::NotFound
    );
}

async fn booking_for(reader: &Sender) -> Option<BookingView> {
    reader.client.agents().await.unwrap().remove(0).booking
}

#[tokio::test]
async fn users_see_who_has_booked_a_gpu_and_its_agent_does_not() {
    let rig = Rig::start_secured().await;
    let ann = Sender::user(&rig, "ann", Role::Submitter).await;
    let vic = Sender::user(&rig, "vic", Role::Viewer).await;
    let (desk, _agent) = bookable_desk(&rig).await;
    let request = BookingRequest { duration_ms: 3_600_000, ..Default::default() };
    Bookings(&ann.client).book(&request).await.unwrap();
    until("the GPU is booked", async || booking_for(&vic).await).await;

    let reply = desk.client.pause(&"desk".parse().unwrap(), false).await.unwrap();
    assert_eq!(reply.booking, None);
    assert_eq!(booking_for(&vic).await.unwrap().user, "ann");
}
