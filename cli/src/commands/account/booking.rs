//! `fleetune booking …`.

use clap::{Args, Subcommand};
use fleetune_proto::client::bookings::Bookings;
use fleetune_shared::booking::BookingId;

use super::book::show_when_started;
use crate::Failure;
use crate::commands::options::timeout::Timeout;
use crate::context::Context;
use crate::output::BookingCard;

/// List, show, wait for or cancel bookings of GPUs.
#[derive(Debug, Subcommand)]
pub(crate) enum Booking {
    List(super::bookings::Bookings),
    /// Show the machine, the device and the end of a booking, or why it waits or has ended.
    Show(BookingArg),
    /// Wait until a booking starts; exit with an error if it is cancelled before.
    Wait {
        /// Number of the booking
        #[arg(value_name = "BOOKING")]
        id: u64,
        #[command(flatten)]
        timeout: Timeout,
    },
    /// End a booking, so that its GPU takes jobs again.
    ///
    /// Its user and admins can do this. Programs on the GPU keep running, and count as those of
    /// its owner until you stop them.
    #[command(alias = "stop")]
    Cancel(BookingArg),
}

#[derive(Debug, Args)]
pub(crate) struct BookingArg {
    /// Number of the booking
    #[arg(value_name = "BOOKING")]
    id: u64,
}

impl Booking {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let booking = match self {
            Self::List(list) => return list.run(context).await,
            Self::Wait { id, timeout } => {
                let client = context.client()?;
                let wait = Box::pin(async {
                    let booking = Bookings(&client).get(BookingId(id)).await?;
                    show_when_started(&client, booking, true, &context.output).await
                });
                return timeout.limit(&client, wait).await;
            }
            Self::Show(BookingArg { id }) => {
                Bookings(&context.client()?).get(BookingId(id)).await?
            }
            Self::Cancel(BookingArg { id }) => {
                Bookings(&context.client()?).end(BookingId(id)).await?
            }
        };
        context.output.show(&BookingCard(&booking))
    }
}
