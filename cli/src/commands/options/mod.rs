//! Options that several commands share.

pub(super) mod annotation;
pub(super) mod device;
pub(super) mod disk;
pub(super) mod duration;
pub(super) mod earlier;
pub(super) mod length;
pub(super) mod method;
pub(super) mod model;
pub(super) mod overwrite;
pub(super) mod prompt;
pub(super) mod provenance;
pub(super) mod storage;
pub(super) mod text_file;
pub(super) mod timeout;
pub(super) mod tools;
pub(super) mod user;
pub(super) mod wording;
