//! A webhook receiver on loopback that returns scripted responses and records the requests.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Instant;

use serde_json::Value as Json;

#[derive(Clone)]
pub(crate) struct Request {
    pub(crate) path: String,
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: String,
    pub(crate) events: Vec<Json>,
    pub(crate) at: Instant,
}

/// A status with any further header lines, and a body. With `None`, the receiver does not respond until
/// the sender times out.
pub(crate) type Answer = Option<(&'static str, String)>;

pub(crate) fn status(head: &'static str) -> Answer {
    Some((head, String::new()))
}

pub(crate) struct Receiver {
    pub(crate) address: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Receiver {
    /// `answer` also gets the earlier requests.
    pub(crate) fn start(
        answer: impl Fn(&Request, &[Request]) -> Answer + Send + Sync + 'static,
    ) -> Receiver {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let receiver = Receiver {
            address: listener.local_addr().unwrap().to_string(),
            requests: Arc::default(),
        };
        let shared = Arc::new((answer, Arc::clone(&receiver.requests)));
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let shared = Arc::clone(&shared);
                thread::spawn(move || {
                    let request = read(&stream)?;
                    let mut requests = shared.1.lock().unwrap();
                    let answer = shared.0(&request, &requests);
                    requests.push(request);
                    drop(requests);
                    write(&stream, answer)
                });
            }
        });
        receiver
    }

    /// The requests whose path starts with `path`.
    pub(crate) fn requests(&self, path: &str) -> Vec<Request> {
        let all = self.requests.lock().unwrap();
        let own = all.iter().filter(|it| it.path.starts_with(path));
        own.cloned().collect()
    }

    pub(crate) fn events(&self, path: &str) -> Vec<Json> {
        let requests = self.requests(path).into_iter();
        requests.flat_map(|it| it.events).collect()
    }
}

/// Returns `None` if the sink was killed during the request.
fn read(stream: &TcpStream) -> Option<Request> {
    let mut stream = BufReader::new(stream);
    let mut lines = stream.by_ref().lines().map_while(Result::ok);
    let path = lines.next()?.split(' ').nth(1)?.to_owned();
    let header = |line: String| {
        let (name, value) = line.split_once(": ")?;
        Some((name.to_lowercase(), value.to_owned()))
    };
    let headers: BTreeMap<_, _> = lines.map_while(header).collect();
    let mut body = vec![0; headers.get("content-length")?.parse().ok()?];
    stream.read_exact(&mut body).ok()?;
    let events = match serde_json::from_slice(&body).unwrap() {
        Json::Array(events) => events,
        event => vec![event],
    };
    Some(Request {
        path,
        headers,
        events,
        body: String::from_utf8(body).unwrap(),
        at: Instant::now(),
    })
}

fn write(mut stream: &TcpStream, answer: Answer) -> Option<()> {
    let Some((head, body)) = answer else {
        return stream.read(&mut [0]).ok().map(drop);
    };
    let length = body.len();
    let head = format!("HTTP/1.1 {head}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n");
    stream.write_all((head + &body).as_bytes()).ok()
}
