//! A device's socket, which counts the memory of an upload while it arrives.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::documents::devices::{Buffer, Pool};
use crate::documents::quotas::limit_device_buffers;
use crate::documents::sync::device::Device;

pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

pub(super) struct Metered {
    stream: Box<dyn Stream>,
    device: Rc<Device>,
    /// The bytes that were read and belong to no whole message yet. The reader of the messages subtracts those.
    unfinished_bytes: Rc<Cell<usize>>,
    /// The WebSocket's buffer, which stays as large as its largest message.
    buffer: Buffer,
    /// Input that arrives after the shutdown is discarded.
    is_shut_down: bool,
}

impl Metered {
    pub(crate) fn new(stream: Box<dyn Stream>, device: Rc<Device>, unfinished_bytes: Rc<Cell<usize>>) -> Self {
        Self { stream, buffer: device.buffer(Pool::Uploads, 0), device, unfinished_bytes, is_shut_down: false }
    }
}

impl AsyncRead for Metered {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = into.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(cx, into);
        this.unfinished_bytes.update(|bytes| bytes + into.filled().len() - before);
        let growth = this.unfinished_bytes.get().saturating_sub(this.buffer.bytes());
        if growth > 0 && !this.is_shut_down {
            this.buffer.grow(growth);
            limit_device_buffers(&this.device.node, &this.device.connection.subject);
        }
        read
    }
}

impl AsyncWrite for Metered {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_shut_down = true;
        self.buffer = Buffer::new(&self.device.connection, Pool::Uploads, 0);
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
