//! `fleetune agent show` and `fleetune agent history`.

use clap::{Args, ValueEnum};
use fleetune_proto::client::agent_histories::agent_histories;
use fleetune_shared::AgentName;
use fleetune_shared::agent_history::AgentHistoryQuery;

use crate::Failure;
use crate::commands::remove::cutoff;
use crate::context::Context;
use crate::output::{AgentCard, AgentHours, AgentList, now_ms};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Period {
    Day,
    Week,
}

#[derive(Debug, Args)]
pub(super) struct ShowAgent {
    /// The agent's name
    name: AgentName,
    /// First day: a date such as 2026-03-01, or an age such as 7d
    #[arg(long, value_name = "DATE|AGE", default_value = "14d", value_parser = time)]
    since: u64,
    /// Period of a row; older days are stored only by week
    #[arg(long, default_value = "day")]
    by: Period,
}

#[derive(Debug, Args)]
pub(super) struct ListHours {
    /// Only this agent, by day, as `agent show` prints it
    name: Option<AgentName>,
    /// First day: a date such as 2026-03-01, or an age such as 7d
    #[arg(long, value_name = "DATE|AGE", default_value = "30d", value_parser = time)]
    since: u64,
}

fn time(text: &str) -> Result<u64, String> {
    cutoff(text, now_ms())
}

impl ShowAgent {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client()?;
        let query = AgentHistoryQuery {
            agent: Some(self.name.clone()),
            since_ms: self.since,
            by_week: self.by == Period::Week,
        };
        let Some(history) = agent_histories(&client, &query).await?.pop() else {
            let why = format!("the coordinator sent no history of agent `{}`", self.name);
            return Err(Failure::new("internal", why));
        };
        let mut agents = client.agents().await?;
        agents.retain(|agent| agent.name == self.name);
        context.output.show(&AgentCard { now: &AgentList::new(&agents), history: &history })
    }
}

impl ListHours {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        if let Some(name) = self.name {
            let show = ShowAgent { name, since: self.since, by: Period::Day };
            return Box::pin(show.run(context)).await;
        }
        let client = context.client()?;
        let query = AgentHistoryQuery { since_ms: self.since, ..AgentHistoryQuery::default() };
        let histories = agent_histories(&client, &query).await?;
        context.output.show(&AgentHours(&histories))
    }
}
