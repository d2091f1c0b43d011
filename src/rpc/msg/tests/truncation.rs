//! Cuts the stream at many offsets, and checks that the caller's result is never wrong.

use super::*;

/// The outcome of a call whose stream was cut after a given number of bytes in each direction.
struct Cut {
    executed: bool,
    answered: bool,
    error: Option<RpcError>,
}

fn with_limits(body: &Bytes, up_max: usize, down_max: usize) -> (Cut, usize, usize) {
    let mut pair = Pair::new();
    let id = pair.call(body.clone());
    let (mut up_len, mut down_len) = (0, 0);
    let (mut executed, mut answered, mut error) = (false, false, None);
    loop {
        let (up, down) = (output(&mut pair.client), output(&mut pair.server));
        let up_part = &up[..up.len().min(up_max - up_len)];
        let down_part = &down[..down.len().min(down_max - down_len)];
        (up_len, down_len) = (up_len + up_part.len(), down_len + down_part.len());
        pair.server.handle_bytes(pair.now, up_part);
        pair.client.handle_bytes(pair.now, down_part);
        while let Some(event) = pair.server.poll_event() {
            match event {
                Event::Request(request) if !request.more => executed = true,
                Event::Chunk { data, .. } => pair.server.consumed(id, data.len()),
                Event::End { .. } => executed = true,
                _ => continue,
            }
            if executed {
                pair.server.respond(id, Ext::default(), body.clone());
            }
        }
        while let Some(event) = pair.client.poll_event() {
            match event {
                Event::Response { more: false, .. } | Event::End { .. } => answered = true,
                Event::Chunk { data, .. } => pair.client.consumed(id, data.len()),
                Event::Failed { error: why, .. } => error = Some(why),
                _ => {}
            }
        }
        if up_part.is_empty() && down_part.is_empty() {
            break;
        }
    }
    pair.client.handle_lost("cut");
    while let Some(event) = pair.client.poll_event() {
        if let Event::Failed { error: why, .. } = event {
            error = Some(why);
        }
    }
    (
        Cut {
            executed,
            answered,
            error,
        },
        up_len,
        down_len,
    )
}

impl Cut {
    fn check(&self, context: &str) {
        match &self.error {
            None => assert!(
                self.answered && self.executed,
                "{context}: no answer and no error"
            ),
            Some(error) => {
                assert!(!self.answered, "{context}: answered, and {error}");
                assert!(
                    !self.executed || error.maybe_executed(),
                    "{context}: executed, but {error}"
                );
            }
        }
    }
}

/// Returns the offsets at which to cut a stream of `len` bytes: every byte near both ends, where
/// the frame boundaries are, and a sample in between.
fn cut_offsets(len: usize) -> impl Iterator<Item = usize> {
    let ends = 300;
    (0..len).filter(move |at| *at < ends || *at + ends >= len || at % 311 == 0)
}

#[test]
fn truncated_stream_never_misreports_execution() {
    for body in [
        Bytes::new(),
        pattern(1, 90),
        pattern(2, INLINE_BYTES_MAX + 100),
    ] {
        let (whole, up, down) = with_limits(&body, usize::MAX, usize::MAX);
        assert!(whole.answered && whole.error.is_none());
        let (mut certain, mut unknown) = (0, 0);
        // A cut after the response may lose only a CREDIT frame, so the call can still succeed.
        let mut count = |seen: Cut| match seen.error.map(|error| error.maybe_executed()) {
            Some(true) => unknown += 1,
            Some(false) => certain += 1,
            None => {}
        };
        for cut in cut_offsets(up) {
            let (seen, ..) = with_limits(&body, cut, usize::MAX);
            seen.check(&format!("cut after {cut} of {up} bytes up"));
            count(seen);
        }
        for cut in cut_offsets(down) {
            let (seen, ..) = with_limits(&body, usize::MAX, cut);
            seen.check(&format!("cut after {cut} of {down} bytes down"));
            count(seen);
        }
        println!(
            "{} bytes: of {up} and {down} cuts {certain} certainly not executed, {unknown} unknown",
            body.len()
        );
        assert!(certain > 0 && unknown > 0);
    }
}
