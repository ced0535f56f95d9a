//! Requests of other members for blobs and files.

use std::sync::Arc;

use fleetune_proto::blob::{ChunkStream, read_hash};
use fleetune_proto::convert::json::to_json;
use fleetune_proto::routes::messages::ScrubProgress;
use fleetune_proto::v1::{self, replication_server};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tonic::Status;
use tonic::codegen::BoxStream;

use super::service::{Call, Reply, service};
use super::{ANSWERS_WAITING_MAX, Stream};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::replication::Removed;
use crate::replication::{blob_list, merge_file, read_files, read_hashes, watch_files};
use crate::tasks::spawn;

pub(super) struct Replication(pub(super) Arc<Coordinator>);

impl Replication {
    /// Returns the messages that a new task sends, until it ends or the coordinator stops.
    fn stream<T, F>(
        &self,
        task: impl FnOnce(Arc<Coordinator>, mpsc::Sender<Result<T, Status>>) -> F,
    ) -> Stream<T>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (sender, receiver) = mpsc::channel(ANSWERS_WAITING_MAX);
        let task = task(Arc::clone(&self.0), sender);
        spawn(self.0.stopping.clone().run_until_cancelled_owned(task));
        Stream::new(receiver)
    }
}

service!(replication_server::Replication for Replication {
    hold(v1::HoldRequest) -> v1::HoldReply;
    find(v1::BlobList) -> v1::FindReply;
    read(v1::ReadRequest) -> ChunkStream as ReadStream;
    read_outboard(v1::OutboardRequest) -> v1::OutboardReply;
    missing(v1::MissingRequest) -> v1::BlobList;
    release(v1::BlobList) -> v1::BlobList;
    sweep(v1::SweepBlobsRequest) -> v1::SweepBlobsReply;
    scrub_member(v1::ScrubRequest) -> BoxStream<v1::Json> as ScrubMemberStream;
    watch_files(v1::WatchFilesRequest) -> Stream<v1::FileNames> as WatchFilesStream;
    read_files(v1::ReadFilesRequest) -> v1::ReadFilesReply;
    merge_file(v1::FileSection) -> v1::FileSection;
});

impl Replication {
    async fn hold(&self, call: Call<v1::HoldRequest>) -> Result<v1::HoldReply, Status> {
        let sized = |blob: &v1::SizedBlob| Ok((read_hash(&blob.hash)?, blob.bytes));
        let blobs: Result<_, String> = call.request.blobs.iter().map(sized).collect();
        let done = self.0.hold(blobs.map_err(Error::Invalid)?).await?;
        Ok(v1::HoldReply { done })
    }

    async fn find(&self, call: Call<v1::BlobList>) -> Reply<v1::FindReply> {
        let blobs = read_hashes(&call.request)?;
        self.0.read_local(move |coordinator| coordinator.find_own(&blobs)).await?
    }

    async fn read(&self, call: Call<v1::ReadRequest>) -> Reply<ChunkStream> {
        let v1::ReadRequest { range, uploading } = call.request;
        let v1::GetRequest { hash, offset, length } = range.unwrap_or_default();
        let blob = read_hash(&hash).map_err(Error::Invalid)?;
        Ok(match uploading {
            true => self.0.read_upload(blob, offset),
            false => self.0.read_own(blob, (offset, length), ()).await?,
        })
    }

    async fn read_outboard(&self, call: Call<v1::OutboardRequest>) -> Reply<v1::OutboardReply> {
        let blob = read_hash(&call.request.hash).map_err(Error::Invalid)?;
        Ok(v1::OutboardReply { values: self.0.read_own_outboard(blob).await? })
    }

    async fn missing(&self, _: Call<v1::MissingRequest>) -> Reply<v1::BlobList> {
        Ok(blob_list(&self.0.copies.missing.borrow()))
    }

    async fn release(&self, call: Call<v1::BlobList>) -> Reply<v1::BlobList> {
        Ok(blob_list(&self.0.release(read_hashes(&call.request)?).await?))
    }

    async fn sweep(&self, _: Call<v1::SweepBlobsRequest>) -> Reply<v1::SweepBlobsReply> {
        let coordinator = Arc::clone(&self.0);
        // The sweep outlives the request.
        let sweep = spawn(async move { coordinator.sweep_blobs(Removed::Nothing).await });
        sweep.await??;
        Ok(v1::SweepBlobsReply {})
    }

    async fn scrub_member(&self, _: Call<v1::ScrubRequest>) -> Reply<BoxStream<v1::Json>> {
        let progress: Stream<ScrubProgress> = self.stream(|coordinator, sender| async move {
            coordinator.scrub_now(ScrubProgress::default(), sender).await;
        });
        let replies: BoxStream<v1::Json> =
            Box::pin(progress.map(|next| next.map(|progress| to_json(&progress))));
        Ok(replies)
    }

    async fn watch_files(&self, _: Call<v1::WatchFilesRequest>) -> Reply<Stream<v1::FileNames>> {
        Ok(self.stream(|coordinator, sender| async move {
            if let Err(error) = watch_files(&coordinator, &sender).await {
                let _ = sender.send(Err(error.into())).await;
            }
        }))
    }

    async fn read_files(&self, call: Call<v1::ReadFilesRequest>) -> Reply<v1::ReadFilesReply> {
        self.0.read_local(|coordinator| read_files(coordinator, call.request.files)).await
    }

    async fn merge_file(&self, call: Call<v1::FileSection>) -> Reply<v1::FileSection> {
        self.0.read_local(|coordinator| merge_file(coordinator, call.request)).await?
    }
}
