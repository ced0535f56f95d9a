//! End-to-end tests: the real program, in processes of its own.

mod backups;
mod bad_inputs;
mod cache;
mod chaos;
mod demo;
mod doctor;
mod evaluation;
mod exports;
mod formats;
mod full_size;
mod gpu_faults;
mod hub;
mod imports;
mod interop;
mod method_pages;
mod model_cards;
mod monitoring;
mod out_of_memory;
mod owner;
mod pipelines;
mod rate;
mod real_model;
mod released_clients;
mod released_folders;
mod secured_access;
mod secured_fleet;
mod selftest;
mod serving;
mod serving_memory;
mod small_model;
mod submission;
mod sweeps;
mod tags;
mod threads;
mod unreachable;

const PROGRAM: &str = env!("CARGO_BIN_EXE_fleetune-under-test");
