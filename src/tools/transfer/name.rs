//! Validates received file names, and derives the names of their partial files.

use std::ffi::{OsStr, OsString};

use super::digest::Hasher;
use super::protocol::NAME_MAX;

/// The suffix reserved for partial files. In format version 1, a partial file holds only a prefix
/// of the content.
pub(super) const PARTIAL_SUFFIX: &str = ".file_transfer-v1.part";
/// How many bytes of the original name a partial file's name includes, so that users recognize it.
const STEM_MAX: usize = 100;
/// The number of hex digits of the original name's SHA-256 that a partial file's name includes.
/// They distinguish original names that start with the same `STEM_MAX` bytes.
const HASH_DIGITS: usize = 16;

/// A single path component that names a regular file on this system.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct FileName {
    name: OsString,
}

impl FileName {
    /// Validates `name`. An invalid name is rejected, never altered.
    ///
    /// # Errors
    ///
    /// Returns the reason why this system cannot store a file under that name.
    pub(crate) fn parse(name: &[u8]) -> Result<FileName, &'static str> {
        check(name)?;
        if cfg!(windows) {
            check_for_windows(name)?;
        }
        Ok(FileName {
            name: to_os_string(name).ok_or("the name is not UTF-8")?,
        })
    }

    /// Returns the name for use in a path.
    pub(crate) fn as_os_str(&self) -> &OsStr {
        &self.name
    }

    /// Returns the name of the partial file, `STEM.HASH.file_transfer-v1.part`.
    pub(crate) fn partial(&self) -> String {
        let bytes = self.name.as_encoded_bytes();
        let mut hasher = Hasher::default();
        hasher.update(bytes);
        let hash = hasher.digest().to_string();
        let start = bytes[..bytes.len().min(STEM_MAX)].utf8_chunks().next();
        let stem = start.map_or("", |chunk| chunk.valid());
        format!("{stem}.{}{PARTIAL_SUFFIX}", &hash[..HASH_DIGITS])
    }

    /// Returns `NAME.part`, the partial file of the first release. Other programs use that name too.
    pub(crate) fn legacy_partial(&self) -> OsString {
        let mut name = self.name.clone();
        name.push(".part");
        name
    }
}

/// Returns the bytes that represent `name` in an `Entry` frame. Only Unix can send names that are
/// not UTF-8.
pub(crate) fn to_wire(name: &OsStr) -> Result<&[u8], &'static str> {
    if !cfg!(unix) && name.to_str().is_none() {
        return Err("its name is not UTF-8");
    }
    if name.len() > NAME_MAX {
        return Err("its name is longer than 255 bytes");
    }
    Ok(name.as_encoded_bytes())
}

/// Appends `name` to a path in the form that frames use.
pub(super) fn join(directory: &[u8], name: &[u8]) -> Vec<u8> {
    match directory {
        [] => name.to_vec(),
        _ => [directory, b"/", name].concat(),
    }
}

pub(super) fn to_os_string(name: &[u8]) -> Option<OsString> {
    #[cfg(unix)]
    let name = Some(<OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(name));
    #[cfg(not(unix))]
    let name = std::str::from_utf8(name).ok();
    name.map(OsString::from)
}

/// Checks a file name against the rules that hold on every operating system.
fn check(name: &[u8]) -> Result<(), &'static str> {
    if name.is_empty() {
        return Err("the name is empty");
    }
    if name.len() > NAME_MAX {
        return Err("the name is longer than 255 bytes");
    }
    if name == b"." || name == b".." {
        return Err("the name refers to a directory");
    }
    if name.contains(&b'/') || name.contains(&0) {
        return Err("the name contains a slash or a NUL byte");
    }
    // Some file systems ignore case.
    let lowercase = name.to_ascii_lowercase();
    if lowercase.ends_with(PARTIAL_SUFFIX.as_bytes()) {
        return Err("the name is reserved for the receiver's partial files");
    }
    Ok(())
}

/// Checks a file name against the additional rules of Windows.
fn check_for_windows(name: &[u8]) -> Result<(), &'static str> {
    let name = std::str::from_utf8(name).map_err(|_| "the name is not UTF-8")?;
    if name.contains(|char| char < ' ' || r#"\:<>"|?*"#.contains(char)) {
        return Err("the name contains a character that Windows does not allow");
    }
    if name.ends_with([' ', '.']) {
        return Err("Windows does not allow a name to end with a space or a dot");
    }
    if is_windows_device(name) {
        return Err("the name refers to a device on Windows");
    }
    Ok(())
}

/// Returns whether Windows would open a device under this name, with any extension.
fn is_windows_device(name: &str) -> bool {
    let stem = name.split('.').next().unwrap_or(name);
    let stem = stem.trim_end().to_ascii_uppercase();
    let is_digit = |char| matches!(char, '0'..='9' | '¹' | '²' | '³');
    ["CON", "PRN", "AUX", "NUL", "CONIN$", "CONOUT$"].contains(&stem.as_str())
        || matches!(stem.strip_suffix(is_digit), Some("COM" | "LPT"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_and_reserved_names_are_rejected() {
        let long = "n".repeat(NAME_MAX + 1);
        let partial = FileName::parse(b"a").unwrap().partial();
        let paths = ["", ".", "..", "/", "/etc/passwd", "../up", "a/b", "nul\0"];
        let others = [&*long, &*partial, &*partial.to_uppercase()];
        for name in paths.iter().chain(&others) {
            assert!(FileName::parse(name.as_bytes()).is_err(), "{name:?}");
        }
    }

    #[test]
    fn windows_name_rules_apply_only_on_windows() {
        let names = "a\\b,..\\up,C:,C:evil,C:\\evil,stream:hidden,bell\x07,line\nbreak,dot.,\
                     space ,NUL,con.txt,aux.c,Com1,lpt9.log,COM²,conin$,why?,a*,<a>,a|b,\"a\"";
        for name in names.split(',').map(str::as_bytes).chain([&b"\xff"[..]]) {
            assert!(check_for_windows(name).is_err(), "{name:?}");
            assert_eq!(FileName::parse(name).is_ok(), cfg!(unix), "{name:?}");
        }
    }

    #[test]
    fn every_system_accepts_ordinary_names() {
        let long = "n".repeat(NAME_MAX);
        let names = "a,.hidden,...x,größe.txt,two words,console,COM10,a.part,a.PART";
        for name in names.split(',').chain([&*long]) {
            assert_eq!(check_for_windows(name.as_bytes()), Ok(()));
            assert_eq!(FileName::parse(name.as_bytes()).unwrap().as_os_str(), name);
        }
    }

    #[test]
    fn partial_file_names_are_deterministic_short_and_distinct() {
        let partial = |name: &str| FileName::parse(name.as_bytes()).unwrap().partial();
        assert_eq!(partial("abc"), "abc.ba7816bf8f01cfea.file_transfer-v1.part");
        let stem = "日".repeat(84);
        let [one, two] = ["1", "2"].map(|end| partial(&format!("{stem}{end}")));
        assert_ne!(one, two);
        assert!(one.len() <= NAME_MAX && one.starts_with(&"日".repeat(33)));
    }
}
