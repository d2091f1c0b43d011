//! The least that concurrent calls on one TCP connection need: an ID and a length before each body.
//! It has no flow control, deadlines or limits.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use aqueduct_benchkit::peer::announce;
use aqueduct_transports::kernel::Kernel;
use aqueduct_transports::stream::Peer;
use bytes::{BufMut, Bytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::sync::oneshot;

use super::{Caller, respond};
use crate::scenarios::wide;

type Frame = (u64, Bytes);

pub(crate) struct Framing {
    frames: UnboundedSender<Frame>,
    next_id: AtomicU64,
    open: Arc<Mutex<HashMap<u64, oneshot::Sender<Bytes>>>>,
}

impl Caller for Framing {
    async fn serve(at: SocketAddr) -> io::Result<()> {
        let (listener, address) = Kernel::new("cubic").listen(at)?;
        listener.set_nonblocking(true)?;
        announce(address)?;
        let (stream, _) = TcpListener::from_std(listener)?.accept().await?;
        let (mut input, frames) = start(stream);
        while let Ok((id, request)) = read(&mut input).await {
            let frames = frames.clone();
            tokio::spawn(async move { frames.send((id, respond(request))) });
        }
        Ok(())
    }

    async fn connect(server: SocketAddr) -> io::Result<Self> {
        let socket = Kernel::new("cubic").connect(server).await?;
        socket.set_nonblocking(true)?;
        let (mut input, frames) = start(TcpStream::from_std(socket)?);
        let client = Framing {
            frames,
            next_id: AtomicU64::new(0),
            open: Arc::default(),
        };
        let open = client.open.clone();
        tokio::spawn(async move {
            while let Ok((id, response)) = read(&mut input).await {
                let caller = open.lock().expect("no task panics").remove(&id);
                caller.map(|it| it.send(response));
            }
        });
        Ok(client)
    }

    async fn call(&self, request: Bytes) -> io::Result<Bytes> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (caller, response) = oneshot::channel();
        self.open.lock().expect("no task panics").insert(id, caller);
        self.frames.send((id, request)).map_err(io::Error::other)?;
        response.await.map_err(io::Error::other)
    }
}

/// Starts the task that writes.
fn start(stream: TcpStream) -> (BufReader<OwnedReadHalf>, UnboundedSender<Frame>) {
    let (input, output) = stream.into_split();
    let (frames, queue) = mpsc::unbounded_channel();
    tokio::spawn(write_all(BufWriter::new(output), queue));
    (BufReader::new(input), frames)
}

/// Writes together the frames that are waiting.
async fn write_all(
    mut output: BufWriter<OwnedWriteHalf>,
    mut queue: UnboundedReceiver<Frame>,
) -> io::Result<()> {
    let mut frames = Vec::new();
    while queue.recv_many(&mut frames, usize::MAX).await > 0 {
        for (id, body) in frames.drain(..) {
            output.write_u64(id).await?;
            output.write_u64(wide(body.len())).await?;
            output.write_all(&body).await?;
        }
        output.flush().await?;
    }
    Ok(())
}

async fn read(input: &mut BufReader<OwnedReadHalf>) -> io::Result<Frame> {
    let id = input.read_u64().await?;
    let len = usize::try_from(input.read_u64().await?).map_err(io::Error::other)?;
    let mut body = Vec::with_capacity(len).limit(len);
    while body.has_remaining_mut() {
        if input.read_buf(&mut body).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok((id, body.into_inner().into()))
}
