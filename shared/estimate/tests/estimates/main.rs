//! Estimates compared with published measurements and with the limits of GPUs.

mod headroom;
mod published;
