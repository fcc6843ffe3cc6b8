//! A path in an S3 bucket as a [`Storage`]. Requests have signed URLs, with the bucket in their path.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dunlin_api::Password;
use dunlin_certs::web;
use dunlin_data::Storage;
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Credentials, S3Action as _, UrlStyle};
use ureq::http::{Request, StatusCode, Uri};
use ureq::{AsSendBody, Proxy};

const DEFAULT_REGION: &str = "us-east-1";
/// The time for a whole request. Eight uploads of 8 MiB that share 1 Mbit/s need nine minutes.
const TIMEOUT: Duration = Duration::from_mins(15);
/// The time to connect, and the longest silence within a request.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long after its first attempt a request may be repeated. A change must not outlast the target's lock. A read from
/// a server that has answered before waits longer, because a restore that fails begins its download anew.
const PATIENCE: Duration = Duration::from_secs(15);
const READ_PATIENCE: Duration = Duration::from_mins(3);
/// The pause before the second attempt. It doubles up to the longest.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(16);
/// The most bytes of an answer. Only a pack with the list of a huge folder comes near it.
const MAX_ANSWER: u64 = 1 << 30;
/// The most characters of a server's message.
const MAX_MESSAGE: usize = 200;

/// Returns a location as restic takes it: `s3:SCHEME://HOST/BUCKET[/PATH]`. None if it is invalid.
pub(super) fn normalize(text: &str, region: Option<&str>) -> Option<String> {
    let (_, rest) = text.split_once(':').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("s3"))?;
    let url = match rest.strip_prefix("//") {
        Some(path) => format!("https://s3.{}.amazonaws.com/{path}", region.unwrap_or(DEFAULT_REGION)),
        None if rest.contains("://") => rest.to_owned(),
        None => format!("https://{rest}"),
    };
    let (scheme, rest) = url.split_once("://")?;
    let (host, path) = rest.split_once('/')?;
    let endpoint = format!("{scheme}://{host}").to_ascii_lowercase();
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    // Listings show the location, so it must hold no password.
    let is_valid = matches!(endpoint.parse::<Uri>().ok()?.scheme_str()?, "http" | "https")
        && !host.contains('@')
        && !url.contains(['?', '#', '%', '\\'])
        && parts.first()?.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        && !parts.iter().any(|part| matches!(*part, "." | ".."));
    is_valid.then(|| format!("s3:{endpoint}/{}", parts.join("/")))
}

/// AWS, Backblaze and Wasabi name their hosts `s3.REGION.DOMAIN`.
fn guess_region(host: &str) -> &str {
    match host.split('.').collect::<Vec<_>>()[..] {
        ["s3", region, _, _, ..] if region.contains('-') => region,
        _ => DEFAULT_REGION,
    }
}

#[derive(Debug)]
pub(super) struct Bucket {
    bucket: rusty_s3::Bucket,
    credentials: Credentials,
    /// Empty, or a path that ends with a slash.
    prefix: String,
    client: ureq::Agent,
    has_answered: AtomicBool,
}

impl Bucket {
    /// `location` is a result of [`normalize`]. It reads the host's certificate authorities, so it blocks.
    pub(super) fn new(location: &str, region: Option<String>, (id, secret): (String, Password)) -> Option<Self> {
        let (scheme, rest) = location.strip_prefix("s3:")?.split_once("://")?;
        let mut parts = rest.splitn(3, '/');
        let host = parts.next()?;
        let endpoint = format!("{scheme}://{host}").parse().ok()?;
        let region = region.unwrap_or_else(|| guess_region(host).to_owned());
        let is_loopback = ["127.", "localhost", "[::1]"].iter().any(|start| host.starts_with(start));
        Some(Self {
            bucket: rusty_s3::Bucket::new(endpoint, UrlStyle::Path, parts.next()?.to_owned(), region).ok()?,
            credentials: Credentials::new(id, secret.0),
            prefix: parts.next().map(|path| format!("{path}/")).unwrap_or_default(),
            client: web::client(TIMEOUT, Proxy::try_from_env().filter(|_| !is_loopback), &[]),
            has_answered: AtomicBool::new(false),
        })
    }

