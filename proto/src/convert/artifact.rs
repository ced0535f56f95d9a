//! Conversions of artifacts.

use fleetune_shared::{Artifact, ArtifactFile, ArtifactKind};

use super::{convert_enum, convert_struct, size};

convert_enum!(ArtifactKind, Checkpoint, Adapter, Model, Report);

convert_struct! { ArtifactFile: name, blob, bytes: size }

convert_struct! { Artifact: kind, step, files }
