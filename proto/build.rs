//! Compiles the `.proto` files with protox, a protobuf compiler in Rust. `protoc` is not needed.

// `Cargo.toml` says why it is listed.
use protobuf as _;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "access",
        "agent_sites",
        "backup",
        "cluster",
        "downloads",
        "fleet",
        "blobs",
        "json",
        "judges",
        "replication",
        "agents",
        "serving",
        "loops",
        "values",
        "workers",
    ]
    .map(|f| format!("proto/fleetune/v1/{f}.proto"));
    for file in &files {
        println!("cargo::rerun-if-changed={file}");
    }
    let descriptors = protox::compile(files, ["proto"])?;
    tonic_prost_build::configure().compile_fds(descriptors)?;
    Ok(())
}
