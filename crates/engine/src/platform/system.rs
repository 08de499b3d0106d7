//! The operating system's files, connections, threads and random numbers.

/// The memory of this process that the kernel cannot drop, with what it has swapped out; `None` if unknown.
pub(crate) fn anonymous_memory_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kib = |name: &str| {
        let rest = status.lines().find_map(|line| line.strip_prefix(name))?;
        rest.split_whitespace().next()?.parse::<u64>().ok()
    };
    Some((kib("RssAnon:")? + kib("VmSwap:").unwrap_or(0)) * 1024)
}

/// Files.
pub(crate) mod disk {
    use std::fs::{self, DirBuilder, OpenOptions};
    use std::io::{self, IoSliceMut};
    use std::num::NonZeroU64;
    use std::os::unix::fs::{DirBuilderExt, FileExt};
    use std::path::{Path, PathBuf};
    use std::sync::atomic::{AtomicBool, Ordering};

    use rustix::buffer::spare_capacity;
    use rustix::fs::{Advice, FsWord, fadvise, fstatfs};
    use rustix::io::{Errno, ReadWriteFlags, pread, preadv2, retry_on_intr};

    use crate::platform::freeing;

    /// An open file.
    #[derive(Debug)]
    pub(crate) struct File {
        file: fs::File,
        is_removed: AtomicBool,
    }

    impl Drop for File {
        fn drop(&mut self) {
            if *self.is_removed.get_mut()
                && let Ok(file) = self.file.try_clone()
            {
                freeing::free_gradually(file);
            }
        }
    }

    impl File {
        fn new(file: fs::File) -> File {
            File { file, is_removed: AtomicBool::new(false) }
        }

        /// Opens an existing file. Only its owner may do that for writing.
        pub(crate) fn open(path: &Path, for_writing: bool) -> io::Result<File> {
            let file = OpenOptions::new().read(true).write(for_writing).open(path)?;
            if !for_writing {
                freeing::announce_reader(&file, path)?;
            }
            Ok(File::new(file))
        }

        /// Creates an empty file, or truncates an existing one.
        pub(crate) fn create(path: &Path) -> io::Result<File> {
            let mut options = OpenOptions::new();
            options.read(true).write(true).create(true).truncate(true).open(path).map(File::new)
        }

        /// Has the file's space freed in steps once this is dropped. No start may need the file any more, even if a
        /// power loss brings its name back.
        pub(crate) fn mark_removed(&self) {
            self.is_removed.store(true, Ordering::Relaxed);
        }

        pub(crate) fn length(&self) -> io::Result<u64> {
            Ok(self.file.metadata()?.len())
        }

        pub(crate) fn read_exact_at(&self, buffer: &mut [u8], at: u64) -> io::Result<()> {
            self.file.read_exact_at(buffer, at)
        }

        /// Reads exactly these bytes into a new buffer.
        pub(crate) fn read_at(&self, at: u64, length: usize) -> io::Result<Vec<u8>> {
            // Only this way goes through libc, where tests make a sector unreadable.
            if length <= 224 << 10 {
                let mut bytes = vec![0; length];
                return self.read_exact_at(&mut bytes, at).map(|()| bytes);
            }
            // jemalloc rounds a longer buffer of zeros up to 256 KiB or more and gives it fresh pages,
            // whose faults cost more than the read.
            let mut bytes = Vec::with_capacity(length);
            while bytes.len() < length {
                let at = at + bytes.len() as u64;
                if retry_on_intr(|| pread(&self.file, spare_capacity(&mut bytes), at))? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            bytes.truncate(length);
            Ok(bytes)
        }

        /// Reads only from the page cache. Fails if that lacks a byte, and on a file system that
        /// cannot tell, such as ZFS or overlayfs.
        pub(crate) fn read_cached_at(&self, at: u64, length: usize) -> io::Result<Vec<u8>> {
            const TMPFS_MAGIC: FsWord = 0x0102_1994;
            let mut bytes = vec![0; length];
            match preadv2(
                &self.file,
                &mut [IoSliceMut::new(&mut bytes)],
                at,
                ReadWriteFlags::NOWAIT,
            ) {
                Ok(read) if read == length => Ok(bytes),
                Err(Errno::OPNOTSUPP) if fstatfs(&self.file)?.f_type == TMPFS_MAGIC => {
                    self.read_at(at, length)
                }
                _ => Err(io::ErrorKind::WouldBlock.into()),
            }
        }

        /// Has the kernel read these bytes into the page cache, and does not wait for them.
        pub(crate) fn prefetch(&self, at: u64, length: u64) {
            // Without this hint, later reads only take longer.
            let _ = fadvise(&self.file, at, NonZeroU64::new(length), Advice::WillNeed);
        }

        pub(crate) fn write_all_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
            self.file.write_all_at(bytes, at)
        }

        /// Makes the file's content durable, with the metadata that is needed to read it
        /// (fdatasync).
        #[allow(clippy::unused_async, reason = "the simulated one waits")]
        pub(crate) async fn sync_data(&self) -> io::Result<()> {
            self.file.sync_data()
        }

        /// Makes the file's content and metadata durable (fsync), but not its name: see
        /// [`sync_dir`].
        pub(crate) fn sync_all(&self) -> io::Result<()> {
            self.file.sync_all()
        }
    }

    pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
        fs::read(path)
    }

    pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    /// Removes a directory with everything in it.
    pub(crate) fn remove_dir_all(path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    /// Creates a directory that only its owner can access.
    pub(crate) fn create_dir(path: &Path) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(path)
    }

    /// As [`create_dir`], but also creates missing ancestors. It is no error if the directory
    /// exists.
    pub(crate) fn create_dir_all(path: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(path)
    }

    /// The paths of all files and directories in a directory.
    pub(crate) fn list_dir(path: &Path) -> io::Result<Vec<PathBuf>> {
        fs::read_dir(path)?.map(|it| Ok(it?.path())).collect()
    }

    /// The free space of a path's file system. If it reports no size, writing has to be tried.
    pub(crate) fn available_bytes(path: &Path) -> u64 {
        let stats = rustix::fs::statvfs(path).ok().filter(|it| it.f_blocks > 0);
        stats.map_or(u64::MAX, |it| it.f_bavail.saturating_mul(it.f_frsize))
    }

    pub(crate) fn exists(path: &Path) -> bool {
        path.exists()
    }

    /// Makes the creation, renaming and removal of files in a directory durable.
    pub(crate) fn sync_dir(path: &Path) -> io::Result<()> {
        fs::File::open(path)?.sync_all()
    }
}

/// Connections between members.
pub(crate) mod net {
    use std::io;

    use hyper::Uri;
    use quorate_io::sockets::{self, AddressInUse};
    use quorate_io::tls;
    use quorate_io::tls::{HttpVersions, Tls};
    use quorate_types::MemberId;

    /// A socket that is bound to an address but does not listen yet.
    pub type BoundPort = tokio::net::TcpSocket;

    pub(crate) type Listener = tokio::net::TcpListener;

    /// A connection as a listener returns it, before [`accept`].
    pub(crate) type Socket = tokio::net::TcpStream;

    pub(crate) type Stream = tls::Stream;

    /// Connects to a peer URL. Only the simulation needs the ID of the member that connects.
    pub(crate) async fn connect(_: MemberId, url: &Uri, tls: &Tls) -> io::Result<Stream> {
        tls.connect(url, HttpVersions::Http1).await
    }

    /// Performs the TLS handshake with a peer, if the port has TLS.
    pub(crate) async fn accept(socket: Socket, tls: Option<&Tls>) -> io::Result<Stream> {
        // Frames are written as a whole, and delaying them to fill a packet would only cost time.
        socket.set_nodelay(true)?;
        tls::accept(socket, tls, HttpVersions::Http1).await
    }

    pub(crate) fn listen(ports: Vec<BoundPort>) -> Result<Vec<Listener>, AddressInUse> {
        sockets::listen(ports)
    }
}

/// Locks that threads share.
pub(crate) mod locks {
    pub(crate) use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
}

/// Threads, and work that blocks.
pub(crate) mod threads {
    use std::io;
    use std::sync::mpsc::{self, Receiver};
    pub(crate) use std::sync::mpsc::{RecvTimeoutError, Sender};
    use std::thread::{self, JoinHandle};
    use std::time::Duration;

    use futures_util::FutureExt;

    /// The receiving end of a queue, for a future that runs in [`Thread::start`]: waiting for a
    /// message blocks the thread.
    #[derive(Debug)]
    pub(crate) struct Queue<T>(Receiver<T>);

    pub(crate) fn queue<T>() -> (Sender<T>, Queue<T>) {
        let (sender, receiver) = mpsc::channel();
        (sender, Queue(receiver))
    }

    #[allow(clippy::unused_async, reason = "the simulated ones wait")]
    impl<T> Queue<T> {
        /// Waits for the next message; `None` when all senders are dropped.
        pub(crate) async fn recv(&mut self) -> Option<T> {
            self.0.recv().ok()
        }

        pub(crate) async fn recv_timeout(
            &mut self,
            limit: Duration,
        ) -> Result<T, RecvTimeoutError> {
            self.0.recv_timeout(limit)
        }

        /// The next message, if there is one already.
        pub(crate) fn try_recv(&mut self) -> Option<T> {
            self.0.try_recv().ok()
        }
    }

    /// A running thread.
    #[derive(Debug)]
    pub(crate) struct Thread(JoinHandle<()>);

    impl Thread {
        /// Starts a thread that runs `work`. Whatever `work` awaits must block the thread and never
        /// return `Pending`.
        pub(crate) fn start(
            name: &str,
            work: impl Future<Output = ()> + Send + 'static,
        ) -> io::Result<Thread> {
            let run = move || {
                let end = work.now_or_never();
                assert!(end.is_some(), "work that waits without blocking");
            };
            thread::Builder::new().name(name.to_owned()).spawn(run).map(Thread)
        }

        /// Waits until the thread has ended, and returns false if it panicked. Returns true at once
        /// if called on the thread itself.
        pub(crate) fn join(self) -> bool {
            self.0.thread().id() == thread::current().id() || self.0.join().is_ok()
        }
    }

    /// Runs `read` on a thread for blocking work, and returns the receiver of what it reads. `read`
    /// gets a function to which it passes one piece after the other. That function blocks while
    /// `max_queued` pieces wait to be received. It returns false if the receiver was dropped, and
    /// `read` has to return then.
    pub(crate) fn read_ahead<T: Send + 'static>(
        max_queued: usize,
        read: impl FnOnce(&mut dyn FnMut(T) -> bool) + Send + 'static,
    ) -> tokio::sync::mpsc::Receiver<T> {
        let (send, receive) = tokio::sync::mpsc::channel(max_queued);
        tokio::task::spawn_blocking(move || read(&mut |it| send.blocking_send(it).is_ok()));
        receive
    }

    /// Runs `work` on a thread for blocking work. `None` if the runtime is shutting down, or if
    /// `work` panicked.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        tokio::task::spawn_blocking(work).await.ok()
    }
}

/// An unpredictable random number.
///
/// # Errors
///
/// The system's random number generator failed.
pub(crate) fn random() -> Result<u64, String> {
    getrandom::u64().map_err(|it| it.to_string())
}
