//! Stores measurements as JSON lines, so that an interrupted run can resume.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Reads all records. A missing file has none.
pub fn load<T: DeserializeOwned>(file: &Path) -> io::Result<Vec<T>> {
    match fs::read_to_string(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        text => text?
            .lines()
            .map(|line| Ok(serde_json::from_str(line)?))
            .collect(),
    }
}

/// Appends one record, creating the file if necessary.
pub fn append(file: &Path, record: &impl Serialize) -> io::Result<()> {
    let line = serde_json::to_string(record)? + "\n";
    OpenOptions::new()
        .create(true)
        .append(true)
        .open(file)?
        .write_all(line.as_bytes())
}
