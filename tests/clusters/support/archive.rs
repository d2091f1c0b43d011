//! The archives that the scripts in `kv/fixtures` create. Each holds data written by a release, and
//! most hold JSON files with what that release printed about the data.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use aqueduct_kv::{StateMachine, Versioned};
use bytes::Bytes;
use redb::{ReadableDatabase, ReadableTable};
use serde_json::Value;
use tempfile::TempDir;

/// The cluster ID that the `aqueduct` command uses.
pub const CLUSTER: u128 = 0x6b76_6578;

/// The releases, oldest first, as built with `single-term-leader`.
const SINGLE_LEADER: &[&str] = &[
    "caf9491", "09db6343", "05ccb487", "fe9ba310", "38c18224", "929e5b1c", "6c17852b", "897d42bd",
    "4669eb4e",
];
/// The releases as built without it.
const SEVERAL_LEADERS: &[&str] = &[
    "929e5b1c-several-leaders",
    "6c17852b-several-leaders",
    "897d42bd-several-leaders",
    "4669eb4e-several-leaders",
];

const BUILDS: [&[&str]; 2] = match cfg!(feature = "single-term-leader") {
    true => [SINGLE_LEADER, SEVERAL_LEADERS],
    false => [SEVERAL_LEADERS, SINGLE_LEADER],
};
/// The releases that were built like this program.
pub const RELEASES: &[&str] = BUILDS[0];
/// The releases that encode log IDs differently.
pub const OTHER_BUILDS: &[&str] = BUILDS[1];

/// Returns those of [`RELEASES`] that store refusals, checksums and watermarks.
pub fn since_0_3() -> &'static [&'static str] {
    since("897d42bd")
}

/// Returns those of [`RELEASES`] that store checksums of version 2, and the file `moved`.
pub fn since_0_4() -> &'static [&'static str] {
    since("4669eb4e")
}

fn since(commit: &str) -> &'static [&'static str] {
    let first = RELEASES.iter().position(|it| it.starts_with(commit));
    &RELEASES[first.unwrap()..]
}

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

    /// Returns whether the log in a directory has this record in its table `meta`.
    pub fn log_has(&self, directory: impl ToString, record: &str) -> bool {
        let rows = content(&self.path(directory).join("log.redb"));
        rows.iter().any(|(name, _)| *name == format!("{record:?}"))
    }

    /// Checks that an attempt to use the directory of node 1 names the cause and changes nothing.
    pub async fn assert_refused_as_other_build(&self, attempt: impl Future<Output = String>) {
        let before = content(&self.path(1));
        assert_names_other_build(&attempt.await);
        assert!(content(&self.path(1)) == before, "the data has changed");
    }
}

pub fn assert_names_other_build(error: &str) {
    let cause = match cfg!(feature = "single-term-leader") {
        true => "written by a build without the feature `single-term-leader`",
        false => "written by a build with the feature `single-term-leader`",
    };
    assert!(error.contains(cause), "{error}");
    assert!(
        !error.contains("corrupt") && !error.contains("damaged"),
        "{error}"
    );
}

/// Lists all that is stored below `path`. Opening a database changes its bytes, so this lists its
/// metadata and entries instead.
fn content(path: &Path) -> Vec<(String, Vec<u8>)> {
    if let Ok(files) = path.read_dir() {
        let files = BTreeSet::from_iter(files.map(|it| it.unwrap().path()));
        return files.iter().flat_map(|it| content(it)).collect();
    } else if path.extension().is_none_or(|it| it != "redb") {
        return vec![(path.display().to_string(), std::fs::read(path).unwrap())];
    }
    // The test itself must not repair the file.
    let copy = tempfile::NamedTempFile::new().unwrap();
    std::fs::copy(path, &copy).unwrap();
    let db = redb::Database::open(&copy).unwrap();
    [rows::<&str>(&db, "meta"), rows::<u64>(&db, "log")].concat()
}

fn rows<K: redb::Key + 'static>(db: &redb::Database, name: &str) -> Vec<(String, Vec<u8>)> {
    let table = redb::TableDefinition::<K, &[u8]>::new(name);
    let Ok(table) = db.begin_read().unwrap().open_table(table) else {
        return Vec::new();
    };
    let rows = table.iter().unwrap().map(Result::unwrap);
    Vec::from_iter(rows.map(|(key, it)| (format!("{:?}", key.value()), it.value().to_vec())))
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
