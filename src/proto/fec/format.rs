//! What the repair packets of all codes have in common.

/// The bit in the `offset` field of a DGRAM that marks it as a repair packet.
pub(super) const MARK: u64 = 1 << 63;
/// Each payload begins with three fields of 16 bits. The second one selects the code.
pub(super) const HEADER_BYTES: usize = 6;
pub(super) const COPY: u16 = 0;
/// The packet carries nothing. It only makes the receiver retain what it reads.
pub(super) const NOTICE: u16 = 0xFFFD;
pub(super) const SPARSE: u16 = 0xFFFE;
pub(super) const SLIDING: u16 = 0xFFFF;

/// Returns the three fields of a payload, and the rest of it.
pub(super) fn split(payload: &[u8]) -> Option<([u16; 3], &[u8])> {
    let (&[a, b, c, d, e, f], rest) = payload.split_first_chunk::<HEADER_BYTES>()?;
    Some(([[a, b], [c, d], [e, f]].map(u16::from_be_bytes), rest))
}

/// Returns the payload that [`split`] takes apart.
pub(super) fn join(fields: [u16; 3], rest: &[u8]) -> Vec<u8> {
    [fields.map(u16::to_be_bytes).as_flattened(), rest].concat()
}

/// Returns the payload that carries `data` uncoded.
pub(super) fn copy_payload(data: &[u8]) -> Option<Vec<u8>> {
    Some(join([u16::try_from(data.len()).ok()?, COPY, 0], data))
}
