//! A lasting error, which the stand-in for NVIDIA's driver plants.

use std::sync::Arc;
use std::{env, fs};

use fleetune_compute::gpu::Gpu;
use fleetune_compute::gpu::fault::LASTING_WORDS;
use fleetune_compute::ops::Cuda;
use fleetune_compute::tensor::DType;
use fleetune_serve::ServerOptions;
use fleetune_test_support::{in_child_process, stand_in_driver};
use serde_json::json;

use crate::lab::{Lab, TEXT, options, text};

const FAULT: &str = "FLEETUNE_STAND_IN_FAULT";

#[test]
#[ignore = "needs a C++ compiler"]
fn a_server_is_unhealthy_after_a_lasting_error() {
    let trigger = tempfile::NamedTempFile::new().unwrap();
    in_child_process(&[&format!("{FAULT}={}", trigger.path().display())], || {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let gpu = Gpu::open(0, Some(stand_in_driver())).unwrap();
            let ops = Arc::new(Cuda::new(gpu.into(), DType::F32));
            let lab = Lab::with(ServerOptions { ops, ..options() });
            assert_eq!(lab.get("/health").await.status, 200);
            fs::write(env::var(FAULT).unwrap(), "1").unwrap();
            lab.post(TEXT, text(json!({}))).await.error(503, "unavailable");
            lab.get("/health").await.error(503, "unavailable");
            lab.server.ended().await;
            let fault = lab.server.fault().unwrap().to_string();
            assert!(fault.contains(LASTING_WORDS), "{fault}");
        });
    });
}