    /// Sends a request until it gets a final answer, and returns the body of a success.
    fn send<B: AsSendBody>(&self, build: impl Fn() -> ureq::http::Result<Request<B>>) -> io::Result<Vec<u8>> {
        let began = Instant::now();
        let mut pause = FIRST_PAUSE;
        loop {
            let request = build().map_err(io::Error::other)?;
            // The end of an upload may wait in the socket's buffer for long.
            let wait = if request.method() == "PUT" { 4 * STALL_TIMEOUT } else { STALL_TIMEOUT };
            let is_patient = request.method() == "GET" && self.has_answered.load(Ordering::Relaxed);
            let request = self.client.configure_request(request).timeout_connect(Some(CONNECT_TIMEOUT));
            let request = request.timeout_per_read(Some(wait)).timeout_per_write(Some(wait)).build();
            let answer = self.client.run(request).and_then(|mut answer| {
                Ok((answer.status(), answer.body_mut().with_config().limit(MAX_ANSWER).read_to_vec()?))
            });
            let (error, may_pass) = match answer {
                Ok((status, body)) if status.is_success() => {
                    self.has_answered.store(true, Ordering::Relaxed);
                    return Ok(body);
                }
                Ok((status, body)) => {
                    let error = describe_refusal(status, &String::from_utf8_lossy(&body));
                    let may_pass = status.is_server_error() || error.kind() == ErrorKind::TimedOut;
                    (error, may_pass)
                }
                Err(ureq::Error::Timeout(_)) => (io::Error::other("it does not answer in time"), true),
                Err(ureq::Error::Io(error)) if error.kind() == ErrorKind::InvalidData => {
                    let remedy = "trust its CA on each host, or write s3:http:// if it has no TLS";
                    (io::Error::other(format!("TLS fails ({error}); {remedy}")), true)
                }
                Err(error) => (io::Error::other(web::describe(&error, TIMEOUT)), true),
            };
            if !may_pass || began.elapsed() + pause > if is_patient { READ_PATIENCE } else { PATIENCE } {
                return Err(error);
            }
            std::thread::sleep(pause);
            pause = LONGEST_PAUSE.min(2 * pause);
        }
    }
}

fn describe_refusal(status: StatusCode, body: &str) -> io::Error {
    let find = |tag: &str| Some(body.split_once(&format!("<{tag}>"))?.1.split_once('<')?.0);
    let code = find("Code").unwrap_or_default();
    let details: Vec<&str> = [find("Code"), find("Message")].into_iter().flatten().collect();
    let details: String = details.join(": ").chars().filter(|c| !c.is_control()).take(MAX_MESSAGE).collect();
    let says = |word: &str| details.to_ascii_lowercase().contains(word);
    let is_full = status == 507 || ["quota", "storagefull", "no space", "cap exceeded"].into_iter().any(says);
    let (kind, remedy) = match status.as_u16() {
        _ if is_full => (ErrorKind::StorageFull, ""),
        // Only S3's own word counts, because a proxy whose server is down may answer 404 too.
        404 if code == "NoSuchKey" => (ErrorKind::NotFound, ""),
        404 if code == "NoSuchBucket" => (ErrorKind::Other, "; create the bucket"),
        400 if code == "RequestTimeout" => (ErrorKind::TimedOut, ""),
        408 | 429 => (ErrorKind::TimedOut, ""),
        301 | 307 => (ErrorKind::Other, "; give the bucket's --region"),
        400 | 401 | 403 => (ErrorKind::Other, "; check the credentials, --region and this host's clock"),
        500 => (ErrorKind::Other, "; it may be full, see its log"),
        _ => (ErrorKind::Other, ""),
    };
    let details = if details.is_empty() { details } else { format!(" ({details})") };
    io::Error::new(kind, format!("it answers {status}{details}{remedy}"))
}

