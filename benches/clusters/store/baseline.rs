//! Baselines for snapshot throughput: a memory-to-memory stream and a file-to-file stream, both
//! without framing or checksums.

use std::io::{self, Read};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aqueduct::tokio::{Listener, Stream};
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, copy_buf};

use crate::Outcome;
use aqueduct_benchkit::now;

/// The port of the server that discards its input.
const DISCARD_PORT: u16 = 17_346;
/// The port of the server that writes its input to a file.
const FILE_PORT: u16 = 17_347;
/// The size of one file read or write, which is the same as for a snapshot.
const CHUNK_BYTES: usize = 1 << 20;

/// Starts two servers: one discards its input, and one writes it to a file. Each sends one byte
/// after it has received a whole stream, so the sender notices any failure.
pub(crate) async fn serve(ip: IpAddr, data: &Path) -> Outcome<()> {
    let listener = Listener::bind((ip, DISCARD_PORT)).await?;
    tokio::spawn(async move {
        let mut chunk = vec![0; 64 << 10];
        while let Ok((mut stream, _)) = listener.accept().await {
            while stream.read(&mut chunk).await.is_ok_and(|len| len > 0) {}
            let _ = stream.write_all(b"!").await;
        }
    });
    let (listener, path) = (
        Listener::bind((ip, FILE_PORT)).await?,
        data.join("received"),
    );
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let _ = receive_to_file(stream, &path).await;
        }
    });
    Ok(())
}

async fn receive_to_file(mut stream: Stream, path: &Path) -> Outcome<()> {
    let mut file = File::create(path).await?;
    let (mut chunk, most) = (Vec::with_capacity(CHUNK_BYTES), u64::try_from(CHUNK_BYTES)?);
    while (&mut stream).take(most).read_to_end(&mut chunk).await? > 0 {
        file.write_all(&chunk).await?;
        chunk.clear();
    }
    file.flush().await?;
    stream.write_all(b"!").await?;
    Ok(tokio::fs::remove_file(path).await?)
}

/// Creates a file of length `bytes` in the directory `data`, and returns its path.
pub(crate) fn file(bytes: u64, data: &Path) -> Outcome<PathBuf> {
    let path = data.join("sent");
    let mut file = std::fs::File::create(&path)?;
    io::copy(&mut io::repeat(7).take(bytes), &mut file)?;
    file.sync_all()?;
    Ok(path)
}

/// Returns the time to send this many bytes from memory.
pub(crate) async fn bare(bytes: u64, to: IpAddr) -> Outcome<Duration> {
    let mut stream = Stream::connect((to, DISCARD_PORT)).await?;
    let begin = now();
    let chunk = vec![7; 64 << 10];
    for _ in 0..usize::try_from(bytes)? / chunk.len() {
        stream.write_all(&chunk).await?;
    }
    finish(&mut stream).await?;
    Ok(begin.elapsed())
}

/// Returns the time until the receiver has written this file, without syncing it.
pub(crate) async fn from_file(path: &Path, to: IpAddr) -> Outcome<Duration> {
    let mut stream = Stream::connect((to, FILE_PORT)).await?;
    let mut file = BufReader::with_capacity(CHUNK_BYTES, File::open(path).await?);
    let begin = now();
    copy_buf(&mut file, &mut stream).await?;
    finish(&mut stream).await?;
    Ok(begin.elapsed())
}

async fn finish(stream: &mut Stream) -> io::Result<()> {
    stream.shutdown().await?;
    stream.read_u8().await.map(drop)
}
