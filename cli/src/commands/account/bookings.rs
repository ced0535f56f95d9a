//! `fleetune booking list`.

use clap::Args;

use crate::Failure;
use crate::commands::options::user::UserFilter;
use crate::context::Context;
use crate::output::BookingList;

/// List the active and the waiting bookings of GPUs.
#[derive(Debug, Args)]
pub(crate) struct Bookings {
    /// Also list those that have ended, the latest first
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    user: UserFilter,
}

impl Bookings {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client()?;
        let user = self.user.name(&client).await?;
        let mut bookings =
            fleetune_proto::client::bookings::Bookings(&client).list(self.all).await?;
        bookings.retain(|booking| user.as_ref().is_none_or(|user| *user == booking.user));
        context.output.show_list(&BookingList(&bookings), user.is_some() && bookings.is_empty())
    }
}
