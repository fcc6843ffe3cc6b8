//! HTTP clients on a machine of a site.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use super::Machine;

/// The longest wait for each step of a request.
const PATIENCE: Duration = Duration::from_secs(20);
/// The number of clients in [`Machine::request_during`].
const CLIENTS: usize = 2;

/// Sends a GET over an open connection, and returns the trimmed body of its answer.
///
/// # Errors
/// If the connection fails, or the answer has no body.
pub fn get_over(mut stream: TcpStream, path: &str) -> io::Result<String> {
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let answer = answer.replace('\r', "");
    let (_, body) = answer.split_once("\n\n").ok_or_else(|| io::Error::other(format!("the answer is {answer:?}")))?;
    Ok(body.trim().to_owned())
}

/// The outcome of many requests.
#[derive(Debug)]
pub struct Tally {
    /// The number of requests.
    pub sent: usize,
    /// The error of each request that failed.
    pub errors: Vec<String>,
}

impl Machine {
    /// Fetches a page from this machine, with one attempt to connect that takes a second at most.
    ///
    /// # Errors
    /// The system's error.
    pub fn get(&self, target: SocketAddr, path: &str) -> Result<String, String> {
        let fetch = || get_over(TcpStream::connect_timeout(&target, Duration::from_secs(1))?, path);
        self.within(fetch).map_err(|error| format!("{target}: {error}"))
    }

    /// Requests `/` without pause, each time over a new connection, until `work` has returned and at least `at_least`
    /// requests were sent.
    ///
    /// # Panics
    /// If the machine is off.
    pub fn request_during(&self, target: SocketAddr, at_least: usize, work: impl FnOnce()) -> Tally {
        /// Stops the clients also if `work` panics.
        struct Finish<'a>(&'a AtomicBool);
        impl Drop for Finish<'_> {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        let is_done = AtomicBool::new(false);
        let sent = AtomicUsize::new(0);
        let request = || {
            let mut errors = Vec::new();
            while !is_done.load(Ordering::Relaxed) || errors.is_empty() && sent.load(Ordering::Relaxed) < at_least {
                sent.fetch_add(1, Ordering::Relaxed);
                let page = TcpStream::connect_timeout(&target, PATIENCE).and_then(|stream| get_over(stream, "/"));
                errors.extend(page.err().map(|error| error.to_string()));
            }
            Ok(errors)
        };
        let errors = std::thread::scope(|scope| {
            let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(|| self.within(request))).collect();
            let finish = Finish(&is_done);
            work();
            drop(finish);
            clients.into_iter().flat_map(|client| client.join().expect("no panic").expect("the namespace")).collect()
        });
        Tally { sent: sent.into_inner(), errors }
    }
}
