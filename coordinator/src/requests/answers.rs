//! Reading of stored answers, from whichever member has their file. Callers check the rights.

use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::sync::Arc;

use fleetune_analysis::contrast::Contrast;
use fleetune_analysis::{Answers, Difference};
use fleetune_proto::blob::ChunkStream;
use fleetune_scheduler::compare::contest::ScoreContest;
use fleetune_scheduler::compare::{Comparison, Contender, Contest};
use fleetune_shared::{ArtifactFile, ByteSize, JobId};
use serde::Serialize;
use tokio::runtime::Handle;
use tokio_stream::StreamExt;

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::tasks::spawn_blocking;

/// Maximum size of a file of answers that is read.
pub const FILE_BYTES_MAX: ByteSize = ByteSize(2 << 30);

/// Access to files of answers on a thread that may block.
pub(crate) struct AnswerFiles(Arc<Coordinator>);

/// Runs `work` on a blocking thread, once it has a permit.
pub(crate) async fn with_answers<T: Send + 'static>(
    coordinator: &Arc<Coordinator>,
    work: impl FnOnce(&AnswerFiles) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let permit = coordinator.answers.permits.clone().acquire_owned().await;
    let files = AnswerFiles(coordinator.clone());
    spawn_blocking(move || {
        let _permit = permit;
        work(&files)
    })
    .await?
}

impl AnswerFiles {
    pub(crate) fn open(&self, file: &ArtifactFile) -> Result<impl BufRead + use<>, Error> {
        if file.bytes > FILE_BYTES_MAX {
            return Err(Error::Invalid(format!(
                "the answers take more than {FILE_BYTES_MAX}; `fleetune answers` reads them"
            )));
        }
        let chunks = Handle::current().block_on(self.0.read_blob(file.blob, (0, 0), ()))?;
        Ok(BufReader::new(BlobReader { chunks, current: Cursor::default(), left: file.bytes.0 }))
    }

    pub(crate) fn index(&self, file: &ArtifactFile) -> Result<Arc<Answers>, Error> {
        let read = || Answers::read(self.open(file)?, None).map_err(|it| unreadable(&it));
        self.0.answers.get(file.blob, read)
    }

    /// Tests the difference in a score; `None` unless both files have it.
    pub(crate) fn contrast(
        &self,
        [own, other]: [&ArtifactFile; 2],
        score: &str,
    ) -> Result<Option<Contrast>, Error> {
        self.0.answers.contrast(([own.blob, other.blob], score.into()), || {
            Ok(Contrast::named(&*self.index(own)?, &*self.index(other)?, score))
        })
    }
}

pub(crate) fn unreadable(error: &io::Error) -> Error {
    let message = format!("reading the stored answers: {error}");
    match error.kind() {
        io::ErrorKind::InvalidData => Error::Invalid(message),
        _ => Error::Unavailable(message),
    }
}

struct BlobReader {
    chunks: ChunkStream,
    current: Cursor<Vec<u8>>,
    /// Bytes that have not been read yet.
    left: u64,
}

impl Read for BlobReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.left > 0 && self.current.fill_buf()?.is_empty() {
            let chunk = Handle::current().block_on(self.chunks.next());
            let chunk = chunk.ok_or(io::ErrorKind::UnexpectedEof)?;
            self.current = Cursor::new(chunk.map_err(|it| io::Error::other(it.message()))?.bytes);
        }
        self.current
            .read(buffer)
            .inspect(|count| self.left = self.left.saturating_sub(*count as u64))
    }
}

/// [`Contrast`] or [`Difference`] between the best job of a comparison and another.
#[derive(Serialize)]
pub(crate) struct JobDifference<T = Contrast> {
    jobs: [JobId; 2],
    answers_of: [JobId; 2],
    column: String,
    #[serde(flatten)]
    difference: T,
}

impl JobDifference {
    fn warning(&self) -> String {
        let Self { jobs: [best, other], column, difference, .. } = self;
        let finding = difference.text_for(column);
        format!("job {best} against job {other}: {finding}")
    }
}

/// Compares the first of `contenders` with each of the others, and leaves out those for which
/// `test` finds nothing.
fn against_best<T>(
    column: &str,
    contenders: &[Contender],
    test: impl Fn([&ArtifactFile; 2]) -> Result<Option<T>, Error>,
) -> Result<Vec<JobDifference<T>>, Error> {
    let best = &contenders[0];
    let mut found = Vec::new();
    for other in &contenders[1..] {
        found.extend(test([&best.file, &other.file])?.map(|difference| JobDifference {
            jobs: [best.job, other.job],
            answers_of: [best.answers_of, other.answers_of],
            column: column.into(),
            difference,
        }));
    }
    Ok(found)
}

