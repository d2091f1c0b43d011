//! Gives a copy its mode and time, so that it is never more readable than its source.

use std::fs::{File, Metadata, Permissions};
use std::io;

use super::protocol::Properties;

/// Returns the nine permission bits and a directory's sticky bit, or the usual ones on a system that
/// has none.
pub(super) fn of(metadata: &Metadata) -> u16 {
    #[cfg(unix)]
    let mode = {
        let copied = if metadata.is_dir() { 0o1777 } else { 0o777 };
        (std::os::unix::fs::MetadataExt::mode(metadata) & copied) as u16
    };
    #[cfg(not(unix))]
    let mode = if metadata.is_dir() { 0o755 } else { 0o644 };
    mode
}

/// Returns the permission bits with which users other than the owner can read.
fn read_bits(metadata: &Metadata) -> u16 {
    if metadata.is_dir() { 0o055 } else { 0o044 }
}

/// Returns those of the bits for reading that the entry grants to users other than its owner.
pub(super) fn readers(metadata: &Metadata) -> u16 {
    of(metadata) & read_bits(metadata)
}

/// Returns whether some users may not read the file or directory.
pub(super) fn is_restricted(metadata: &Metadata) -> bool {
    !of(metadata) & read_bits(metadata) != 0
}

/// Returns the mode of `found`, reduced if it is more readable than a source with mode `source`.
pub(super) fn limited(found: &Metadata, source: u16) -> u16 {
    match of(found) & !source & read_bits(found) {
        0 => of(found),
        _ => of(found) & (source | 0o700),
    }
}

/// Returns the permissions that give `found` the bits `mode`, or `None` if it has them. A directory
/// keeps the set-group-ID and sticky bits that it has at the receiver.
#[cfg(unix)]
pub(super) fn change(found: &Metadata, mode: u16) -> Option<Permissions> {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    let (wanted, present) = match found.is_dir() {
        true => (
            found.mode() & 0o7000 | u32::from(mode),
            found.mode() & 0o7777,
        ),
        false => (u32::from(mode) & 0o777, found.mode() & 0o777),
    };
    (wanted != present).then(|| Permissions::from_mode(wanted))
}

#[cfg(not(unix))]
pub(super) fn change(_: &Metadata, _: u16) -> Option<Permissions> {
    None
}

fn wanted(found: &Metadata, properties: Properties) -> Option<Permissions> {
    match properties.modified {
        Some(_) => change(found, properties.mode),
        None => change(found, limited(found, properties.mode)),
    }
}

/// Returns whether [`apply`] would change nothing.
pub(super) fn is_applied(found: &Metadata, properties: Properties) -> bool {
    let has_time = |time| found.modified().is_ok_and(|it| it == time);
    wanted(found, properties).is_none() && properties.modified.is_none_or(has_time)
}

pub(super) fn apply(file: &File, properties: Properties) -> io::Result<()> {
    if let Some(time) = properties.modified {
        file.set_modified(time)?;
    }
    wanted(&file.metadata()?, properties).map_or(Ok(()), |it| file.set_permissions(it))
}
