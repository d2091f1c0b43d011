//! What a snapshot is compared with: a stream of nothing but bytes, and one from a file to a file, without frames or checksums.

use std::io::{self, Read};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aqueduct::tokio::{Listener, Stream};
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, copy_buf};

use crate::Outcome;
use aqueduct_benchkit::now;

/// The ports of who throws away what comes, and of who writes it to a file.
const DROPS: u16 = 17_346;
const KEEPS: u16 = 17_347;
/// Bytes of one read or write of a file, as a snapshot has them.
const PIECE_BYTES: usize = 1 << 20;

/// Takes streams of both kinds, and says when it has all of each. Who sent one sees it if that fails.
pub(crate) async fn serve(ip: IpAddr, data: &Path) -> Outcome<()> {
    let listener = Listener::bind((ip, DROPS)).await?;
    tokio::spawn(async move {
        let mut piece = vec![0; 64 << 10];
        while let Ok((mut stream, _)) = listener.accept().await {
            while stream.read(&mut piece).await.is_ok_and(|len| len > 0) {}
            let _ = stream.write_all(b"!").await;
        }
    });
    let (listener, path) = (Listener::bind((ip, KEEPS)).await?, data.join("received"));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let _ = keep(stream, &path).await;
        }
    });
    Ok(())
}

async fn keep(mut stream: Stream, path: &Path) -> Outcome<()> {
    let mut file = File::create(path).await?;
    let (mut piece, most) = (Vec::with_capacity(PIECE_BYTES), u64::try_from(PIECE_BYTES)?);
    while (&mut stream).take(most).read_to_end(&mut piece).await? > 0 {
        file.write_all(&piece).await?;
        piece.clear();
    }
    file.flush().await?;
    stream.write_all(b"!").await?;
    Ok(tokio::fs::remove_file(path).await?)
}

/// Makes a file of so many bytes.
pub(crate) fn file(bytes: u64, data: &Path) -> Outcome<PathBuf> {
    let path = data.join("sent");
    let mut file = std::fs::File::create(&path)?;
    io::copy(&mut io::repeat(7).take(bytes), &mut file)?;
    file.sync_all()?;
    Ok(path)
}

/// How long so many bytes take.
pub(crate) async fn bare(bytes: u64, to: IpAddr) -> Outcome<Duration> {
    let mut stream = Stream::connect((to, DROPS)).await?;
    let begin = now();
    let piece = vec![7; 64 << 10];
    for _ in 0..usize::try_from(bytes)? / piece.len() {
        stream.write_all(&piece).await?;
    }
    finish(&mut stream).await?;
    Ok(begin.elapsed())
}

/// How long this file takes until it is written there, and not synced.
pub(crate) async fn from_file(path: &Path, to: IpAddr) -> Outcome<Duration> {
    let mut stream = Stream::connect((to, KEEPS)).await?;
    let mut file = BufReader::with_capacity(PIECE_BYTES, File::open(path).await?);
    let begin = now();
    copy_buf(&mut file, &mut stream).await?;
    finish(&mut stream).await?;
    Ok(begin.elapsed())
}

async fn finish(stream: &mut Stream) -> io::Result<()> {
    stream.shutdown().await?;
    stream.read_u8().await.map(drop)
}
