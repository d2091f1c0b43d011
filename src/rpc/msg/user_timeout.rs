//! The user timeout of the streams that carry calls: how long sent data may go unacknowledged, as
//! with `TCP_USER_TIMEOUT`.

use std::time::Duration;

use aqueduct_net::Stream;
use aqueduct_proto::config::Config;

/// How long a call's data may go unacknowledged. It also bounds the life of a closed connection.
const USER_TIMEOUT: Duration = Duration::from_secs(60);

/// Replaces the transport's default user timeout, but keeps one that the application has chosen. A
/// client does the same for the unreachable timeout, so that calls fail over soon after a server is
/// killed. A server has nowhere to fail over, and its client's NAT may only have lost its table.
pub(super) fn shorten_timeouts(stream: &Stream, is_client: bool) {
    if is_client {
        stream.prefer_fast_failure();
    }
    if stream.user_timeout().ok() == Some(Config::default().user_timeout()) {
        stream
            .set_user_timeout(Some(USER_TIMEOUT))
            .expect("the timeout is in range");
    }
}

#[cfg(test)]
mod tests {
    use aqueduct_net::Listener;

    use super::*;

    #[test]
    fn only_the_default_user_timeout_is_shortened() {
        let listener = Listener::bind("127.0.0.1:0").unwrap();
        let stream = Stream::connect(listener.local_addr().unwrap()).unwrap();
        shorten_timeouts(&stream, true);
        assert_eq!(stream.user_timeout().unwrap(), Some(USER_TIMEOUT));
        for chosen in [None, Some(Duration::from_secs(3_600))] {
            stream.set_user_timeout(chosen).unwrap();
            shorten_timeouts(&stream, true);
            assert_eq!(stream.user_timeout().unwrap(), chosen);
        }
    }
}
