//! `fleetune token`: access of users and agents to a fleet.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use fleetune_loopback::{can_tell_accounts, names_loopback};
use fleetune_proto::Client;
use fleetune_proto::client::{Identities, host_and_port};
use fleetune_proto::tls::Token as Secret;
use fleetune_shared::{AgentName, Role, UserName};
use nix::ifaddrs::getifaddrs;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::Failure;
use crate::commands::options::duration::positive_duration;
use crate::context::Context;
use crate::output::{Show, Style, Table, seconds, to_json};

/// Admit users and agents to a fleet, or revoke their access.
///
/// On loopback, the account that started the coordinator needs no token, and nor does root. Other
/// accounts and proxies do.
#[derive(Debug, Subcommand)]
pub(crate) enum Token {
    /// Print the line with which an agent or a coordinator joins, or with which a user logs in
    Create(Create),
    /// List the users and agents that have access
    List,
    /// Revoke the access of a user or an agent at once
    Revoke(Revoke),
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("who").required(true)))]
pub(crate) struct Create {
    /// Admit an agent
    #[arg(long, group = "who")]
    agent: bool,
    /// Admit a further coordinator; it gets all data of the fleet, and the key of its authority
    #[arg(long, group = "who", conflicts_with_all = ["uses", "role"])]
    member: bool,
    /// Admit this user; an earlier token of the same user stops working
    #[arg(long, value_name = "NAME", group = "who")]
    user: Option<UserName>,
    /// Number of machines that can join with the token
    #[arg(long, value_name = "COUNT", default_value_t = 1, conflicts_with = "user", value_parser = clap::value_parser!(u32).range(1..))]
    uses: u32,
    /// Time within which the agent or coordinator must join, such as 15m or 2h
    #[arg(long, value_name = "TIME", default_value = "15m", conflicts_with = "user", value_parser = positive_duration)]
    valid: Duration,
    /// Role of the user: viewer, submitter or admin [default: the present one, or submitter]
    #[arg(long, conflicts_with = "agent")]
    role: Option<Role>,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("whom").required(true)))]
pub(crate) struct Revoke {
    /// Name of an agent; its jobs return to the queue, and the join token that it used expires; a temporary
    /// agent is revoked with all others that have its key
    #[arg(long, value_name = "NAME", group = "whom")]
    agent: Option<AgentName>,
    /// Name of a user; the user's jobs continue, and agents that they have started keep their access
    #[arg(long, value_name = "NAME", group = "whom")]
    user: Option<UserName>,
}

impl Token {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client()?;
        match self {
            Self::Create(Create { user: Some(name), role, .. }) => {
                let users = client.identities().await?.users;
                let present = users.into_iter().find(|(user, _)| *user == name).map(|it| it.1);
                let role = role.or(present).unwrap_or(Role::Submitter);
                let token = client.create_user(&name, role).await?;
                context.output.note(&format!(
                    "{name} ({role}) runs this line once on each of their machines:"
                ));
                show_token(context, &client, "login", &token, None).await
            }
            Self::Create(Create { member: true, valid, .. }) => {
                let (token, valid) = client.create_member_token(valid).await?;
                context.output.note(&format!(
                    "run this line on the machine of the new coordinator; it works once, within {}:",
                    seconds(valid.as_secs_f64())
                ));
                let command = "coordinator --listen 0.0.0.0:7070 --join";
                show_token(context, &client, command, &token, Some(valid)).await
            }
            Self::Create(Create { valid, uses, .. }) => {
                let (token, valid) = client.create_join_token(uses, Some(valid)).await?;
                let count = if uses == 1 { "once".into() } else { format!("{uses} times") };
                context.output.note(&format!(
                    "run this line on the machine with the GPU; it works {count}, within {}:",
                    seconds(valid.as_secs_f64())
                ));
                show_token(context, &client, "agent --join", &token, Some(valid)).await
            }
            Self::List => context.output.show(&IdentityList(client.identities().await?)),
            Self::Revoke(Revoke { agent, user }) => {
                if let Some(name) = &user {
                    client.revoke_user(name).await?;
                    context.output.note(&format!(
                        "agents that {name} has started, such as Slurm allocations, keep their access; \
                         `fleetune token list` names all agents, and `fleetune token revoke --agent NAME` \
                         revokes one"
                    ));
                }
                if let Some(name) = &agent {
                    client.revoke_agent(name).await?;
                }
                let (user, agent) = (user.map(|it| it.to_string()), agent.map(|it| it.to_string()));
                let json = to_json(&TokenJson::Revoked { user, agent });
                context.output.done("access revoked", json)
            }
        }
    }
}