/// Returns the differences in right answers, which programs read as `differences`.
pub(crate) async fn verdict_differences(
    coordinator: &Arc<Coordinator>,
    contest: Option<Contest>,
) -> Result<Vec<JobDifference<Difference>>, Error> {
    let Some(Contest { column, metric, contenders, .. }) = contest else { return Ok(Vec::new()) };
    let tested = with_answers(coordinator, move |files| {
        against_best(&column, &contenders, |[own, other]| {
            Ok(files.index(own)?.difference(&*files.index(other)?, Some(metric)))
        })
    });
    tested.await
}

/// Outcome of [`test_differences`].
pub(crate) struct TestedDifferences {
    pub(crate) contrasts: Vec<JobDifference>,
    /// Warnings of the comparison for people, with one for all differences within the noise.
    pub(crate) warnings_brief: Vec<String>,
}

/// Returns the warning about answers that cannot be read.
pub(crate) fn untested_warning(error: &Error) -> String {
    format!("the differences between the jobs are not tested for significance: {error}")
}

/// Tests the best job against the next ones, and warns of each difference that is within the noise
/// or cannot be tested.
pub(crate) async fn test_differences(
    coordinator: &Arc<Coordinator>,
    contest: Option<ScoreContest>,
    comparison: &mut Comparison,
) -> TestedDifferences {
    let Some(ScoreContest { column, score, contenders }) = contest else {
        let warnings_brief = comparison.warnings.clone();
        return TestedDifferences { contrasts: Vec::new(), warnings_brief };
    };
    let tested = with_answers(coordinator, move |files| {
        let found = against_best(&column, &contenders, |pair| files.contrast(pair, &score))?;
        if found.is_empty() {
            return Err(Error::Invalid(format!("the kept answers have no `{score}` to compare")));
        }
        Ok(found)
    });
    let contrasts = tested.await.unwrap_or_else(|error| {
        comparison.warnings.push(untested_warning(&error));
        Vec::new()
    });
    let untested = contrasts.iter().filter(|it| it.difference.within_noise.is_none());
    comparison.warnings.extend(untested.map(|it| it.warning()));
    let mut warnings_brief = comparison.warnings.clone();
    let close = contrasts.iter().filter(|it| it.difference.within_noise == Some(true));
    let close = Vec::from_iter(close);
    comparison.warnings.extend(close.iter().map(|it| it.warning()));
    // With seeds on both sides, the study tests the recipes, which is what people want to know.
    if comparison.groups.len() < 2 {
        let about = "another seed may reverse the order, so train each recipe with several seeds \
            before you choose";
        warnings_brief.extend(summed_up(&close).map(|finding| format!("{finding}; {about}")));
    }
    TestedDifferences { contrasts, warnings_brief }
}

/// Returns one warning for all differences that are within the noise.
fn summed_up(close: &[&JobDifference]) -> Option<String> {
    let (first, rest) = close.split_first()?;
    if rest.is_empty() {
        return Some(first.warning());
    }
    let others = Vec::from_iter(close.iter().map(|it| it.jobs[1].to_string())).join(", ");
    let smallest = close.iter().filter_map(|it| it.difference.p_value).fold(1.0, f64::min);
    Some(format!(
        "job {} against jobs {others}: the differences in {} are within the noise (smallest p = \
         {smallest:.3})",
        first.jobs[0], first.column
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the difference of job 9, which is right on ten rows, from one that has `mistakes`.
    fn against(job: u64, mistakes: usize) -> JobDifference {
        let answers = |mistakes: usize| {
            let line = |row: usize| {
                let line = json!({"row": row, "row_hash": row.to_string(), "expected": "a",
                    "answer": if row > mistakes { "a" } else { "b" }, "correct": row > mistakes});
                format!("{line}\n")
            };
            Answers::read((1..=10).map(line).collect::<String>().as_bytes(), None).unwrap()
        };
        let difference = Contrast::named(&answers(0), &answers(mistakes), "exact_match").unwrap();
        let jobs = [JobId(9), JobId(job)];
        JobDifference { jobs, answers_of: jobs, column: "eval_exact_match".into(), difference }
    }

    #[test]
    fn several_differences_within_the_noise_share_one_warning() {
        let [first, second] = [against(4, 1), against(2, 3)];
        assert_eq!(summed_up(&[]), None);
        assert_eq!(
            summed_up(&[&second]).unwrap(),
            "job 9 against job 2: eval_exact_match +0.3000 is within the noise (better on 3 and \
             worse on 0 of 10 rows, p = 0.250)"
        );
        assert_eq!(
            summed_up(&[&first, &second]).unwrap(),
            "job 9 against jobs 4, 2: the differences in eval_exact_match are within the noise \
             (smallest p = 0.250)"
        );
    }
}
