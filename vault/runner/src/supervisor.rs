//! `cofferd supervisor`: a small process above the daemon. It starts the daemon, and starts it again when it dies; what
//! tasks need to go on meanwhile is left with it: the device that their secrets are read through, the sockets to
//! their helpers, their output, and what their files hold, in memory that this process itself never looks at.

pub mod client;
pub mod messages;
mod pulse;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::mem::replace;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process, wait};
use tokio::io::Interest;
use tokio::net::UnixStream;
use tokio::signal::unix::{Signal as Heard, SignalKind, signal};
use tokio::time::{Instant, sleep, sleep_until};

use crate::channel::{self, Wait};
use messages::{Word, hear, say};
use pulse::Pulse;

/// The first argument of its command line.
pub const NAME: &str = "supervisor";
/// What the file system of secrets is kept as. Its last descriptor frees every reader.
pub const FILES: &str = "files";
/// Readers wait so long for a daemon; then they get an error, and the tasks end.
const PATIENCE: Duration = Duration::from_secs(30);
/// A daemon that lived longer is started again at once.
const BRIEF: Duration = Duration::from_millis(500);
/// So long a daemon that has closed everything may take to be gone.
const BURIAL: Duration = Duration::from_millis(20);
/// How often it is looked whether a daemon died that could not close everything: a thread of it waits.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Between two starts of one that did not, at most.
const PAUSE_MOST: Duration = Duration::from_secs(5);

/// What is kept under one key.
struct Entry {
    note: Vec<u8>,
    files: Vec<OwnedFd>,
}

/// Runs the process above a daemon that is started with these arguments.
pub fn run(args: Vec<OsString>) -> io::Result<ExitCode> {
    // If it cannot be, its daemon says so.
    coffer_os::oom::protect().ok();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { Supervisor::new(args)?.hold().await })
}

struct Supervisor {
    /// By its path: a newer file there is a newer daemon.
    program: PathBuf,
    args: Vec<OsString>,
    kept: BTreeMap<String, Arc<Entry>>,
    child: Heard,
    terminate: Heard,
    interrupt: Heard,
    hangup: Heard,
    /// Whether any daemon ever served.
    has_served: bool,
    /// Whether everything is to end.
    is_ending: bool,
    /// Whether the daemon was killed for a newer one, and did not die by itself.
    is_replaced: bool,
    /// When readers have waited long enough.
    deadline: Option<Instant>,
    /// Asks the file system of secrets whether somebody serves it.
    pulse: Option<Pulse>,
}

impl Supervisor {
    fn new(args: Vec<OsString>) -> io::Result<Self> {
        // Tasks whose daemon is gone are children of this process.
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
        Ok(Self {
            program: std::env::current_exe()?,
            args,
            kept: BTreeMap::new(),
            child: signal(SignalKind::child())?,
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            has_served: false,
            is_ending: false,
            is_replaced: false,
            deadline: None,
            pulse: None,
        })
    }

    async fn hold(mut self) -> io::Result<ExitCode> {
        let mut pause = Duration::ZERO;
        loop {
            let begun = Instant::now();
            match self.run().await {
                Ok(status) => match self.over(status) {
                    Some(code) => return Ok(code),
                    None if std::mem::take(&mut self.is_replaced) => {}
                    None => tracing::error!(
                        code = status.and_then(WaitStatus::exit_status),
                        signal = status.and_then(WaitStatus::terminating_signal),
                        kept = self.kept.len(),
                        "the daemon died and is started again"
                    ),
                },
                Err(error) if !self.has_served => return Err(error),
                // Its file may be on its way.
                Err(error) => tracing::error!(%error, "the daemon could not be started; retrying"),
            }
            pause = if begun.elapsed() > BRIEF { Duration::ZERO } else { next_pause(pause) };
            self.wait_for_another();
            sleep(pause).await;
        }
    }

    /// What to end with after a daemon. `None`: another one is started. One that ends by itself, or cannot even begin,
    /// has no successor.
    fn over(&self, status: Option<WaitStatus>) -> Option<ExitCode> {
        let code =
            status.and_then(WaitStatus::exit_status).and_then(|code| u8::try_from(code).ok());
        let is_over = self.is_ending || code == Some(0) || !self.has_served;
        is_over.then(|| code.map_or(ExitCode::FAILURE, ExitCode::from))
    }

    /// Tells a new daemon what there is, beside everything else: it may take its time.
    fn hand_over(&self, socket: &OwnedFd) -> io::Result<()> {
        let (socket, kept) = (socket.try_clone()?, self.kept.clone());
        let telling = move || {
            for (key, entry) in kept {
                let word = Word::Keep { key, note: entry.note.clone() };
                let files: Vec<_> = entry.files.iter().map(AsFd::as_fd).collect();
                // A daemon that died meanwhile is waited for elsewhere.
                say(socket.as_fd(), &word, &files, Wait::Yes).ok();
            }
            say(socket.as_fd(), &Word::All, &[], Wait::Yes).ok();
        };
        std::thread::Builder::new().name("hand-over".to_owned()).spawn(telling)?;
        Ok(())
    }

