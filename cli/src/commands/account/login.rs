//! `fleetune login` and `fleetune logout`.

use std::fs;

use clap::Args;
use fleetune_agent::create_private;
use fleetune_proto::tls::{Token, TokenKind};
use fleetune_proto::{Client, Login as StoredLogin};
use serde_json::json;

use crate::Failure;
use crate::context::Context;
use crate::fleet::{config_folder, if_present};

/// Log in to a fleet of another machine or account.
///
/// The fleet becomes your default, so later commands use its coordinator without further options.
#[derive(Debug, Args)]
pub(crate) struct Login {
    /// Address of the coordinator, such as gpu-box:7070, or several with commas
    ///
    /// One address of a fleet is enough, here and for --coordinator and `agent --join`. Every reply
    /// names all its coordinators, and they are kept in `coordinators.json`, which is in
    /// `~/.config/fleetune` or in an agent's data folder. If you give an address that was never
    /// known as this fleet's, only that address is asked.
    ///
    /// A command or an agent first asks the last known leader, and after 0.3 s all other members.
    /// It leaves a member that is frozen or cut off after about 3 s, once another one responds. If
    /// no member has a leader, a command fails after about 20 s, or after a minute if it had a
    /// response before. A command that waits for work then keeps trying for 15 minutes.
    ///
    /// If a recovered fleet, or with TLS a restored one, responds at a member's address, it is used
    /// with a warning, unless a leader of the known fleet responds within 6 s. Any other fleet at a
    /// member's address is skipped. On loopback, that fleet is used if you named the address and no
    /// member is left.
    address: String,
    /// Token from `fleetune token create --user NAME`
    #[arg(long, env = "FLEETUNE_TOKEN", hide_env_values = true)]
    token: Token,
}

/// Remove the login
#[derive(Debug, Args)]
pub(crate) struct Logout {}

impl Login {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        if self.token.kind == TokenKind::Agent {
            return Err(Failure::usage("this token admits an agent, not a user")
                .hint("start the agent with `fleetune agent --join ADDRESS --token TOKEN`"));
        }
        if self.token.kind == TokenKind::Coordinator {
            return Err(Failure::usage("this token admits a coordinator, not a user")
                .hint("start it with `fleetune coordinator --join ADDRESS --token TOKEN`"));
        }
        let client = Client::connect_with(&self.address, self.token.clone().into())?;
        let address = client.addresses().join(",");
        let (name, role) = context.remembering(client).who_am_i().await?;
        let login = StoredLogin { address, token: self.token };
        let folder = config_folder()?;
        let path = StoredLogin::path_in(&folder);
        let written = create_private(&folder).and_then(|()| login.write(&path));
        written.map_err(|error| Failure::io(&path, &error))?;
        let text = format!("logged in to {} as {name} ({role})", login.address);
        let json = || json!({"coordinator": login.address, "user": name, "role": role});
        context.output.result(&text, &name, json)
    }
}

impl Logout {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let path = StoredLogin::path_in(&config_folder()?);
        match if_present(&path, fs::remove_file(&path))? {
            Some(()) => context.output.note("logged out"),
            None => context.output.note("there was no login"),
        }
        Ok(())
    }
}
