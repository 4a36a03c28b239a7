//! Keeps the default data directory in the volume of the `Dockerfile`'s image.
//!
//! The image cannot contain the link itself, because it would redirect or bypass a volume that an operator mounts at
//! the default data directory or above it.

use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::Path;

use quorate_config::DATA_DIR;

/// The environment variable in which the image specifies its volume, a subdirectory of its working directory.
pub(crate) const VARIABLE: &str = "QUORATE_IMAGE_VOLUME";

/// Links the default data directory to `volume`, if it would otherwise be created in the container's own file system.
pub(crate) fn link(data_dir: &Path, volume: &Path) {
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    let is_unused_default = data_dir == volume.with_file_name(DATA_DIR) && data_dir.symlink_metadata().is_err();
    let is_ephemeral = data_dir.parent().and_then(device) == device(Path::new("/"));
    let is_writable = volume.is_dir() && quorate_agent::check::directory(volume).is_ok();
    if is_unused_default
        && is_ephemeral
        && is_writable
        && let Err(error) = symlink(volume, data_dir)
    {
        tracing::warn!(%error, "failed to link the data directory to the volume: pass -data-dir {}", volume.display());
    }
}
