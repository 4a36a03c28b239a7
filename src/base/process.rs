//! Waits for a child process, but not for the processes that it leaves behind.
//!
//! Tokio's `wait_with_output` waits until the pipes are closed, which a background process can delay forever.

use std::io;
use std::os::fd::AsFd;
use std::process::Output;

use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Child;

use crate::runtime;

/// Waits until the process exits, and returns what it wrote to its piped outputs until then.
pub async fn output_at_exit(mut child: Child) -> io::Result<Output> {
    let mut stdout = Capture { pipe: child.stdout.take(), bytes: Vec::new() };
    let mut stderr = Capture { pipe: child.stderr.take(), bytes: Vec::new() };
    let status = tokio::select! {
        status = child.wait() => status?,
        Err(error) = async { tokio::try_join!(stdout.read_until_closed(), stderr.read_until_closed()) } => return Err(error),
    };
    Ok(Output { status, stdout: stdout.finish().await?, stderr: stderr.finish().await? })
}

struct Capture<Pipe> {
    pipe: Option<Pipe>,
    bytes: Vec<u8>,
}

impl<Pipe: AsyncRead + AsFd + Unpin + Send + 'static> Capture<Pipe> {
    /// Unlike `read_to_end`, this is guaranteed to lose nothing if it is canceled.
    async fn read_until_closed(&mut self) -> io::Result<()> {
        let Some(pipe) = &mut self.pipe else { return Ok(()) };
        while pipe.read_buf(&mut self.bytes).await? > 0 {}
        Ok(())
    }

    /// Reads what is in the pipe now. Later output is discarded, because a closed pipe would kill its writer.
    async fn finish(mut self) -> io::Result<Vec<u8>> {
        if let Some(mut pipe) = self.pipe {
            let unread_bytes = rustix::io::ioctl_fionread(&pipe)?;
            (&mut pipe).take(unread_bytes).read_to_end(&mut self.bytes).await?;
            runtime::spawn(async move { drop(tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await) });
        }
        Ok(self.bytes)
    }
}
