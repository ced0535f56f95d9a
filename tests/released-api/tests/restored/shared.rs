//! Shared values, messages and blobs.

use std::collections::HashSet;
use std::path::Path;

use fleetune_proto::blob::{CHUNK_BYTES, OutlineHasher};
use fleetune_proto::v1;
use fleetune_shared::recipe::{Quantization, SweepMethod};
use fleetune_shared::{
    Availability, ByteSize, DataFiles, Device, Keeps, MemoryPlan, ModelMergeMethod, PeakSource,
    Ratio,
};

use crate::recipe;

#[test]
fn availability_has_its_old_words() {
    let facts = |it: Availability| (it.word(), it.is_open(), it.yields(), it.opens_ms());
    assert_eq!(facts(Availability::Open), ("open", true, false, None));
    assert_eq!(facts(Availability::Paused), ("paused", false, true, None));
    assert_eq!(facts(Availability::GpuLost { error: String::new() }), ("gone", false, true, None));
}

#[test]
fn settings_answer_as_in_the_first_release() {
    assert_eq!(recipe("").objective.answers(), 1);
    assert!(recipe("optim: adamw_torch").optim.lives_on_cards());
    assert!(!recipe("optim: adafactor").optim.lives_on_cards());
    assert!(Quantization::Bfloat16.halves_activations(Device::Cpu));
    assert!(!Quantization::Bfloat16.halves_activations(Device::Cuda));
    assert_eq!(SweepMethod::default(), SweepMethod::Grid);
    assert_eq!(MemoryPlan::default().of_block(0, 2), Keeps::Everything);
    assert!(ModelMergeMethod::Ties.elects() && !ModelMergeMethod::Ties.draws());
    assert_eq!(Ratio(2 * Ratio::ONE.0).undone(ByteSize(10)), ByteSize(5));
    assert_eq!(PeakSource::Driver.word(), "driver");
    let mut files = DataFiles::default();
    files.place("eval/a", "a".into());
    assert_eq!(files.held_out, [Path::new("a")]);
}

#[test]
fn messages_are_read_by_the_old_names() {
    assert_eq!((v1::RungKind::BiggerCard as i32, v1::Verdict::Closed as i32), (3, 8));
    assert_eq!(
        v1::Offer { max_jobs_per_gpu: Some(2), ..Default::default() }.max_jobs_per_card(),
        2
    );
    assert_eq!(v1::OwnerThere { available_at_ms: Some(7), ..Default::default() }.opens_ms(), 7);
    assert_eq!(v1::CardVerdict { reason: Some("a".into()), ..Default::default() }.lacks(), "a");
    assert_eq!(
        HashSet::from([1, 2, 1].map(|job| v1::Lineage { job, ..Default::default() })).len(),
        2
    );
}

#[test]
fn an_outline_verifies_chunks() {
    let mut hasher = OutlineHasher::default();
    hasher.update(&vec![7; CHUNK_BYTES as usize + 2]);
    let outline = hasher.finish();
    assert_eq!(outline.place(1..2), CHUNK_BYTES..CHUNK_BYTES + 2);
    assert!(outline.has(1, &[7, 7]) && !outline.has(1, &[7, 8]));
}
