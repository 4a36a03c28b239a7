//! Transfers the contents of large values between agents, each on a separate connection.

use std::net::SocketAddr;

use quorate_proto::BlobHash;
use quorate_proto::noise::Channel;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::frames::{Frame, next, write};
use super::{Control, STALL_TIMEOUT};

/// Bytes of contents in one frame. It is small, so that other connections need not wait for a large value.
pub(super) const CHUNK: usize = 64 * 1024;

/// The contents that a peer sends for [`Control::fetch`], in pieces.
pub struct Transfer {
    stream: TcpStream,
    channel: Channel,
    buffer: Vec<u8>,
}

impl Transfer {
    /// The next piece; `None`: the peer does not have the contents.
    pub async fn next(&mut self) -> std::io::Result<Option<Vec<u8>>> {
        loop {
            match next(&mut self.channel)? {
                Some(Frame::Chunk(bytes)) if !bytes.is_empty() => return Ok(Some(bytes)),
                Some(Frame::Gone) => return Ok(None),
                Some(_) => return Err(std::io::ErrorKind::InvalidData.into()),
                None => {}
            }
            // A new leader may wait for these contents, so a silent peer is soon replaced by another one.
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
        write(&mut stream, &mut channel, &Frame::Fetch(hash, len)).await?;
        Ok(Transfer { stream, channel, buffer: vec![0; CHUNK] })
    }

    /// Answers [`Control::fetch`] of a peer.
    pub(super) async fn send_contents(
        &self,
        hash: BlobHash,
        len: u32,
        stream: &mut TcpStream,
        channel: &mut Channel,
    ) -> std::io::Result<()> {
        let _turn = self.shared.sending.acquire().await.map_err(std::io::Error::other)?;
        let found = self.shared.blobs.file(hash).ok().filter(|(_, length)| *length == u64::from(len));
        let Some((file, _)) = found else { return write(stream, channel, &Frame::Gone).await };
        let mut file = tokio::fs::File::from_std(file);
        let mut left = usize::try_from(len).unwrap_or_default();
        while left > 0 {
            let mut piece = vec![0; left.min(CHUNK)];
            file.read_exact(&mut piece).await?;
            left -= piece.len();
            write(stream, channel, &Frame::Chunk(piece)).await?;
        }
        stream.shutdown().await
    }
}
