//! Benchmark of three coordinators: `just bench-cluster`. `docs/contributing/benchmark-methods.md`
//! has the flags and the method.
//!
//! The coordinators are processes of this program, so it builds without the training engine.

mod elections;
mod etcd;
mod fleet;
mod load;
mod options;
mod registry;
mod report;
mod server;
mod throughput;
mod work;

use std::process::ExitCode;

use fleetune_coordinator::{Join, Settings, serve};

use options::{Options, Part};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[tokio::main]
async fn main() -> ExitCode {
    // cargo passes `--bench` to every benchmark.
    let args: Vec<String> = std::env::args().skip(1).filter(|arg| arg != "--bench").collect();
    let outcome = match args.split_first() {
        Some((verb, flags)) if verb == "coordinator" => coordinator(flags).await,
        _ => measure(&args).await,
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn measure(args: &[String]) -> Result<()> {
    let options = Options::read(args)?;
    std::fs::create_dir_all(&options.folder)?;
    for part in &options.parts {
        let table = match part {
            Part::Elections => elections::measure(&options).await?,
            Part::Etcd => throughput::beside_etcd(&options).await?,
            Part::Single => throughput::of_one_node(&options).await?,
            Part::Registry => registry::measure(&options).await?,
        };
        report::record(&options, *part, table)?;
    }
    Ok(())
}

/// Runs a coordinator with default settings until it is killed.
async fn coordinator(flags: &[String]) -> Result<()> {
    let mut settings = Settings::new("");
    for pair in flags.chunks(2) {
        match pair {
            [flag, address] if flag == "--listen" => settings.listen = address.parse()?,
            [flag, folder] if flag == "--data-dir" => settings.data_dir = folder.into(),
            [flag, address] if flag == "--join" => {
                settings.join = Some(Join { address: address.clone(), token: None });
            }
            _ => return Err(format!("unknown option {pair:?}").into()),
        }
    }
    let ready = |address| eprintln!("coordinator at http://{address}, until it is killed");
    Ok(Box::pin(serve(settings, ready, std::future::pending())).await?)
}
