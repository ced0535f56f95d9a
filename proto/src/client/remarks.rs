//! Warnings of replies, which travel in their headers.

use std::cell::RefCell;

use tonic::Response;
use tonic::metadata::{MetadataMap, MetadataValue};

/// Header with one text in UTF-8 for each value.
const WARNING: &str = "fleetune-warning-bin";

/// Limits of the remarks in one header. Some clients take only 8 KiB of headers.
const VALUES_MAX: usize = 8;
const VALUE_BYTES_MAX: usize = 512;

tokio::task_local! {
    static COLLECTED: RefCell<Remarks>;
}

/// Additions of a coordinator to a successful reply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remarks {
    /// Sentences for the user about a submission or a removal.
    pub warnings: Vec<String>,
}

impl Remarks {
    /// Awaits requests of a [`Client`](super::Client), and returns the remarks of their replies too.
    pub async fn collect<T>(requests: impl Future<Output = T>) -> (T, Self) {
        let collect = async { (requests.await, COLLECTED.with(RefCell::take)) };
        COLLECTED.scope(RefCell::default(), collect).await
    }

    /// Returns a reply with the first few warnings. Long ones are cut. A last warning
    /// counts the missing ones.
    pub fn reply<T>(mut self, message: T) -> Response<T> {
        let missing = self.warnings.len().saturating_sub(VALUES_MAX);
        self.warnings.truncate(VALUES_MAX);
        if missing > 0 {
            let noun = if missing == 1 { "warning" } else { "warnings" };
            self.warnings
                .push(format!("{missing} more {noun} did not fit into the coordinator's reply"));
        }
        let mut response = Response::new(message);
        for mut text in self.warnings {
            if let Some((end, _)) = text.char_indices().find(|it| it.0 >= VALUE_BYTES_MAX) {
                text.replace_range(end.., "…");
            }
            response.metadata_mut().append_bin(WARNING, MetadataValue::from_bytes(text.as_bytes()));
        }
        response
    }

    /// Passes the remarks of a reply to [`Self::collect`], if that has sent its request.
    pub(super) fn note(headers: &MetadataMap) {
        let values = headers.get_all_bin(WARNING).into_iter().flat_map(MetadataValue::to_bytes);
        let texts = values.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        let _ = COLLECTED.try_with(|remarks| remarks.borrow_mut().warnings.extend(texts));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(texts: &[String]) -> Remarks {
        let sent = Remarks { warnings: texts.to_vec() };
        let reply = sent.reply(0);
        COLLECTED.sync_scope(RefCell::default(), || {
            Remarks::note(reply.metadata());
            COLLECTED.with(RefCell::take)
        })
    }

    #[test]
    fn a_reply_says_how_many_warnings_are_missing() {
        let texts = Vec::from_iter((1..=20).map(|job| format!("job {job} waits")));
        assert_eq!(received(&texts[..8]).warnings, texts[..8]);
        for (count, missing) in [(9, "1 more warning"), (20, "12 more warnings")] {
            let remarks = received(&texts[..count]);
            let (last, first) = remarks.warnings.split_last().unwrap();
            assert_eq!(*last, format!("{missing} did not fit into the coordinator's reply"));
            assert_eq!(first, &texts[..8]);
        }
    }
}
