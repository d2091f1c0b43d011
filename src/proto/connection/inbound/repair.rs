//! Recovers lost stream data from repair packets.

use super::{AckDue, Rejected};
use crate::connection::Connection;
use crate::fec::Incoming;
use crate::time::Time;
use crate::trace::Event;
use crate::wire::{Data, Offset};

impl Connection {
    #[inline(never)]
    pub(super) fn process_repair(
        &mut self,
        now: Time,
        id: u64,
        payload: &[u8],
    ) -> Result<AckDue, Rejected> {
        let repair = Incoming::parse(id, payload).ok_or(Rejected)?;
        let (range, has_memory) = (repair.range(), self.buffers.has_unused_share());
        self.buffers.keep_history();
        self.arm_housekeeping(now);
        let stream = self.buffers.receiver.buffer();
        let window = self.buffers.receiver.window();
        let is_needed =
            !stream.has_received(range.clone()) && range.end <= self.buffers.receiver.edge();
        let restored = match repair {
            Incoming::Copy(start, bytes) => is_needed.then(|| vec![(start, bytes.to_vec())]),
            _ if has_memory => {
                // Even symbols that are not needed show that the next ones will need the history.
                let restorer = self.buffers.fec.restorer();
                is_needed
                    .then(|| restorer.add(now, repair, stream, window))
                    .flatten()
            }
            _ => None,
        };
        let Some(restored) = restored else {
            return Ok(AckDue::Late);
        };
        for (start, bytes) in restored {
            self.on_restored(now, start, &bytes)?;
        }
        // The sender repairs only when it has no more data, as if it had set PSH.
        self.reach
            .on_data(now, 1, Some(range.end), &mut self.timers);
        self.expect_data(now);
        Ok(AckDue::Now)
    }

    fn on_restored(&mut self, now: Time, offset: Offset, payload: &[u8]) -> Result<(), Rejected> {
        let data = Data {
            offset,
            payload,
            tracked: u16::MAX,
        };
        self.process_data(&data, false)?;
        let end = offset.plus_len(payload.len());
        self.buffers.fec.on_recovered();
        self.recovery
            .log()
            .record(now, || Event::Recovered(offset..end));
        Ok(())
    }
}
