//! Judgement of the fleet. The problems of members are the coordinator's own verdict.

use std::ops::RangeInclusive;

use fleetune_proto::health::{FleetHealth, Problem, ProblemKind, clock_difference};
use fleetune_proto::members::{MemberView, MembersView};
use fleetune_proto::routes::messages::LastBackup;
use fleetune_shared::agent_status::ShownStatus;
use fleetune_shared::stored_bytes::{StoredBytes, StoredKind};
use fleetune_shared::view::AgentView;
use fleetune_shared::{Availability, ByteSize};

use super::facts::{Fact, Fleet, NoFleet, VERSION};
use super::finding::Check::{
    self, Agents, Backup, Certificates, Clocks, Coordinators, Copies, Disks, Login, Versions,
};
use super::finding::Finding;
use super::finding::Status::{Error, Unchecked, Warning};
use crate::commands::operate::members::{REGAIN_MAJORITY, lacks_majority, resilience};
use crate::output::{since, unavailable_reason};

/// Age above which a backup gets a warning. A weekly one stays below it.
const BACKUP_AGE_MS_MAX: u64 = 8 * 24 * 3_600_000;

const CHECKS: [Check; 9] =
    [Coordinators, Login, Certificates, Versions, Agents, Disks, Clocks, Copies, Backup];
const LOG_IN: &str = "run `fleetune login ADDRESS --token TOKEN` with a token from an admin";
const UPGRADE: &str = "upgrade the older one; see `fleetune docs upgrade#upgrade-a-fleet`";
const TRY_AGAIN: &str = "try again when the fleet has a leader, or with a longer --timeout";

/// Returns at least one finding for each check. `only_lends` says that this machine has an agent,
/// and that its user has chosen no fleet.
pub(super) fn judge(fleet: &Result<Fleet, NoFleet>, only_lends: bool) -> Vec<Finding> {
    let mut findings = match fleet {
        Ok(fleet) => answers(fleet),
        Err(NoFleet::Login(failure)) => vec![Login.failed(Error, failure, LOG_IN)],
        Err(NoFleet::Unreachable(_) | NoFleet::OtherProtocol(_)) if only_lends => {
            vec![Login.found(Unchecked, "you have no login on this machine", LOG_IN)]
        }
        Err(NoFleet::OtherProtocol(failure)) => vec![Versions.failed(Error, failure, UPGRADE)],
        Err(NoFleet::Unreachable(failure)) => {
            let remedy = "check the address, the firewall and the coordinator's log";
            vec![Coordinators.failed(Error, failure, remedy)]
        }
    };
    for check in CHECKS {
        if findings.iter().all(|finding| finding.check != check) {
            findings.push(check.blocked("needs an answer of the fleet"));
        }
    }
    findings
}

fn answers(fleet: &Fleet) -> Vec<Finding> {
    let Fleet { address, health, .. } = fleet;
    let now_ms = health.clock_ms;
    let mut findings = members(health, &fleet.asked_ms);
    findings.extend(fleet.stored.as_ref().and_then(|stored| match stored {
        Ok(stored) => largest_kinds(stored),
        Err(failure) => Some(Disks.failed(Unchecked, failure, TRY_AGAIN).about("stored files")),
    }));
    findings.push(match &fleet.user {
        Ok(Some((user, role))) => Login.ok(format!("{user} ({role}) at {address}")),
        Ok(None) => Login.ok(format!("{address} needs none")),
        Err(failure) => Login.failed(Unchecked, failure, TRY_AGAIN),
    });
    findings.push(match &fleet.certificate {
        None => Certificates.ok("none is needed without TLS"),
        Some(Ok(())) => Certificates.ok(format!("valid for {address}")),
        Some(Err(failure)) => Certificates
            .failed(Warning, failure, "renew the file of --tls-cert, and restart the coordinator")
            .about("for browsers, Python and curl"),
    });
    match &fleet.agents {
        Ok(list) => {
            findings.extend(agents(list, now_ms));
            findings.extend(autoscalers(&fleet.failing_autoscalers));
        }
        // The list of members is given without the leader, so it does not prove that one works.
        Err(failure) => findings.push(Agents.failed(Error, failure, TRY_AGAIN)),
    }
    if let Some(leader) = health.view.leader() {
        findings.extend(versions(&leader.version, fleet.agents.as_deref().unwrap_or_default()));
    }
    findings.push(match &fleet.backup {
        Ok(last) => backup(last, now_ms),
        Err(failure) => Backup.failed(Unchecked, failure, TRY_AGAIN),
    });
    findings
}

