//! Estimates compared with published measurements and with the limits of GPUs.
#![allow(clippy::disallowed_types, reason = "tests")]

mod decoders;
mod headroom;
mod published;
