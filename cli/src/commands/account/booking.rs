//! `fleetune booking …`.

use clap::Subcommand;
use fleetune_proto::internal::Bookings;
use fleetune_shared::internal::BookingId;

use crate::Failure;
use crate::context::Context;
use crate::output::BookingCard;

/// Show or end a booking of a GPU.
#[derive(Debug, Subcommand)]
pub(crate) enum Booking {
    /// Show the machine, the device and the end of a booking, or why it waits or has ended.
    Show {
        /// Number of the booking
        #[arg(value_name = "BOOKING")]
        id: u64,
    },
    /// End a booking, so that its GPU takes jobs again.
    ///
    /// Its user and admins can do this. Programs on the GPU keep running, and count as those of
    /// its owner until you stop them.
    End {
        /// Number of the booking
        #[arg(value_name = "BOOKING")]
        id: u64,
    },
}

impl Booking {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client()?;
        let booking = match self {
            Self::Show { id } => Bookings(&client).get(BookingId(id)).await?,
            Self::End { id } => Bookings(&client).end(BookingId(id)).await?,
        };
        context.output.show(&BookingCard(&booking))
    }
}