fn members(health: &FleetHealth, asked_ms: &RangeInclusive<u64>) -> Vec<Finding> {
    let view = &health.view;
    let is_degraded = health.problems().any(|(_, problem)| problem.disables);
    let repair = "repair the coordinators named below; if there are none, try again in a moment";
    let works = view.leader().is_some() && !health.is_out_of_space();
    let mut findings = vec![match view.failures_tolerated().filter(|_| works) {
        None if lacks_majority(view) => {
            Coordinators.found(Error, resilience(health), REGAIN_MAJORITY)
        }
        None => Coordinators.found(Error, resilience(health), repair),
        Some(0) if is_degraded => Coordinators.found(Warning, resilience(health), repair),
        Some(_) => Coordinators.ok(resilience(health)),
    }];
    findings.extend(health.problems().map(problem));
    findings.extend(copies(view));
    for (member, verdict) in health.members() {
        let mut add = |finding: Finding| findings.push(finding.about(name(member)));
        match verdict.disk_bytes_free {
            _ if verdict.problems.iter().any(|it| check_of(it.kind) == Disks) => {}
            Some(free) => add(Disks.ok(format!("{} free", ByteSize(free)))),
            None => add(Disks.blocked("no report")),
        }
        if verdict.clock_ahead_ms.is_none() {
            add(Clocks.blocked("no report"));
        }
    }
    findings.push(own_clock(health.clock_ms, asked_ms));
    findings
}

fn name(member: &MemberView) -> String {
    format!("coordinator {}", member.name())
}

const REMOVE_PRUNED: &str = "`fleetune adapters remove --pruned` removes the checkpoints of pruned \
    trials, and the coordinator's --keep-pruned 7d does it by itself";

/// Names what would free the most on a coordinator's disk, and pruned trials in any case; `None`
/// without stored files.
fn largest_kinds(stored: &StoredBytes) -> Option<Finding> {
    let mut kinds = Vec::from_iter(stored.kinds());
    kinds.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    let remedy = match kinds.first()?.0 {
        StoredKind::Pruned => REMOVE_PRUNED,
        StoredKind::Checkpoints => {
            "`fleetune adapters remove --failed` removes those of failed and cancelled jobs"
        }
        StoredKind::Logs => {
            "`fleetune job remove --ended-before 90d` removes old jobs with their logs"
        }
        _ => {
            "`fleetune adapters remove --ended-before 90d` removes old results with their models \
             and data; see `fleetune docs monitor#free-disk-space`"
        }
    };
    let mut remedy = remedy.to_owned();
    if kinds[1..].iter().any(|(kind, _)| *kind == StoredKind::Pruned) {
        remedy = format!("{remedy}; {REMOVE_PRUNED}");
    }
    let sizes =
        Vec::from_iter(kinds.iter().map(|(kind, bytes)| format!("{} {bytes}", kind.as_str())));
    Some(Disks.found(
        Warning,
        format!("stored for the jobs that you control: {}", sizes.join(", ")),
        &remedy,
    ))
}

fn check_of(kind: ProblemKind) -> Check {
    match kind {
        ProblemKind::Disk | ProblemKind::Filling => Disks,
        ProblemKind::Clock => Clocks,
        ProblemKind::Version => Versions,
        _ => Coordinators,
    }
}

fn problem((member, problem): (&MemberView, &Problem)) -> Finding {
    let check = check_of(problem.kind);
    let status = if problem.disables { Error } else { Warning };
    check.found(status, &problem.message, problem.kind.remedy()).about(name(member))
}

fn own_clock(fleet_ms: u64, asked_ms: &RangeInclusive<u64>) -> Finding {
    // The fleet read its clock at some time during the request, so a slow answer is no difference.
    let nearest_ms = fleet_ms.clamp(*asked_ms.start(), *asked_ms.end());
    match clock_difference(nearest_ms.wrapping_sub(fleet_ms).cast_signed()) {
        None => Clocks.ok("this machine agrees with the fleet"),
        Some(difference) => {
            let message = format!("this machine is {difference} the fleet");
            Clocks.found(Warning, message, ProblemKind::Clock.remedy())
        }
    }
}

