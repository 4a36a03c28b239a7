//! Transfers blobs between agents, each on a separate connection.

use std::net::SocketAddr;

use quorate_proto::BlobHash;
use quorate_proto::noise::Channel;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::frames::{Frame, next_frame, write_frame};
use super::{Control, STALL_TIMEOUT};

/// Blob bytes per frame. Chunks are small so that a blob does not block other connections.
pub(super) const CHUNK_SIZE: usize = 64 * 1024;

/// The stream of chunks that a peer sends in response to [`Control::fetch`].
pub struct Transfer {
    stream: TcpStream,
    channel: Channel,
    buffer: Vec<u8>,
}

impl Transfer {
    /// Returns the next chunk, or `None` if the peer does not have the blob.
    pub async fn next_chunk(&mut self) -> std::io::Result<Option<Vec<u8>>> {
        loop {
            match next_frame(&mut self.channel)? {
                Some(Frame::Chunk(bytes)) if !bytes.is_empty() => return Ok(Some(bytes)),
                Some(Frame::BlobNotFound) => return Ok(None),
                Some(_) => return Err(std::io::ErrorKind::InvalidData.into()),
                None => {}
            }
            // A new leader may be waiting for this blob, so give up on an unresponsive peer quickly.
            let size = timeout(STALL_TIMEOUT, self.stream.read(&mut self.buffer)).await??;
            if size == 0 {
                return Err(std::io::ErrorKind::UnexpectedEof.into());
            }
            self.channel.feed(&self.buffer[..size]);
        }
    }
}

impl Control {
    /// Requests the contents of a large value from a peer, on a separate connection.
    pub async fn fetch(&self, from: SocketAddr, hash: BlobHash, len: u32) -> std::io::Result<Transfer> {
        let (mut stream, mut channel, _) = self.connect(from).await?;
        write_frame(&mut stream, &mut channel, &Frame::Fetch(hash, len)).await?;
        Ok(Transfer { stream, channel, buffer: vec![0; CHUNK_SIZE] })
    }

    /// Serves a peer's [`Control::fetch`].
    pub(super) async fn send_blob(
        &self,
        hash: BlobHash,
        len: u32,
        stream: &mut TcpStream,
        channel: &mut Channel,
    ) -> std::io::Result<()> {
        let _permit = self.shared.transfer_permits.acquire().await.map_err(std::io::Error::other)?;
        let blob_file = self.shared.blobs.open_file(hash).ok().filter(|(_, length)| *length == u64::from(len));
        let Some((file, _)) = blob_file else { return write_frame(stream, channel, &Frame::BlobNotFound).await };
        let mut file = tokio::fs::File::from_std(file);
        let mut remaining = usize::try_from(len).unwrap_or_default();
        while remaining > 0 {
            let mut chunk = vec![0; remaining.min(CHUNK_SIZE)];
            file.read_exact(&mut chunk).await?;
            remaining -= chunk.len();
            write_frame(stream, channel, &Frame::Chunk(chunk)).await?;
        }
        stream.shutdown().await
    }
}
