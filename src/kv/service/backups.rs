//! Streams a backup to a client.

use std::io::{self, Seek};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use aqueduct_raft::internal::TempFile;
use aqueduct_rpc::msg::tokio::{BodyReader, Reply};
use aqueduct_rpc::msg::{Status, code};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;

use super::{DEFAULT_TIMEOUT, KvService, decode};
use crate::backup::header;
use crate::protocol::{Consistency, Outcome};

/// The size limit of a backup request, which holds only a [`Consistency`].
const REQUEST_BYTES_MAX: usize = 16;

impl KvService {
    pub(super) async fn backup(&self, body: BodyReader) -> Result<Reply, Status> {
        let failed = |why: &dyn ToString| Status::refused(code::OVERLOADED, why.to_string());
        let body = body.read_whole(REQUEST_BYTES_MAX).await;
        let consistency: Consistency = decode(&body.map_err(|error| failed(&error))?)?;
        let permit = Arc::clone(&self.backups).try_acquire_owned();
        let permit = permit.map_err(|_| failed(&"another backup is in progress"))?;
        let current =
            tokio::time::timeout(DEFAULT_TIMEOUT, self.catch_up(consistency, DEFAULT_TIMEOUT))
                .await;
        match current {
            Ok(Outcome::Done(())) => {}
            Ok(Outcome::Failed(why)) => return Err(failed(&why)),
            _ => return Err(failed(&"the node cannot reach a majority")),
        }
        let (store, header) = (
            self.node.store.clone(),
            header(self.node.local.net.founding_id()),
        );
        // The task keeps the permit until the file is written, even if the client disconnects.
        let export = tokio::spawn(async move { (store.export(header).await, permit) });
        let (unfinished, permit) = export.await.map_err(|error| failed(&error))?;
        let export = Export::new(unfinished.map_err(|why| failed(&why))?, permit);
        Ok(Reply::stream(export.map_err(|error| failed(&error))?))
    }
}

/// A temporary file, which is removed when the stream ends.
struct Export {
    file: tokio::fs::File,
    _unfinished: TempFile,
    _permit: OwnedSemaphorePermit,
}

impl Export {
    fn new(mut unfinished: TempFile, permit: OwnedSemaphorePermit) -> io::Result<Self> {
        unfinished.file.rewind()?;
        Ok(Export {
            file: unfinished.file.try_clone()?.into(),
            _unfinished: unfinished,
            _permit: permit,
        })
    }
}

impl AsyncRead for Export {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.file).poll_read(cx, buffer)
    }
}
