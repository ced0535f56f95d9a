//! `fleetune coordinator scrub`.

use std::collections::BTreeSet;

use fleetune_proto::members::MemberId;
use fleetune_proto::v1::ScrubProgress;
use fleetune_shared::{ByteSize, JobId, job_ranges};
use serde_json::{Value, json};

use crate::Failure;
use crate::context::Context;
use crate::output::{Progress, Show, Style, Table};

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
        let member = |it: &ScrubProgress| {
            json!({
                "id": MemberId(it.member),
                "address": it.address,
                "blobs": it.blobs,
                "bytes_verified": it.bytes_verified,
                "damaged": it.damaged,
                "missing": it.missing,
                "jobs_affected": it.jobs_affected,
                "problem": it.problem,
            })
        };
        self.0.iter().map(member).collect()
    }

    fn quiet(&self) -> String {
        self.0.iter().map(|member| member.damaged).sum::<u64>().to_string()
    }
}
