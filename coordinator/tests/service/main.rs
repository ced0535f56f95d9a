//! The coordinator as users and agents use it: real gRPC, a real log on disk, and a fake agent.

mod access;
mod admission;
mod agent;
mod agent_history;
mod backup;
mod blobs;
mod cluster;
mod control;
mod downloads;
mod fleet_views;
mod group_stops;
mod job_views;
mod jobs;
#[path = "../../../tests/tests/e2e/recordings.rs"]
mod recordings;
mod recovery;
mod refusals;
mod released_routes;
mod removal;
mod rewards;
mod rig;
mod storage;
