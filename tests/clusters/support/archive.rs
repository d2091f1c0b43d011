//! The archives that `fixtures/create.sh` creates. Each holds data written by a release, and
//! JSON files with what that release printed about the data.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use aqueduct_kv::{StateMachine, Versioned};
use bytes::Bytes;
use serde_json::Value;
use tempfile::TempDir;

/// The cluster ID that the `aqueduct` command uses.
pub const CLUSTER: u128 = 0x6b76_6578;

pub const RELEASES: [&str; 5] = ["caf9491", "09db6343", "05ccb487", "fe9ba310", "38c18224"];

pub type Records = BTreeMap<Bytes, Versioned>;

pub struct Archive(TempDir);

impl Archive {
    pub fn unpack(release: &str, name: &str) -> Self {
        println!("release {release}");
        let directory = tempfile::tempdir().unwrap();
        let fixtures = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("kv/fixtures")
            .join(release);
        let mut tar = Command::new("tar");
        tar.arg("-xozf")
            .arg(fixtures.join(format!("{name}.tar.gz")));
        assert!(tar.current_dir(&directory).status().unwrap().success());
        Archive(directory)
    }

    pub fn path(&self, name: impl ToString) -> PathBuf {
        self.0.path().join(name.to_string())
    }

    pub fn objects(&self, name: &str) -> Vec<Value> {
        let text = std::fs::read_to_string(self.path(name)).unwrap();
        Vec::from_iter(text.lines().map(|it| serde_json::from_str(it).unwrap()))
    }

    pub fn records(&self, name: &str) -> Records {
        let record = |it: &Value| Versioned {
            value: bytes(it, "value"),
            create_rev: it["create_revision"].as_u64().unwrap(),
            mod_rev: it["mod_revision"].as_u64().unwrap(),
            lease: it["lease"].as_u64(),
            is_final: it["write_once"].as_bool().unwrap(),
        };
        let objects = self.objects(name);
        Records::from_iter(objects.iter().map(|it| (bytes(it, "key"), record(it))))
    }
}

pub fn records_of(state: &StateMachine) -> Records {
    let records = state.range(b"", None);
    Records::from_iter(records.map(|(key, record)| (key.clone(), record.clone())))
}

fn bytes(object: &Value, name: &str) -> Bytes {
    if let Some(text) = object[name].as_str() {
        return text.to_owned().into();
    }
    let hex = object[format!("{name}_hex")].as_str().unwrap();
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte).collect()
}
