//! An in-memory disk that can lose unsynced data, tear writes, fill up, stall and fail.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, mpsc};

use redb::{BackendError, StorageBackend};

use aqueduct_testkit::random::Random;

/// The unit that the hardware writes atomically.
const SECTOR: usize = 512;

/// A handle to a disk. Clones share the same data.
#[derive(Clone, Debug, Default)]
pub struct FaultyDisk(Arc<Mutex<Image>>);

#[derive(Debug, Default)]
struct Image {
    /// The contents that reads return.
    now: Vec<u8>,
    /// The contents that survive a power loss.
    durable: Vec<u8>,
    /// The changes since the last sync.
    unsynced: Vec<Change>,
    /// For each sync that `Faults::syncs_late` has delayed, the changes that it will make durable.
    late: VecDeque<Vec<Change>>,
    syncs: usize,
    faults: Faults,
    /// The next sync waits until this channel closes.
    stall: Option<mpsc::Receiver<()>>,
    sync_time: std::time::Duration,
    /// The number of changes and syncs until the power fails, or `None` if no failure is scheduled.
    /// All files of one machine share the count.
    power: Arc<Mutex<Option<usize>>>,
}

/// The faults to inject.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// Syncs report success, but make nothing durable.
    pub syncs_are_lost: bool,
    /// Syncs fail.
    pub syncs_fail: bool,
    /// Each sync takes effect only this many syncs later, which simulates acknowledging data before
    /// it is durable.
    pub syncs_late: usize,
    /// The size of the disk in bytes.
    pub capacity: Option<usize>,
}

#[derive(Clone, Debug)]
enum Change {
    Write(usize, Vec<u8>),
    Len(usize),
}

/// Without optimization, `Vec::resize` would stall a large log for longer than an election timeout.
fn resize(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    bytes.extend_from_slice(&vec![0; len - bytes.len()]);
}

impl Change {
    fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Change::Len(len) => resize(bytes, *len),
            Change::Write(at, data) => {
                let end = at + data.len();
                if bytes.len() < end {
                    resize(bytes, end);
                }
                bytes[*at..end].copy_from_slice(data);
            }
        }
    }

    /// Returns a random prefix of whole sectors, as left by a power loss during the write.
    fn torn(&self, random: &mut Random) -> Change {
        match self {
            Change::Len(len) => Change::Len(*len),
            Change::Write(at, data) => {
                let sectors = data.len().div_ceil(SECTOR);
                let kept = random.below(sectors + 1) * SECTOR;
                Change::Write(*at, data[..kept.min(data.len())].to_vec())
            }
        }
    }
}

impl FaultyDisk {
    pub fn set_faults(&self, faults: Faults) {
        self.0.lock().unwrap().faults = faults;
    }

    /// Makes each sync block for this long.
    pub fn set_sync_time(&self, time: std::time::Duration) {
        self.0.lock().unwrap().sync_time = time;
    }

    /// Blocks the next sync until the returned sender is dropped.
    pub fn stall(&self) -> mpsc::Sender<()> {
        let (sender, receiver) = mpsc::channel();
        self.0.lock().unwrap().stall = Some(receiver);
        sender
    }

    /// Returns the number of sync calls.
    pub fn syncs(&self) -> usize {
        self.0.lock().unwrap().syncs
    }

    /// Returns a fault-free copy of the disk as it would be after a power loss. Synced data
    /// survives, and each unsynced write is randomly kept, torn or lost.
    pub fn crashed(&self, random: &mut Random) -> FaultyDisk {
        let image = self.0.lock().unwrap();
        let mut bytes = image.durable.clone();
        if !image.late.is_empty() {
            return FaultyDisk::holding(bytes);
        }
        for change in &image.unsynced {
            match random.below(3) {
                0 => {}
                1 => change.torn(random).apply(&mut bytes),
                _ => change.apply(&mut bytes),
            }
        }
        FaultyDisk::holding(bytes)
    }

    /// Cuts the power after this many more changes and syncs, possibly during a commit. Later
    /// writes appear to succeed, but never become durable.
    pub fn lose_power(&self, after: usize) {
        *self.power().lock().unwrap() = Some(after);
    }

    /// Cancels a scheduled power loss, unless it has already happened.
    pub fn keep_power(&self) {
        let power = self.power();
        let mut power = power.lock().unwrap();
        *power = power.filter(|left| *left == 0);
    }

    pub fn has_power(&self) -> bool {
        *self.power().lock().unwrap() != Some(0)
    }

    /// Makes both disks lose power at the same moment. Operations on either one count down to it.
    pub fn share_power_of(&self, other: &FaultyDisk) {
        self.0.lock().unwrap().power = other.power();
    }

    fn power(&self) -> Arc<Mutex<Option<usize>>> {
        self.0.lock().unwrap().power.clone()
    }

    /// Returns a copy of the current contents.
    pub fn bytes(&self) -> Vec<u8> {
        self.0.lock().unwrap().now.clone()
    }

    pub fn holding(bytes: Vec<u8>) -> FaultyDisk {
        FaultyDisk(Arc::new(Mutex::new(Image {
            now: bytes.clone(),
            durable: bytes,
            ..Image::default()
        })))
    }
}

impl Image {
    fn change(&mut self, change: Change) -> io::Result<()> {
        let end = match &change {
            Change::Len(len) => *len,
            Change::Write(at, data) => at + data.len(),
        };
        if self.faults.capacity.is_some_and(|capacity| end > capacity) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        change.apply(&mut self.now);
        if self.draw_power() {
            self.unsynced.push(change);
        }
        Ok(())
    }

    fn sync(&mut self) {
        let changes = std::mem::take(&mut self.unsynced);
        self.late.push_back(changes);
        while self.late.len() > self.faults.syncs_late {
            for change in self.late.pop_front().unwrap() {
                change.apply(&mut self.durable);
            }
        }
    }

    /// Counts one operation towards a scheduled power loss, and returns whether power is still on.
    fn draw_power(&self) -> bool {
        match &mut *self.power.lock().unwrap() {
            None => true,
            Some(0) => false,
            Some(left) => {
                *left -= 1;
                true
            }
        }
    }
}

impl StorageBackend for FaultyDisk {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(u64::try_from(self.0.lock().unwrap().now.len()).unwrap())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let image = self.0.lock().unwrap();
        let at = usize::try_from(offset).unwrap();
        let found = image.now.get(at..at + out.len());
        out.copy_from_slice(found.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let len = usize::try_from(len).unwrap();
        Ok(self.0.lock().unwrap().change(Change::Len(len))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let stall = self.0.lock().unwrap().stall.take();
        stall.into_iter().flatten().for_each(drop);
        let sync_time = self.0.lock().unwrap().sync_time;
        // A slow disk blocks its caller.
        let (_sender, never) = std::sync::mpsc::channel::<()>();
        _ = never.recv_timeout(sync_time);
        let mut image = self.0.lock().unwrap();
        image.syncs += 1;
        if image.faults.syncs_fail {
            return Err(io::Error::other("injected sync failure").into());
        }
        if !image.faults.syncs_are_lost && image.draw_power() {
            image.sync();
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let at = usize::try_from(offset).unwrap();
        let change = Change::Write(at, data.to_vec());
        Ok(self.0.lock().unwrap().change(change)?)
    }
}