fn copies(view: &MembersView) -> Vec<Finding> {
    if let [MemberView { blobs_missing: Some(count @ 1..), .. }] = view.members[..] {
        let remedy = "`fleetune coordinator scrub` names their jobs; run `cp -rn FOLDER/blobs DATA/` \
                      with a backup or a former member's data folder";
        return vec![Copies.found(Error, format!("files without any copy: {count}"), remedy)];
    }
    let lacking = |what: &str, count: u64| {
        let remedy = "if the number does not fall, an admin runs `fleetune coordinator scrub`";
        (count > 0).then(|| Copies.found(Warning, format!("files {what}: {count}"), remedy))
    };
    let of_member = |member: &MemberView| {
        let finding = match member.blobs_missing {
            Some(count) => lacking("missing", count)?,
            None => Copies.blocked("no report"),
        };
        Some(finding.about(name(member)))
    };
    let one_has_all = view.members.iter().any(|member| member.blobs_missing == Some(0));
    let what = if one_has_all { "with too few copies" } else { "with too few copies or none" };
    let mut findings = Vec::from_iter(lacking(what, view.blobs_under_replicated));
    findings.extend(view.members.iter().filter_map(of_member));
    if findings.is_empty() && !view.members.is_empty() {
        findings.push(Copies.ok(format!("copies of each file: {}", view.members.len())));
    }
    findings
}

fn agents(agents: &[AgentView], now_ms: u64) -> Vec<Finding> {
    let connected = agents.iter().filter(|agent| agent.connected).count();
    let expected = agents.iter().filter(|it| it.connected || !it.temporary).count();
    let problems = |status: ShownStatus| {
        agents.iter().filter(move |it| it.has_problem() && it.status() == status)
    };
    let away = Vec::from_iter(problems(ShownStatus::Away).map(|it| it.name.as_str()));
    let is_stuck = !agents.iter().any(|it| it.takes_jobs() || it.status() == ShownStatus::Booked);
    let but = if is_stuck { ", but none takes new jobs" } else { "" };
    // Workstations are off at night, so an absent agent must not fail `--strict`.
    let away = if away.is_empty() { String::new() } else { format!("; away: {}", away.join(", ")) };
    let message = format!("{connected} of {expected} connected{but}{away}");
    let count = match connected {
        0 if expected == 0 && !agents.is_empty() => {
            Agents.ok("none is connected, and all were temporary")
        }
        0 => Agents.found(Warning, "none is connected", "start `fleetune agent --join ADDRESS`"),
        _ if is_stuck => Agents.found(Warning, message, "`fleetune agent list` says why for each"),
        _ => Agents.ok(message),
    };
    let fault = |agent: &AgentView| {
        let remedy = match agent.offer.availability {
            Availability::TooHot { .. } => "check the cooling of its GPU",
            Availability::Backoff { .. } => {
                "remove the cause, then run `fleetune agent resume NAME`"
            }
            _ => "run `fleetune doctor` on its machine",
        };
        Some(Agents.found(Warning, unavailable_reason(agent, now_ms)?, remedy).about(&agent.name))
    };
    [count].into_iter().chain(problems(ShownStatus::Faulty).filter_map(fault)).collect()
}

fn autoscalers(failing: &Fact<Vec<String>>) -> Vec<Finding> {
    let remedy = "the output of `fleetune autoscale` has the cause; the autoscaler tries again \
        while work waits, and --reset forgets the failures";
    match failing {
        Ok(titles) => titles
            .iter()
            .map(|title| {
                Agents.found(Warning, "its last allocations have failed", remedy).about(title)
            })
            .collect(),
        Err(failure) => vec![Agents.failed(Unchecked, failure, TRY_AGAIN).about("autoscalers")],
    }
}

fn versions(leader: &str, agents: &[AgentView]) -> Vec<Finding> {
    let agents = agents.iter().filter(|agent| agent.connected);
    let parts = agents.map(|agent| (agent.name.as_str(), agent.version.as_str()));
    let differing = |(name, version): (&str, &str)| {
        let version = if version.is_empty() { "an early version" } else { version };
        let message = format!("{name} has {version}, and the leader {leader}");
        (version != leader).then(|| Versions.found(Warning, message, UPGRADE))
    };
    let findings: Vec<_> = parts.chain([("this program", VERSION)]).filter_map(differing).collect();
    if findings.is_empty() {
        vec![Versions.ok(format!("the leader has {leader} too"))]
    } else {
        findings
    }
}

fn backup(last: &LastBackup, now_ms: u64) -> Finding {
    let remedy = "an admin runs `fleetune coordinator backup DIR`, best from cron";
    match *last {
        LastBackup::At { taken_ms } => {
            let message = format!("the last one is {} old", since(taken_ms, now_ms));
            let is_old = now_ms.saturating_sub(taken_ms) > BACKUP_AGE_MS_MAX;
            if is_old { Backup.found(Warning, message, remedy) } else { Backup.ok(message) }
        }
        LastBackup::Never => Backup.found(Warning, "none is recorded", remedy),
    }
}
