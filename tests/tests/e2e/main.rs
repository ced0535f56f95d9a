//! End-to-end tests: the real program, in processes of its own.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests")]

#[cfg(target_os = "linux")]
mod accounts;
mod backups;
mod bad_inputs;
mod bookings;
mod brevity;
mod cache;
mod cancellations;
mod chaos;
mod compared_versions;
mod demo;
mod doctor;
mod endings;
mod evaluation;
mod exports;
mod formats;
mod full_size;
mod gpu_faults;
mod gpu_opening;
mod help_examples;
mod hints;
mod hub;
mod imports;
mod interop;
mod loops;
#[cfg(target_os = "linux")]
mod machines;
mod manual;
mod method_pages;
mod model_cards;
mod models;
mod monitoring;
mod out_of_memory;
mod outputs;
mod owner;
mod pipelines;
mod plain_text;
mod rate;
mod real_model;
mod recordings;
mod released_clients;
mod released_folders;
mod released_jobs;
mod removals;
mod result_checks;
mod secured_access;
mod secured_fleet;
mod selftest;
mod serving;
mod serving_memory;
mod small_model;
mod streaming;
mod submission;
mod sweeps;
mod tags;
mod temporary;
mod threads;
mod tool_jobs;
mod tool_views;
mod trained_storage;
mod unreachable;
mod waits;
mod wrong_kernels;

const PROGRAM: &str = env!("CARGO_BIN_EXE_fleetune-under-test");
