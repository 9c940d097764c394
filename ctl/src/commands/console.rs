//! `coffer console`: serves the web console on a loopback port.

use std::io::{self, BufRead};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use coffer_console::{Delivery, Server};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{geteuid, getpgrp};
use rustix::termios::tcgetpgrp;
use tokio::sync::mpsc;

use crate::args::console::ConsoleArgs;
use crate::client::console::ConsoleEnvironment;
use crate::client::{CallError, Client, RejectionKind};
use crate::exit::Failure;
use crate::host::Host;
use crate::human::os_error;
use crate::signals::Signals;
use crate::{browser, out, platform};

const FOREGROUND_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A console that prints its links to standard output.
pub(crate) struct Console(Server);

impl Console {
    /// Starts listening. Port 0 selects a random port.
    pub(crate) async fn bind(host: &Host, port: u16) -> Result<Self, Failure> {
        // Values pass through this process, so keep it from being dumped or traced.
        coffer_memory::harden();
        let server = Server::bind(Arc::new(ConsoleEnvironment::new(host.clone())), port).await;
        server.map(Self).map_err(|error| {
            let reason = os_error(&error);
            Failure::new(format!("cannot listen on 127.0.0.1:{port}: {reason}; try another --port"))
        })
    }

    pub(crate) fn link(&self) -> String {
        self.0.link(Delivery::Terminal)
    }

    /// Serves the console, and prints a new link each time the user presses Enter.
    pub(crate) async fn serve(&self) -> Result<(), Failure> {
        let (sender, mut presses) = mpsc::channel(1);
        thread::spawn(move || report_enter(&sender));
        let mut serving = Box::pin(self.0.serve());
        loop {
            tokio::select! {
                reused = &mut serving => return Err(reused.into()),
                Some(()) = presses.recv() => out::progress(self.link())?,
            }
        }
    }
}

/// Serves the console until the user presses Ctrl-C.
pub(crate) async fn run(host: &Host, args: &ConsoleArgs) -> Result<(), Failure> {
    // Report a missing daemon or login here. Start despite an outage, because the console helps to
    // diagnose it.
    match Client::connect(host).await?.who_am_i().await {
        Ok(_) | Err(CallError::Refused { refusal: RejectionKind::Unavailable, .. }) => {}
        Err(error) => return Err(error.into()),
    }

    let mut signals = Signals::listen().map_err(Failure::startup)?;
    let console = Console::bind(host, args.port.unwrap_or(0)).await?;
    out::error_line("Open the console with this link. It works once, within 60 seconds.\n");
    out::line(console.link())?;

    if !platform::has_desktop() {
        let addr = format!("127.0.0.1:{}", console.0.port());
        let command = format!("ssh -N -o ExitOnForwardFailure=yes -L {addr}:{addr} THIS-HOST");
        out::error_line(format_args!("\nFrom another machine, first run: {command}"));
    } else if !args.no_browser && !geteuid().is_root() {
        // Other users can see the browser's command line, so it gets a separate link that is
        // forgotten when it expires.
        browser::open(&console.0.link(Delivery::CommandLine));
    }

    out::error_line("\nPress Enter for a new link, or Ctrl-C to stop.");
    tokio::select! {
        served = console.serve() => served,
        () = signals.next() => Ok(()),
    }
}

/// Sends a message each time a newline arrives on standard input. Returns when the input ends.
fn report_enter(presses: &mpsc::Sender<()>) -> Option<()> {
    let mut input = io::stdin().lock();
    loop {
        let polled = poll(&mut [PollFd::new(&input, PollFlags::IN)], None);
        // Reading the terminal from a background job would suspend the whole process.
        if polled.is_err() || tcgetpgrp(&input).is_ok_and(|group| group != getpgrp()) {
            thread::sleep(FOREGROUND_POLL_INTERVAL);
            continue;
        }
        let buffered = input.fill_buf().ok().filter(|buffered| !buffered.is_empty())?;
        if buffered.contains(&b'\n') {
            presses.blocking_send(()).ok()?;
        }
        let length = buffered.len();
        input.consume(length);
    }
}
