//! Has no code. Its manifest gives every `cargo test -p CRATE` the same dependencies.