impl Storage for Bucket {
    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
        action.with_prefix(format!("{}{folder}/", self.prefix));
        let invalid = || io::Error::other("its list of objects is not that of an S3 server");
        let mut files = Vec::new();
        loop {
            let body = self.send(|| Request::get(action.sign(TIMEOUT).as_str()).body(()))?;
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&body)).map_err(|_| invalid())?;
            for object in page.contents.into_iter().filter(|object| !object.key.ends_with('/')) {
                let name = object.key.strip_prefix(&self.prefix).map(str::to_owned);
                files.push(name.zip(object.size).ok_or_else(invalid)?);
            }
            let Some(token) = page.next_continuation_token else { return Ok(files) };
            if action.query_mut().get("continuation-token") == Some(&token) {
                return Err(invalid());
            }
            action.with_continuation_token(token);
        }
    }

    fn read(&self, name: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>> {
        let key = format!("{}{name}", self.prefix);
        let bytes = self.send(|| {
            let request = Request::get(self.bucket.get_object(Some(&self.credentials), &key).sign(TIMEOUT).as_str());
            match &range {
                Some(range) => request.header("range", format!("bytes={}-{}", range.start, range.end - 1)).body(()),
                None => request.body(()),
            }
        })?;
        match range {
            Some(range) if bytes.len() as u64 != range.end - range.start => {
                Err(io::Error::other(format!("it answers with another part of {name} than the one asked for")))
            }
            _ => Ok(bytes),
        }
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let key = format!("{}{name}", self.prefix);
        let action = self.bucket.put_object(Some(&self.credentials), &key);
        self.send(|| Request::put(action.sign(TIMEOUT).as_str()).body(bytes)).map(drop)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let key = format!("{}{name}", self.prefix);
        let action = self.bucket.delete_object(Some(&self.credentials), &key);
        dunlin_atomic_file::ignore_missing(
            self.send(|| Request::delete(action.sign(TIMEOUT).as_str()).body(())).map(drop),
        )
    }

    /// A change is durable once the server has confirmed it.
    fn sync(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    /// Only a write tells.
    fn has_room(&self, _: u64) -> io::Result<bool> {
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_a_location_give_the_one_of_restic() {
        let expected = "s3:https://s3.eu-west-1.amazonaws.com/b/My Dir";
        for text in ["s3://b/My Dir", "S3:S3.eu-west-1.amazonaws.com/b//My Dir/", expected] {
            assert_eq!(normalize(text, Some("eu-west-1")).as_deref(), Some(expected));
        }
        for text in
            ["s3://", "s3:host", "s3:ftp://h/b", "s3:https://id:key@h/b", "s3://b/../c", "s3://h:9000/b", "b2:x/y"]
        {
            assert_eq!(normalize(text, None), None, "{text}");
        }
        assert_eq!(guess_region("s3.eu-central-003.backblazeb2.com"), "eu-central-003");
        assert_eq!(guess_region("s3.example.co.uk"), DEFAULT_REGION);
    }

    #[test]
    fn refusal_is_a_missing_object_or_a_full_bucket_only_by_the_word_of_the_server() {
        let judge = |status, code| {
            describe_refusal(StatusCode::from_u16(status).unwrap(), &format!("<Error><Code>{code}</Code></Error>"))
                .kind()
        };
        assert_eq!(judge(404, "NoSuchKey"), ErrorKind::NotFound);
        assert_eq!(judge(404, "NoSuchBucket"), ErrorKind::Other);
        assert_eq!(judge(404, ""), ErrorKind::Other);
        assert_eq!(judge(507, ""), ErrorKind::StorageFull);
        assert_eq!(judge(403, "QuotaExceeded"), ErrorKind::StorageFull);
    }
}
