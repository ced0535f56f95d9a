//! `fleetune coordinator scrub`.

use std::collections::BTreeSet;

use fleetune_proto::members::MemberId;
use fleetune_proto::routes::messages::ScrubProgress;
use fleetune_shared::{ByteSize, JobId, job_ranges};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::Failure;
use crate::context::Context;
use crate::output::{Progress, Show, Style, Table, to_json};

pub(crate) async fn run(context: &Context) -> Result<(), Failure> {
    let mut progress = Progress::bytes(&context.output, "verifying");
    let show = |members: &[ScrubProgress]| {
        let done = members.iter().map(|member| member.bytes_verified).sum();
        match members.iter().map(|member| member.bytes).sum() {
            0 => {}
            total => progress.at(done, total, ""),
        }
    };
    let scrubbed = Scrubbed(context.client()?.scrub(show).await?);
    drop(progress);
    match scrubbed.failure() {
        None => context.output.show(&scrubbed),
        Some(failure) => Err(failure.detail(
            scrubbed.table(context.output.style_notes()),
            "members",
            scrubbed.json(),
        )),
    }
}

/// Outcome of each coordinator.
struct Scrubbed(Vec<ScrubProgress>);

impl Scrubbed {
    fn failure(&self) -> Option<Failure> {
        let jobs = self.0.iter().flat_map(|member| &member.jobs_affected);
        let jobs: BTreeSet<_> = jobs.copied().map(JobId).collect();
        if self.0.iter().any(|member| member.missing > 0) {
            let whose = match jobs.is_empty() {
                true => "a sweep or pipeline".into(),
                false => format!("job {}", job_ranges(&jobs)),
            };
            let hint = "start unreachable coordinators and free disk space; if all copies are \
                        lost, submit the same model or data again, or run `cp -rn BACKUP/blobs DATA/`";
            let has_all = |it: &ScrubProgress| it.missing == 0 && it.problem.is_none();
            if self.0.iter().any(has_all) {
                let message = format!("files of {whose} have too few copies, but none is lost");
                let hint =
                    "check the disk space and the network of the coordinators that lack them";
                return Some(Failure::new("corrupt", message).hint(hint));
            }
            let message = format!("files of {whose} could not be repaired");
            return Some(Failure::new("corrupt", message).hint(hint));
        }
        let (member, why) = self.0.iter().find_map(|it| Some((it.member, it.problem.as_ref()?)))?;
        let why: String = why.chars().filter(|c| !c.is_control()).collect();
        let message = format!("coordinator {} has not verified all files: {why}", MemberId(member));
        Some(Failure::new("unavailable", message))
    }
}

/// `coordinator scrub` prints a list of coordinators.
/// An error has that list as `members`.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ScrubbedMember<'a> {
    /// `id`, `address`: The coordinator.
    id: String,
    address: &'a str,
    /// `blobs`, `bytes_verified`: The number and size of the files that it has checked.
    blobs: u64,
    bytes_verified: u64,
    /// `damaged`, `missing`: The number of damaged files, and of those that are missing after the
    /// repair.
    damaged: u64,
    missing: u64,
    /// The first 100 jobs that are affected.
    jobs_affected: &'a [u64],
    /// Why some files were not verified, or `null`.
    problem: Option<&'a str>,
}

impl Show for Scrubbed {
    fn table(&self, style: Style) -> String {
        let columns = ["id", "address", ">files", ">verified", ">damaged", ">missing"];
        let mut table = Table::new(style, &columns);
        for member in &self.0 {
            table.row([
                MemberId(member.member).to_string().into(),
                member.address.clone().into(),
                member.blobs.to_string().into(),
                ByteSize(member.bytes_verified).to_string().into(),
                member.damaged.to_string().into(),
                member.missing.to_string().into(),
            ]);
        }
        let is_repaired = self.failure().is_none() && self.0.iter().any(|it| it.damaged > 0);
        table.text("no coordinators")
            + if is_repaired { "\n\nall damaged files are repaired" } else { "" }
    }

    fn json(&self) -> Value {
        let members = self.0.iter().map(|it| ScrubbedMember {
            id: MemberId(it.member).to_string(),
            address: &it.address,
            blobs: it.blobs,
            bytes_verified: it.bytes_verified,
            damaged: it.damaged,
            missing: it.missing,
            jobs_affected: &it.jobs_affected,
            problem: it.problem.as_deref(),
        });
        to_json(&Vec::from_iter(members))
    }

    fn quiet(&self) -> String {
        self.0.iter().map(|member| member.damaged).sum::<u64>().to_string()
    }
}
