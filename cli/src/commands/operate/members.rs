//! `fleetune coordinator members`, `remove` and `transfer`.

use fleetune_proto::client::host_and_port;
use fleetune_proto::health::FleetHealth;
use fleetune_proto::members::{MemberRole, MemberView, MembersView};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::Failure;
use crate::commands::one_key::OneKey;
use crate::context::Context;
use crate::output::{Show, Style, Table, to_json};

pub(crate) async fn list(context: &Context) -> Result<(), Failure> {
    context.output.show(&MemberList(context.client()?.health().await?))
}

pub(crate) async fn remove(context: &Context, member: &str) -> Result<(), Failure> {
    let client = context.client()?;
    let view = client.members().await?;
    let MemberView { id, address, .. } = find(&view, member)?;
    client.remove_member(*id).await?;
    let text = format!(
        "removed {id} at {address}; delete its data folder, which has the fleet's data and key"
    );
    context.output.event(&text, &to_json(&OneKey::RemovedMember { removed: id.to_string() }))
}

pub(crate) async fn transfer(context: &Context, member: Option<&str>) -> Result<(), Failure> {
    let client = context.client()?;
    let view = client.members().await?;
    let MemberView { id, address, .. } = match member {
        Some(member) => find(&view, member)?,
        None => view.successor().ok_or_else(|| {
            Failure::new("refused", "no other voter is ready to lead")
                .hint("`fleetune coordinator members` shows them")
        })?,
    };
    client.transfer_leadership(*id).await?;
    let json = to_json(&OneKey::Leader { leader: id.to_string() });
    context.output.event(&format!("{id} at {address} leads"), &json)
}

/// Returns the member with this address, host or beginning of its id.
fn find<'a>(view: &'a MembersView, name: &str) -> Result<&'a MemberView, Failure> {
    let is_named = |member: &&MemberView| {
        let address = host_and_port(&member.address);
        let host = address.rsplit_once(':').map_or("", |(host, _)| host);
        [member.address.as_str(), address, host].contains(&name)
            || (name.len() >= 4 && member.id.to_string().starts_with(name))
    };
    let named: Vec<_> = view.members.iter().filter(is_named).filter(|_| !name.is_empty()).collect();
    let problem = match named[..] {
        [member] => return Ok(member),
        [] => Failure::new("not_found", format!("no coordinator has the id or address `{name}`")),
        _ => Failure::usage(&format!("`{name}` names {} coordinators", named.len())),
    };
    Err(problem.hint("`fleetune coordinator members` lists their ids and addresses"))
}

/// Remedy for the loss of a majority.
pub(super) const REGAIN_MAJORITY: &str = "start the other coordinators; if they are lost for good, see \
    `fleetune docs backup#recover-from-the-loss-of-a-majority`";

/// Returns whether the member knows the voters, and reaches at most half of them.
pub(super) fn lacks_majority(view: &MembersView) -> bool {
    !view.members.is_empty() && view.failures_tolerated().is_none()
}

/// Says whether the fleet works, and how many failures it survives.
pub(super) fn resilience(fleet: &FleetHealth) -> String {
    let view = &fleet.view;
    match (view.leader(), view.failures_tolerated()) {
        (_, None) => {
            "this coordinator reaches no majority and accepts nothing; the others may still run"
                .into()
        }
        _ if fleet.is_out_of_space() => {
            "the fleet accepts no jobs and stores no results until there is disk space".into()
        }
        (None, _) => "the coordinators are electing a leader; try again in a moment".into(),
        (_, Some(0)) if view.voters().count() < 3 => {
            "the fleet works, and would stop if a coordinator failed; three coordinators survive \
             the loss of one"
                .into()
        }
        (_, Some(0)) => "the fleet stops if one more voter fails".into(),
        (_, Some(count)) => {
            format!("the fleet survives the loss of {count} more of its voters")
        }
    }
}

/// `coordinator members` prints one object.
///
/// `cluster`: The id of the cluster.
///
/// `blobs_under_replicated`: The number of files that lack a copy.
///
/// `members.id`, `members.address`, `members.version`, `members.reachable`: Each coordinator.
///
/// `members.role`: `leader`, `follower` or `learner`.
///
/// `members.lag`, `members.blobs_missing`, `members.disk_bytes_free`, `members.clock_ahead_ms`: The
/// log entries and the files that it lacks, its free disk space, and the lead of its clock. Each
/// may be `null`.
///
/// `members.problems.kind`, `members.problems.message`, `members.problems.disables`: Each of
/// [its problems](../operate/high-availability.md#problems-of-a-coordinator), and whether that
/// keeps it from leading. The kinds are `silent`, `disk`, `clock`, `behind`, `version`, `forked`
/// and `filling`.
///
/// `members.problem`: The problem that disables it, or `null`.
#[derive(Serialize, JsonSchema)]
pub(crate) struct MemberList(#[schemars(with = "Value")] FleetHealth);

impl MemberList {
    fn summary(&self) -> String {
        let view = &self.0.view;
        let mut health = resilience(&self.0);
        if lacks_majority(view) {
            health += &format!("\n{REGAIN_MAJORITY}");
        }
        match view.blobs_under_replicated {
            0 => health,
            count => format!("{health}\nfiles with too few copies: {count}"),
        }
    }
}

impl Show for MemberList {
    fn table(&self, style: Style) -> String {
        let columns = ["id", "address", "role", ">lag", ">files missing", "version"];
        let mut table = Table::new(style, &columns);
        let known = |count: Option<u64>| count.map_or_else(|| "-".into(), |it| it.to_string());
        for member in &self.0.view.members {
            let role = match (member.reachable, member.role) {
                (false, MemberRole::Learner) => "learner, unreachable",
                (false, _) => "unreachable",
                (true, role) => role.as_str(),
            };
            table.row([
                member.id.to_string().into(),
                if member.address.is_empty() { "-" } else { &member.address }.into(),
                role.into(),
                known(member.lag).into(),
                known(member.blobs_missing).into(),
                member.version.clone().into(),
            ]);
        }
        let mut problems = String::new();
        for (member, problem) in self.0.problems() {
            problems += &format!("{}: {problem}; {}\n", member.name(), problem.kind.remedy());
        }
        let table = table.text("this coordinator has joined, and waits for the fleet's state");
        format!("{table}\n\n{problems}{}", self.summary())
    }

    fn json(&self) -> Value {
        to_json(self)
    }

    fn quiet(&self) -> String {
        self.0
            .view
            .members
            .iter()
            .map(|member| member.id.to_string())
            .collect::<Vec<_>>()
            .join("\n")
    }
}
