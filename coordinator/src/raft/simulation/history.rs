//! History of requests and replies, checked for linearizability against a sequential model.

use std::collections::BTreeSet;

use todc_utils::{Action, History, Specification, WGLChecker};

/// Name and priority of each job, in the order of their numbers.
pub(super) type Jobs = Vec<(String, i32)>;

/// Request with its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    /// A submission with all its retries, and the number of its job.
    Submit(String, u64),
    /// A job's number, and a priority that no other operation has.
    SetPriority(u64, i32),
    Read(Jobs),
}

struct SequentialFleet;

impl Specification for SequentialFleet {
    type State = Jobs;
    type Operation = Operation;

    fn init() -> Jobs {
        Vec::new()
    }

    fn apply(operation: &Operation, before: &Jobs) -> (bool, Jobs) {
        let mut jobs = before.clone();
        let is_valid = match operation {
            Operation::Submit(name, job) => {
                jobs.push((name.clone(), 0));
                *job == jobs.len() as u64
            }
            Operation::SetPriority(job, priority) => {
                jobs.get_mut(*job as usize - 1).map(|job| job.1 = *priority).is_some()
            }
            Operation::Read(seen) => seen == before,
        };
        (is_valid, jobs)
    }
}

/// Operation, the time of its call, and that of its reply. Without one, its outcome is unknown.
pub(super) type Record = (Operation, u64, Option<u64>);

/// Returns whether some order of the operations explains all replies and keeps their order in time.
pub(super) fn is_linearizable(records: &[Record]) -> bool {
    let read = records.iter().filter_map(|(operation, ..)| match operation {
        Operation::Read(jobs) => Some(jobs.iter().map(|(_, priority)| *priority)),
        _ => None,
    });
    let read: BTreeSet<_> = read.flatten().collect();
    let mut actions = Vec::new();
    for (process, (operation, called, replied)) in records.iter().enumerate() {
        // A change with an unknown outcome that nobody has read can come last, so it is left out.
        if let (Operation::SetPriority(_, priority), None) = (operation, replied)
            && !read.contains(priority)
        {
            continue;
        }
        actions.push((*called, process, Action::Call(operation.clone())));
        actions.push((replied.unwrap_or(u64::MAX), process, Action::Response(operation.clone())));
    }
    actions.sort_by_key(|(time, ..)| *time);
    let actions = actions.into_iter().map(|(_, process, action)| (process, action)).collect();
    WGLChecker::<SequentialFleet>::is_linearizable(History::from_actions(actions))
}
