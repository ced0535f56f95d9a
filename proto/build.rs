//! Compiles the `.proto` files with protox, a protobuf compiler in Rust. `protoc` is not needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "access",
        "accounting",
        "admission",
        "agent_histories",
        "agent_sites",
        "autoscalers",
        "backup",
        "cluster",
        "disk_use",
        "demand",
        "downloads",
        "fleet",
        "fleet_views",
        "group_stops",
        "blobs",
        "bookings",
        "hub",
        "job_views",
        "json",
        "judges",
        "loop_jobs",
        "pipelines",
        "registry",
        "replication",
        "agents",
        "serving",
        "speeds",
        "corrections",
        "sweep_control",
        "sweep_specs",
        "loops",
        "values",
    ]
    .map(|f| format!("proto/fleetune/v1/{f}.proto"));
    for file in &files {
        println!("cargo::rerun-if-changed={file}");
    }
    let descriptors = protox::compile(files, ["proto"])?;
    tonic_prost_build::configure().compile_fds(descriptors)?;
    Ok(())
}
