//! Names of repositories among the jobs of many users.

use fleetune_scheduler::repos::{Repo, Revision, find};
use fleetune_scheduler::serving::Reader;
use fleetune_scheduler::state::Job;
use fleetune_shared::{ArtifactFile, BlobHash, ByteSize, Input, InputRole, JobSpec};

use crate::scenario::{Fleet, needs, of};

/// A user, or the caller of a coordinator without tokens.
struct Caller<'a>(Option<&'a str>);

impl Reader for Caller<'_> {
    fn name(&self) -> Option<&str> {
        self.0
    }

    fn may_read(&self, _: &Job) -> bool {
        true
    }
}

#[test]
fn last_and_the_name_of_a_model_stand_for_the_callers_newest_job() {
    let mut fleet = Fleet::with(&[("one", 24.0)]);
    let name = "config.json".to_owned().try_into().unwrap();
    let file = ArtifactFile { name, blob: BlobHash([1; 32]), bytes: ByteSize(1) };
    let job = JobSpec { inputs: vec![Input { role: InputRole::Model, file }], ..needs(1.0) };
    let model = Repo::Model(job.recipe().unwrap().model.clone());
    // Enough jobs for several nodes in the indexes.
    let users: Vec<_> = (0..300).map(|number| format!("u{}", number * number % 23)).collect();
    let ids: Vec<_> = users.iter().map(|user| fleet.submit(of(user, job.clone()))).collect();
    let names: Vec<_> = (0..25).map(|number| format!("u{number}")).collect();
    for caller in names.iter().map(|name| Some(name.as_str())).chain([None]) {
        let newest = users.iter().rposition(|user| caller.is_none_or(|name| name == user));
        for repo in [&Repo::Base(None), &model] {
            let found = find(&fleet.state, &Caller(caller), repo, &Revision::Main);
            assert_eq!(found.ok().map(|it| it.job), newest.map(|at| ids[at]), "{caller:?}");
        }
    }
}
