//! The reading end of an unencrypted lane. While frames arrive often, the network thread lends it to the worker that they are for.
//!
//! A frame then wakes that worker alone, and not the network thread first. Both threads poll the same future, so the frames keep their order.
//! The network thread still polls it every [`CHECK_TIME`], so a long command delays the answer to a ping by no more than that.

use std::convert::Infallible;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::thread::ThreadId;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _, MaybeDone, maybe_done};
use parking_lot::Mutex;
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::task::coop;
use tokio::time::Instant;

use crate::base::os::ticks::aligned_interval;

/// The interval at which the network thread looks after a lent reader.
const CHECK_TIME: Duration = Duration::from_millis(10);
/// With fewer wake-ups in that time, the checks would cost about what a loan saves.
const MIN_WAKE_UPS: u32 = 3;
/// A read clears its buffer first, so it takes no more of a large one.
const MAX_READ_BYTES: usize = 256 * 1024;

/// A socket that does not block, and that no runtime watches. A read that is pending must be polled again by [`drive`].
#[derive(Clone)]
pub(crate) struct SharedSocket(Arc<TcpStream>);

impl SharedSocket {
    pub(crate) fn new(stream: tokio::net::TcpStream) -> io::Result<Self> {
        Ok(Self(Arc::new(stream.into_std()?)))
    }

    /// Makes the calling thread's runtime wake up for input, until the result is dropped.
    #[expect(deprecated, reason = "its successor is unsafe, and the socket stays open as that requires")]
    fn watch(&self) -> io::Result<AsyncFd<Self>> {
        AsyncFd::with_interest(self.clone(), Interest::READABLE)
    }
}

impl AsRawFd for SharedSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

impl AsyncRead for SharedSocket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        // A socket that is never empty must not keep its thread from other tasks.
        ready!(coop::poll_proceed(context)).made_progress();
        let room = buffer.initialize_unfilled_to(buffer.remaining().min(MAX_READ_BYTES));
        match (&*self.0).read(room) {
            Err(why) if why.kind() == ErrorKind::WouldBlock => Poll::Pending,
            result => Poll::Ready(result.map(|bytes| buffer.advance(bytes))),
        }
    }
}

/// A full socket is an error. This end writes only reports of a few bytes, so the other has then long stopped reading.
impl AsyncWrite for SharedSocket {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready((&*self.0).write(bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.shutdown(Shutdown::Write))
    }
}

/// Makes the network thread poll the future.
#[derive(Default)]
struct PollRequest(Notify);

impl Wake for PollRequest {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// The future that reads a socket, and what either thread needs to poll it.
struct Reader {
    socket: SharedSocket,
    future: Mutex<MaybeDone<BoxFuture<'static, io::Result<()>>>>,
    poll_request: Arc<PollRequest>,
    waker: Waker,
    /// The network thread's runtime. Its timers fire while a worker is busy too.
    runtime: Handle,
    /// How often input has woken either thread since the last check.
    wake_ups: AtomicU32,
}

impl Reader {
    /// Polls the future, which reads until the socket is empty or it waits for something else.
    fn poll(&self) -> Poll<()> {
        let _in_runtime = self.runtime.enter();
        self.future.lock().poll_unpin(&mut Context::from_waker(&self.waker))
    }

    /// Waits for new input. Returns `false` if the socket has closed, after which it is always ready.
    async fn next_input(&self, watched: &AsyncFd<SharedSocket>) -> bool {
        let Ok(mut readiness) = watched.readable().await else { return false };
        readiness.clear_ready();
        self.wake_ups.fetch_add(1, Ordering::Relaxed);
        !readiness.ready().is_read_closed()
    }

    fn has_woken_often(&self) -> bool {
        self.wake_ups.load(Ordering::Relaxed) >= MIN_WAKE_UPS
    }

