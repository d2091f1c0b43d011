//! Gives a copy its mode and time, so that it is never more readable than its source.

use std::fs::File;
use std::io;

use super::protocol::Properties;
use super::status::Status;

/// Returns the nine permission bits and a directory's sticky bit.
pub(super) fn of(status: &Status) -> u16 {
    status.mode & if status.is_dir() { 0o1777 } else { 0o777 }
}

/// Returns the permission bits with which users other than the owner can read.
fn read_bits(status: &Status) -> u16 {
    if status.is_dir() { 0o055 } else { 0o044 }
}

/// Returns those of the bits for reading that the entry grants to users other than its owner.
pub(super) fn readers(status: &Status) -> u16 {
    of(status) & read_bits(status)
}

/// Returns the mode of `found`, reduced if it is more readable than a source with mode `source`.
pub(super) fn limited(found: &Status, source: u16) -> u16 {
    match of(found) & !source & read_bits(found) {
        0 => of(found),
        _ => of(found) & (source | 0o700),
    }
}

/// Returns the mode that gives `found` the bits `mode`, or `None` if it has them or the system has
/// no modes. A directory keeps the set-group-ID and sticky bits that it has at the receiver.
pub(super) fn change(found: &Status, mode: u16) -> Option<u16> {
    let (wanted, present) = match found.is_dir() {
        true => (found.mode & 0o7000 | mode, found.mode),
        false => (mode & 0o777, found.mode & 0o777),
    };
    (cfg!(unix) && wanted != present).then_some(wanted)
}

fn wanted(found: &Status, properties: Properties) -> Option<u16> {
    match properties.modified {
        Some(_) => change(found, properties.mode),
        None => change(found, limited(found, properties.mode)),
    }
}

/// Returns whether [`apply`] would change nothing.
pub(super) fn is_applied(found: &Status, properties: Properties) -> bool {
    let has_time = |time| found.modified == Some(time);
    wanted(found, properties).is_none() && properties.modified.is_none_or(has_time)
}

pub(super) fn apply(file: &File, properties: Properties) -> io::Result<()> {
    if let Some(time) = properties.modified {
        file.set_modified(time)?;
    }
    wanted(&Status::of(file)?, properties).map_or(Ok(()), |it| set(file, it))
}

#[cfg_attr(not(unix), expect(unused_variables, reason = "only Unix has modes"))]
pub(super) fn set(file: &File, mode: u16) -> io::Result<()> {
    #[cfg(unix)]
    file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(mode.into()))?;
    Ok(())
}
