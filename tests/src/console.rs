//! Runs `coffer console`, and sends it the requests that a browser would.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Instant;

use crate::http::exchange;
use crate::node::Node;
use crate::wait::{WAIT_TIMEOUT, wait_for};

/// A running console, which is killed on drop.
pub struct Console {
    /// The first link that the console printed.
    pub link: String,
    /// `127.0.0.1:PORT`.
    pub addr: String,
    /// `/RANDOM/`, once the link has been opened.
    pub base: String,
    /// `NAME=VALUE`, once the link has been opened.
    pub cookie: String,
    child: Child,
    links: BufReader<ChildStdout>,
}

impl Console {
    /// Starts a console on the node's socket, and opens its link.
    pub fn start(node: &Node) -> Self {
        Self::run(node.coffer_command(&["console"]))
    }

    /// Starts a `coffer console` command, and opens its link.
    pub fn run(command: Command) -> Self {
        let mut console = Self::start_without_opening(command);
        let response = console.open(&console.link, "");
        assert_eq!(response.status, 303, "{response:?}");
        console.base = response.header("location").unwrap().replace("overview", "");
        console.cookie = response.cookies().remove(0);
        console
    }

    /// Starts a `coffer console` command, and leaves its link unused.
    pub fn start_without_opening(mut command: Command) -> Self {
        if command.get_envs().all(|(name, _)| name != "BROWSER") {
            command.env_remove("DISPLAY").env_remove("WAYLAND_DISPLAY");
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let links = BufReader::new(child.stdout.take().unwrap());
        let [link, addr, base, cookie] = Default::default();
        let mut console = Self { link, addr, base, cookie, child, links };
        console.link = console.read_link();
        console.addr = console.link.split('/').nth(2).unwrap().to_owned();
        console
    }

    /// Presses Enter, and returns the new link.
    pub fn new_link(&mut self) -> String {
        self.child.stdin.as_ref().unwrap().write_all(b"\n").unwrap();
        self.read_link()
    }

    fn read_link(&mut self) -> String {
        let mut line = String::new();
        assert!(self.links.read_line(&mut line).unwrap() > 0, "{:?}", self.wait_for_exit());
        line.trim().to_owned()
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits for the console to exit, and returns its exit code and standard error.
    pub fn wait_for_exit(&mut self) -> (Option<i32>, String) {
        let status = wait_for("the console to exit", || self.child.try_wait().unwrap());
        (status.code(), std::io::read_to_string(self.child.stderr.take().unwrap()).unwrap())
    }

    /// Requests an absolute URL without the session cookie. Each header must end with CRLF.
    pub fn open(&self, link: &str, headers: &str) -> Response {
        let path = link.split_once(&self.addr).unwrap().1;
        self.send(&format!("GET {path}"), &format!("Host: {}\r\n{headers}", self.addr), "")
    }

    /// Fetches a relative address, such as `secret?name=a`.
    pub fn get(&self, path: &str) -> Response {
        self.send(&format!("GET {}{path}", self.base), &self.headers(), "")
    }

    /// Submits a form. Redirects are not followed.
    pub fn post(&self, path: &str, fields: &[(&str, &str)]) -> Response {
        let encode = |text: &str| text.bytes().map(|b| format!("%{b:02X}")).collect::<String>();
        let pairs = fields.iter().map(|(key, value)| format!("{}={}", encode(key), encode(value)));
        let content_type = "Content-Type: application/x-www-form-urlencoded";
        let headers =
            format!("{}Origin: http://{}\r\n{content_type}\r\n", self.headers(), self.addr);
        let body = pairs.collect::<Vec<_>>().join("&");
        self.send(&format!("POST {}{path}", self.base), &headers, &body)
    }

    /// Returns the `Host` and `Cookie` headers.
    pub fn headers(&self) -> String {
        format!("Host: {}\r\nCookie: {}\r\n", self.addr, self.cookie)
    }

    /// Sends a method and target with exactly these headers. HTTP/1.0 avoids chunked responses.
    pub fn send(&self, request_line: &str, headers: &str, body: &str) -> Response {
        let length = body.len();
        let request =
            format!("{request_line} HTTP/1.0\r\n{headers}Content-Length: {length}\r\n\r\n{body}");
        let response = exchange(&self.addr, request.as_bytes()).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").expect("the console should respond");
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        Response { status, head: head.to_owned(), body: body.to_owned() }
    }

    /// Opens an event stream.
    pub fn stream(&self, path: &str) -> EventStream {
        let mut stream = TcpStream::connect(&self.addr).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let request = format!("GET {}{path} HTTP/1.0\r\n{}\r\n", self.base, self.headers());
        stream.write_all(request.as_bytes()).unwrap();
        EventStream { reader: BufReader::new(stream), received: String::new() }
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    /// The status line and headers.
    pub head: String,
    pub body: String,
}

impl Response {
    /// Returns the first header with this name.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    /// Returns `NAME=VALUE` for each cookie that the response sets.
    pub fn cookies(&self) -> Vec<String> {
        let cookies = self.head.lines().filter_map(|line| line.strip_prefix("set-cookie: "));
        cookies.map(|cookie| cookie.split(';').next().unwrap().to_owned()).collect()
    }

    /// Returns the body as `text` does.
    pub fn text(&self) -> String {
        text(&self.body)
    }
}

/// A stream of server-sent events.
pub struct EventStream {
    reader: BufReader<TcpStream>,
    /// Everything that has been read so far.
    pub received: String,
}

impl EventStream {
    /// Returns the next event, or `None` at the end. The first one includes the response's headers.
    pub fn next_event(&mut self) -> Option<String> {
        let mut event = String::new();
        while !event.ends_with("\n\n") && self.reader.read_line(&mut event).unwrap() > 0 {}
        self.received.push_str(&event);
        (!event.is_empty()).then_some(event)
    }

    /// Returns the next event that has `needle` in its source or in its text.
    #[track_caller]
    pub fn wait_for(&mut self, needle: &str) -> String {
        let start = Instant::now();
        while let Some(event) = self.next_event().filter(|_| start.elapsed() < WAIT_TIMEOUT) {
            if event.contains(needle) || text(&event.replace("\ndata:", "\n")).contains(needle) {
                return event;
            }
        }
        panic!("the stream did not send {needle:?}, only: {}", self.received);
    }
}

/// Returns the text of some HTML. Each run of tags and whitespace becomes one space.
pub fn text(html: &str) -> String {
    let parts = html.split('<').map(|part| part.split_once('>').map_or(part, |(_, text)| text));
    unescape(&parts.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" "))
}

/// Decodes the character references that the console's templates produce.
pub fn unescape(html: &str) -> String {
    [
        ("&#34;", "\""),
        ("&#39;", "'"),
        ("&#60;", "<"),
        ("&#62;", ">"),
        ("&amp;", "&"),
        ("&#38;", "&"),
    ]
    .iter()
    .fold(html.to_owned(), |text, (from, to)| text.replace(from, to))
}
