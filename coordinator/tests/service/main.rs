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
mod extensions;
mod fleet_views;
mod group_stops;
mod job_views;
mod jobs;
mod protocol;
mod recovery;
mod refusals;
mod removal;
mod rewards;
mod rig;
mod sites;
mod storage;
