//! Tests of the blocking APIs, over real sockets.

mod calls;
mod calls_close;
mod detect;
mod pools;
mod secure;
mod threads;