    /// One daemon's life, and how it ended. `None`: it is dead, but a thread of it waits for an answer of the file system of
    /// secrets, which the next daemon gives.
    async fn run(&mut self) -> io::Result<Option<WaitStatus>> {
        let (socket, theirs) = channel::pair()?;
        self.hand_over(&socket)?;
        let mut command = Command::new(&self.program);
        command.args(&self.args).arg("--held").stdin(Stdio::from(theirs));
        let daemon = Pid::from_child(&command.spawn()?);
        drop(command);
        let socket = std::os::unix::net::UnixStream::from(socket);
        socket.set_nonblocking(true)?;
        let socket = UnixStream::from_std(socket)?;
        let (mut is_open, mut look_at) = (true, Instant::now() + LOOK_EVERY);
        let (mut was_stuck, mut waits) = (false, false);
        loop {
            let status = reap(daemon);
            if status.is_some() || waits {
                // What it said last counts.
                std::iter::from_fn(|| hear(socket.as_fd(), Wait::No).ok()?)
                    .for_each(|said| self.take(said));
                return Ok(status);
            }
            let late = until(self.deadline);
            // While no daemon serves, that is known, and waited for otherwise.
            let silent = self.pulse.as_ref().filter(|_| self.deadline.is_none());
            let hangs = until(silent.map(Pulse::silent_at));
            tokio::select! {
                said = listen(&socket), if is_open => match said {
                    Ok(Some(said)) => self.take(said),
                    Ok(None) => (is_open, look_at) = (false, Instant::now() + BURIAL),
                    // A newer daemon may say more than this supervisor knows.
                    Err(error) => tracing::warn!(%error, "a message of the daemon was not understood"),
                },
                _ = self.child.recv() => {}
                _ = self.terminate.recv() => self.end(daemon),
                _ = self.interrupt.recv() => self.end(daemon),
                _ = self.hangup.recv() => {
                    tracing::info!("the daemon is started anew; tasks go on");
                    self.is_replaced = true;
                    self.wait_for_another();
                    kill_process(daemon, Signal::KILL).ok();
                }
                () = sleep_until(look_at) => {
                    let has_heir = self.has_served && !self.is_ending;
                    // Where files are open, it may be a slow disk that it waits for.
                    let is_stuck = is_stuck(daemon) && (!is_open || replace(&mut was_stuck, true));
                    if is_stuck && !has_heir {
                        self.free_readers();
                    }
                    waits = is_stuck && has_heir;
                    look_at = Instant::now() + if is_open { LOOK_EVERY } else { BURIAL };
                }
                () = late => self.give_up(daemon),
                () = hangs => if self.pulse.as_ref().is_some_and(Pulse::is_silent) {
                    tracing::error!("the daemon hangs and is started anew; tasks go on");
                    self.pulse.iter().for_each(Pulse::heard);
                    self.wait_for_another();
                    kill_process(daemon, Signal::KILL).ok();
                }
            }
        }
    }

    fn take(&mut self, messages::Heard { word, files }: messages::Heard) {
        match word {
            Word::Keep { key, note } => {
                if key == FILES {
                    self.pulse = files.get(1).and_then(Pulse::start);
                }
                self.kept.insert(key, Arc::new(Entry { note, files }));
            }
            Word::Forget { key } => {
                if key == FILES {
                    self.pulse = None;
                }
                self.kept.remove(&key);
            }
            Word::Serving => {
                (self.has_served, self.deadline) = (true, None);
                self.pulse.iter().for_each(Pulse::heard);
            }
            Word::All => {}
        }
    }

    /// From here on somebody may wait for the next daemon; but where nothing is kept, it may take its time.
    fn wait_for_another(&mut self) {
        if !self.kept.is_empty() {
            self.deadline.get_or_insert_with(|| Instant::now() + PATIENCE);
        }
    }

    fn end(&mut self, daemon: Pid) {
        self.is_ending = true;
        // It may be gone already.
        kill_process(daemon, Signal::TERM).ok();
    }

    /// Whoever reads a secret, or will, is told that nobody serves it, instead of waiting on.
    fn free_readers(&self) {
        let valve = self.kept.get(FILES).and_then(|entry| entry.files.last());
        if let Some(valve) = valve {
            rustix::io::write(valve, b"1").ok();
        }
    }

    /// No daemon answers: nobody waits for it any longer, and tasks end.
    fn give_up(&mut self, daemon: Pid) {
        self.deadline = None;
        tracing::error!("no daemon serves for too long: readers are freed, and tasks end");
        self.free_readers();
        self.kept.clear();
        // It may have taken up what has just ended.
        kill_process(daemon, Signal::KILL).ok();
    }
}

async fn until(moment: Option<Instant>) {
    match moment {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}

fn next_pause(pause: Duration) -> Duration {
    if pause.is_zero() { Duration::from_millis(100) } else { (pause * 2).min(PAUSE_MOST) }
}

async fn listen(socket: &UnixStream) -> io::Result<Option<messages::Heard>> {
    let heard = || hear(socket.as_fd(), Wait::No).map_err(io::Error::from);
    socket.async_io(Interest::READABLE, heard).await
}

/// Whether its first thread has ended and another one cannot: it waits for an answer, and no signal reaches it. One that is
/// merely slow to end, on a busy host, does not wait.
fn is_stuck(daemon: Pid) -> bool {
    let daemon = daemon.as_raw_nonzero();
    let state = |folder: &str| {
        let stat = std::fs::read(format!("{folder}/stat")).unwrap_or_default();
        // Behind the name, which may hold anything.
        stat.iter().rposition(|byte| *byte == b')').and_then(|at| stat.get(at + 2).copied())
    };
    let threads = std::fs::read_dir(format!("/proc/{daemon}/task")).into_iter().flatten().flatten();
    state(&format!("/proc/{daemon}")) == Some(b'Z')
        && threads.into_iter().any(|thread| state(&thread.path().to_string_lossy()) == Some(b'D'))
}

/// Buries whoever died; gives how the daemon did, if it was among them.
fn reap(daemon: Pid) -> Option<WaitStatus> {
    let mut of_daemon = None;
    while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
        if pid == daemon {
            of_daemon = Some(status);
        }
    }
    of_daemon
}
