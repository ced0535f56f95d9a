//! `fleetune booking list`.

use clap::Args;

use crate::Failure;
use crate::context::Context;
use crate::output::BookingList;

/// List the active and the waiting bookings of GPUs.
#[derive(Debug, Args)]
pub(crate) struct Bookings {
    /// Also list those that have ended, the latest first
    #[arg(long)]
    all: bool,
}

impl Bookings {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client()?;
        let bookings = fleetune_proto::internal::Bookings(&client).list(self.all).await?;
        context.output.show(&BookingList(&bookings))
    }
}
