//! Recovers lost stream data from repair packets.

use std::time::Duration;

use super::{Accepted, Rejected};
use crate::connection::Connection;
use crate::fec::{Decoder, Repair};
use crate::limits::REPAIR_DECODES_PER_SECOND;
use crate::time::Time;
use crate::trace::Event;
use crate::wire::Data;

/// FEC decoding is rate-limited. A single burst may do as much decoding as the limit allows in this
/// much time.
const DECODE_BURST: Duration = Duration::from_millis(100);

impl Connection {
    pub(super) fn process_repair(
        &mut self,
        now: Time,
        id: u64,
        payload: &[u8],
    ) -> Result<Accepted, Rejected> {
        let repair = Repair::parse(id, payload).ok_or(Rejected)?;
        let block = repair.block();
        let range = block.start()..block.end();
        self.receiver.keep_history(!self.account.is_tight());
        self.arm_housekeeping(now);
        if self.receiver.buffer().has_received(range.clone()) || range.end > self.receiver.edge() {
            return Ok(Accepted::default());
        }
        let decoded = repair
            .copy()
            .is_none()
            .then(|| self.decode(now, &repair))
            .flatten();
        let Some(payload) = repair.copy().or(decoded.as_deref()) else {
            return Ok(Accepted::default());
        };
        let data = Data {
            offset: range.start,
            payload,
            tracked: u16::MAX,
        };
        self.process_data(&data, false)?;
        // The sender ends a FEC block only where it has no more data, as if it had set PSH.
        self.reach
            .on_data(now, 1, Some(range.end), &mut self.timers);
        self.expect_data(now);
        self.fec.recovered = self.fec.recovered.saturating_add(1);
        self.recovery.log().record(now, || Event::Recovered(range));
        Ok(Accepted {
            ack_immediately: true,
        })
    }

    /// Adds a repair packet's symbols to those collected for its block. Returns the block's bytes
    /// once there are enough symbols to decode it.
    #[expect(
        clippy::arithmetic_side_effects,
        reason = "arithmetic on `Time` saturates"
    )]
    fn decode(&mut self, now: Time, repair: &Repair<'_>) -> Option<Vec<u8>> {
        if self.account.is_tight() {
            return None;
        }
        let fec = self.fec.activate();
        // The repair packets of one FEC block are sent close together, so only those of the newest
        // block are kept.
        fec.decoder
            .take_if(|it| it.block().start() < repair.block().start());
        let decoder = fec
            .decoder
            .get_or_insert_with(|| Decoder::new(repair.block()));
        decoder.add(repair);
        if fec.decode_clock - now > DECODE_BURST || !decoder.is_ready(self.receiver.buffer()) {
            return None;
        }
        fec.decode_clock =
            fec.decode_clock.max(now) + Duration::from_secs(1) / REPAIR_DECODES_PER_SECOND;
        fec.decoder
            .take()
            .filter(|it| it.block() == repair.block())?
            .decode(self.receiver.buffer())
    }
}