    /// Reads on the network thread. Returns `None` if the future has ended, and otherwise the sender that ends a loan when it is dropped.
    async fn read_until_lent(
        self: &Arc<Self>,
        lend: &impl Fn(Loan) -> bool,
    ) -> io::Result<Option<oneshot::Sender<Infallible>>> {
        let watched = self.socket.watch()?;
        let mut is_open = true;
        let mut counted_from = Instant::now();
        while self.poll().is_pending() {
            if is_open && self.has_woken_often() {
                self.wake_ups.store(0, Ordering::Relaxed);
                let (ends_loan, ended) = oneshot::channel();
                if lend(Loan { reader: Arc::clone(self), ended }) {
                    return Ok(Some(ends_loan));
                }
            }
            tokio::select! {
                is_still_open = self.next_input(&watched), if is_open => is_open = is_still_open,
                () = self.poll_request.0.notified() => {}
            }
            if counted_from.elapsed() > CHECK_TIME {
                counted_from = Instant::now();
                self.wake_ups.store(0, Ordering::Relaxed);
            }
        }
        Ok(None)
    }

    /// Does what the worker leaves to the network thread. Returns when the lane is calm, the worker is busy, or the future has ended.
    async fn look_after_loan(&self) {
        let mut checks = aligned_interval(CHECK_TIME);
        // The first period is a part of one, which says nothing.
        self.wake_ups.store(MIN_WAKE_UPS, Ordering::Relaxed);
        loop {
            tokio::select! {
                () = self.poll_request.0.notified() => {}
                _ = checks.tick() => {
                    if self.wake_ups.swap(0, Ordering::Relaxed) < MIN_WAKE_UPS {
                        return;
                    }
                }
            }
            if self.poll().is_ready() {
                return;
            }
        }
    }
}

/// Runs a future that reads this socket. `lend` passes a loan to a worker, and returns `false` if none should get it.
pub(crate) async fn drive(
    socket: SharedSocket,
    future: impl Future<Output = io::Result<()>> + Send + 'static,
    lend: impl Fn(Loan) -> bool,
) -> io::Result<()> {
    let poll_request = Arc::<PollRequest>::default();
    let reader = Arc::new(Reader {
        socket,
        future: Mutex::new(maybe_done(future.boxed())),
        waker: Waker::from(Arc::clone(&poll_request)),
        poll_request,
        runtime: Handle::current(),
        wake_ups: AtomicU32::new(0),
    });
    let alternate = async {
        while let Some(_ends_loan) = reader.read_until_lent(&lend).await? {
            reader.look_after_loan().await;
        }
        Ok(())
    };
    let watch_result = alternate.await;
    // A busy worker may keep the socket for a while. It fails only if the other end has closed it already.
    let _ = reader.socket.0.shutdown(Shutdown::Both);
    let mut ended = std::mem::replace(&mut *reader.future.lock(), MaybeDone::Done(Ok(())));
    Pin::new(&mut ended).take_output().unwrap_or(watch_result)
}

/// A worker's right to read a lane.
pub(crate) struct Loan {
    reader: Arc<Reader>,
    ended: oneshot::Receiver<Infallible>,
}

impl Loan {
    /// Reads on the calling thread until the loan ends. If it returns earlier, the next check ends the loan.
    pub(crate) async fn read(self) {
        let Self { reader, mut ended } = self;
        // A busy worker finds loans that have ended. Their watches would keep the current one from registering.
        if ended.try_recv() == Err(oneshot::error::TryRecvError::Closed) {
            return;
        }
        let Ok(watched) = reader.socket.watch() else { return };
        loop {
            let is_open = tokio::select! {
                biased;
                _ = &mut ended => return,
                is_open = reader.next_input(&watched) => is_open,
            };
            if reader.poll().is_ready() || !is_open {
                return reader.waker.wake_by_ref();
            }
        }
    }
}

/// Returns once the future that awaits it is polled on this thread, which must be that of its [`drive`].
pub(crate) async fn return_to(network_thread: ThreadId) {
    std::future::poll_fn(|context| {
        if std::thread::current().id() == network_thread {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use std::io::Write as _;
    use std::net::{TcpListener, TcpStream};
    use std::sync::mpsc::{Receiver, Sender, channel};
    use std::thread::{self, JoinHandle, ThreadId};
    use std::time::Duration;

    use tokio::io::AsyncReadExt as _;
    use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

    use super::{Loan, SharedSocket, drive, return_to};

    const DEADLINE: Duration = Duration::from_secs(60);
    /// A byte that only the network thread handles.
    const PING: u8 = u8::MAX;

    enum Job {
        Read(Loan),
        /// Blocks the worker from when it signals until the sender of the other channel is dropped.
        Block(Sender<()>, Receiver<()>),
    }

    /// A connection whose reader reports each byte with the thread that has handled it.
    struct Lane {
        writer: TcpStream,
        handled: Receiver<(u8, ThreadId)>,
        jobs: UnboundedSender<Job>,
        network: JoinHandle<std::io::Result<()>>,
    }

    fn run<T>(future: impl Future<Output = T>) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, future)
    }

    fn start_worker() -> UnboundedSender<Job> {
        let (jobs, mut inbox) = unbounded_channel();
        thread::spawn(move || {
            run(async {
                while let Some(job) = inbox.recv().await {
                    match job {
                        Job::Read(loan) => drop(tokio::task::spawn_local(loan.read())),
                        Job::Block(blocked, released) => {
                            blocked.send(()).unwrap();
                            released.recv().unwrap_err();
                        }
                    }
                }
            });
        });
        jobs
    }

    async fn report_bytes(mut socket: SharedSocket, handled: Sender<(u8, ThreadId)>) -> std::io::Result<()> {
        let network_thread = thread::current().id();
        loop {
            let byte = socket.read_u8().await?;
            if byte == PING {
                return_to(network_thread).await;
            }
            handled.send((byte, thread::current().id())).unwrap();
        }
    }

    impl Lane {
        /// Returns a lane that its worker has just read.
        fn lent() -> Self {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let writer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            writer.set_nodelay(true).unwrap();
            let (accepted, _) = listener.accept().unwrap();
            accepted.set_nonblocking(true).unwrap();
            let jobs = start_worker();
            let worker = jobs.clone();
            let (reporter, handled) = channel();
            let network = thread::spawn(move || {
                let socket = SharedSocket(accepted.into());
                run(drive(socket.clone(), report_bytes(socket, reporter), |loan| worker.send(Job::Read(loan)).is_ok()))
            });
            let mut lane = Self { writer, handled, jobs, network };
            lane.send_until_lent();
            lane
        }

        fn send_until_lent(&mut self) {
            let began = Instant::now();
            while self.is_handled_by_network(0) {
                assert!(began.elapsed() < DEADLINE, "the worker never reads");
            }
        }

        fn is_handled_by_network(&mut self, byte: u8) -> bool {
            self.writer.write_all(&[byte]).unwrap();
            let (found, thread) = self.handled.recv_timeout(DEADLINE).unwrap();
            assert_eq!(found, byte);
            thread == self.network.thread().id()
        }
    }

    #[test]
    fn input_keeps_its_order_and_pings_stay_with_the_network_thread() {
        let mut lane = Lane::lent();
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..50 {
            lane.send_until_lent();
            let bytes: Vec<u8> = (0..rng.usize(1..500)).map(|_| rng.u8(PING - 50..)).collect();
            for chunk in bytes.chunks(rng.usize(1..200)) {
                lane.writer.write_all(chunk).unwrap();
            }
            for byte in bytes {
                let (found, thread) = lane.handled.recv_timeout(DEADLINE).unwrap();
                assert_eq!(found, byte);
                assert!(byte != PING || thread == lane.network.thread().id());
            }
        }
    }

    #[test]
    fn network_thread_reads_while_the_worker_is_busy() {
        let mut lane = Lane::lent();
        let ((blocks, blocked), (release, released)) = (channel(), channel());
        assert!(lane.jobs.send(Job::Block(blocks, released)).is_ok());
        blocked.recv().unwrap();
        for byte in 0..20 {
            assert!(lane.is_handled_by_network(byte));
        }
        drop(release);
        lane.send_until_lent();
    }

    #[test]
    fn end_of_a_lent_connection_is_returned() {
        let Lane { writer, network, .. } = Lane::lent();
        drop(writer);
        assert_eq!(network.join().unwrap().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    }
}
