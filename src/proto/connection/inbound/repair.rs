//! Recovers lost stream data from repair packets.

use super::{AckDue, Rejected};
use crate::connection::Connection;
use crate::fec::{Codes, Incoming, Repair, SlidingRepair};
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
        let repair = match Repair::parse(id, payload) {
            Some(repair) => Incoming::Block(repair),
            None => Incoming::Sliding(SlidingRepair::parse(id, payload).ok_or(Rejected)?),
        };
        let (range, has_memory) = (repair.range(), self.buffers.has_spare_share());
        self.buffers.receiver.keep_history(has_memory);
        self.arm_housekeeping(now);
        let stream = self.buffers.receiver.buffer();
        let is_needed =
            !stream.has_received(range.clone()) && range.end <= self.buffers.receiver.edge();
        match repair.copy() {
            Some(copy) if is_needed => return self.on_restored(now, range.start, copy),
            None if has_memory => {
                // Even symbols that are not needed show that the next ones will need the history.
                let restorer = self.buffers.fec.restorer();
                if let Some(Some((start, bytes))) =
                    is_needed.then(|| restorer.add(now, repair, stream))
                {
                    return self.on_restored(now, start, &bytes);
                }
            }
            Some(_) | None => {}
        }
        Ok(match self.buffers.fec.codes() {
            Some(Codes::Sliding) => AckDue::Late,
            Some(Codes::Block) | None => AckDue::Soon,
        })
    }

    fn on_restored(
        &mut self,
        now: Time,
        offset: Offset,
        payload: &[u8],
    ) -> Result<AckDue, Rejected> {
        let data = Data {
            offset,
            payload,
            tracked: u16::MAX,
        };
        self.process_data(&data, false)?;
        // The sender repairs only when it has no more data, as if it had set PSH.
        let end = offset.plus_len(payload.len());
        self.reach.on_data(now, 1, Some(end), &mut self.timers);
        self.expect_data(now);
        self.buffers.fec.on_recovered();
        self.recovery
            .log()
            .record(now, || Event::Recovered(offset..end));
        Ok(AckDue::Now)
    }
}