/// Returns the addresses of all coordinators for the holder of a token, with commas.
async fn addresses_for_others(client: &Client) -> Result<String, Failure> {
    let view = client.members().await?;
    if view.members.iter().all(|member| listens_on_loopback(&member.address)) {
        let addresses = view.members.iter().map(|member| host_and_port(&member.address));
        return Ok(addresses.collect::<Vec<_>>().join(","));
    }
    let mut members = client.member_addresses();
    if members.is_empty() {
        members.push(client.address().into());
    }
    Ok(members.iter().map(|address| address_for_others(address)).collect::<Vec<_>>().join(","))
}

/// Returns whether a member with this URL listens on loopback alone. It uses TLS there only if the
/// system cannot tell accounts.
fn listens_on_loopback(url: &str) -> bool {
    url.starts_with("http://") || (names_loopback(host_and_port(url)) && !can_tell_accounts())
}

/// Returns a coordinator's address for other machines. An admin on the coordinator's machine
/// reaches it by a loopback address, which is replaced by the address of the default route.
fn address_for_others(address: &str) -> String {
    let address = address.trim_start_matches("https://").trim_end_matches('/');
    let Ok(socket) = address.parse::<SocketAddr>() else { return address.to_owned() };
    if !socket.ip().is_loopback() {
        return address.to_owned();
    }
    let host = own_address().map(|ip| ip.to_string());
    let host = host.unwrap_or_else(|| hostname::get().unwrap_or_default().to_string_lossy().into());
    format!("{host}:{}", socket.port())
}

/// Returns this machine's address on the default route, or without one that of its first network.
/// Sends no packet.
fn own_address() -> Option<IpAddr> {
    let routed = || {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
        // An address reserved for documentation (RFC 5737).
        socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9)).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    let first = || {
        let addresses = getifaddrs().ok()?.filter_map(|interface| interface.address);
        let mut addresses = addresses.filter_map(|address| Some(address.as_sockaddr_in()?.ip()));
        addresses.find(|address| !address.is_loopback()).map(IpAddr::V4)
    };
    routed().or_else(first)
}

/// Prints a new token in the line that its receiver runs: `command`, the fleet's addresses and the token.
async fn show_token(
    context: &Context,
    client: &Client,
    command: &str,
    token: &Secret,
    valid: Option<Duration>,
) -> Result<(), Failure> {
    let token = token.to_string();
    let line =
        format!("fleetune {command} {} --token {token}", addresses_for_others(client).await?);
    let valid_seconds = valid.map(|valid| valid.as_secs());
    let json = || to_json(&TokenJson::Created { token: &token, command: &line, valid_seconds });
    context.output.result(&line, &token, json)
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum TokenJson<'a> {
    /// `token`, `command`, `valid_seconds`: From `token create`, the token, the command that uses
    /// it, and how long it is valid.
    Created { token: &'a str, command: &'a str, valid_seconds: Option<u64> },
    /// `users.name`, `users.role`, `agents`: From `token list`, who has access.
    Listed { users: Vec<UserJson>, agents: Vec<String> },
    /// `user`, `agent`: From `token revoke`, who has lost access. One of the two is `null`.
    Revoked { user: Option<String>, agent: Option<String> },
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct UserJson {
    name: String,
    #[schemars(with = "Value")]
    role: Role,
}

struct IdentityList(Identities);

impl Show for IdentityList {
    fn table(&self, style: Style) -> String {
        let mut table = Table::new(style, &["name", "access"]);
        for (name, role) in &self.0.users {
            table.row([name.to_string().into(), role.as_str().into()]);
        }
        for agent in &self.0.agents {
            table.row([agent.to_string().into(), "agent".into()]);
        }
        table.text("no user or agent has access")
    }

    fn json(&self) -> Value {
        let user =
            |(name, role): &(UserName, Role)| UserJson { name: name.to_string(), role: *role };
        let users = self.0.users.iter().map(user).collect();
        let agents = self.0.agents.iter().map(ToString::to_string).collect();
        to_json(&TokenJson::Listed { users, agents })
    }

    fn quiet(&self) -> String {
        let users = self.0.users.iter().map(|(name, _)| name.to_string());
        users.chain(self.0.agents.iter().map(ToString::to_string)).collect::<Vec<_>>().join("\n")
    }
}
