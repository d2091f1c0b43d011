//! Compares scatter-gather datagrams, whose payload stays in the send buffer, with copied ones.

use bytes::Bytes;

use super::*;

/// Alternates `write` and `write_bytes` with an MTU of 65,487 bytes. Returns the first flight of
/// datagrams, and how many of them used scatter-gather.
fn flight(mut batch: Batch, write: usize) -> (Vec<Vec<u8>>, usize) {
    let mut pair = Pair::between(["127.0.0.1:1000", "127.0.0.1:2000"], Config::new());
    pair.settle();
    let (client, now) = (&mut pair.client, pair.now);
    client.on_mtu_probe_acked(65_487);
    for (number, piece) in bytes_of(1, 0, 120_000).chunks(write).enumerate() {
        let written = match number % 2 {
            0 => client.write(piece),
            _ => client.write_bytes(&Bytes::copy_from_slice(piece)),
        };
        assert_eq!(written, Ok(piece.len()));
    }
    let (mut sent, mut hollow) = (Vec::new(), 0);
    while client.poll_transmit(now, &mut batch).is_some() {
        if let Some((_, missing)) = batch.hollow() {
            batch.fill(client.payload(missing));
            hollow += 1;
        }
        sent.extend(batch.datagrams().map(<[u8]>::to_vec));
        batch.clear();
    }
    (sent, hollow)
}

#[test]
fn scatter_gather_datagrams_equal_copied_ones() {
    for write in [2_048, 9_999, 65_455, 120_000] {
        let (gathered, hollow) = flight(Batch::gathered(), write);
        assert!(hollow > 0, "writes of {write}");
        assert!(
            (gathered, 0) == flight(Batch::new(), write),
            "writes of {write}"
        );
    }
}
