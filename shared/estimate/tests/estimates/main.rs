//! Estimates compared with published measurements and with the limits of GPUs.

mod decoders;
mod headroom;
mod published;
