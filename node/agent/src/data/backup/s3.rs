//! A path in an S3 bucket as a [`Storage`]. Requests have signed URLs, with the bucket in their path. If the server
//! refuses that, they name the bucket in the host.

use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dunlin_api::Password;
use dunlin_certs::web;
use dunlin_data::Storage;
use md5::{Digest as _, Md5};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Credentials, S3Action as _, UrlStyle};
use ureq::http::request::Builder;
use ureq::http::{Request, StatusCode, Uri};
use ureq::{AsSendBody as _, Proxy, SendBody};

use super::traffic::{Meter, PIECE};

const DEFAULT_REGION: &str = "us-east-1";
const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";
/// The time for a whole request. Eight uploads of 8 MiB that share 1 Mbit/s need nine minutes.
const TIMEOUT: Duration = Duration::from_mins(15);
/// The time to connect, and the longest silence within a request.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest silence within a large upload, whose end may wait in buffers on its way.
const UPLOAD_STALL_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a request may spend in silences and pauses. The time in which its bytes flow does not count.
const PATIENCE: Duration = Duration::from_secs(90);
/// The patience with a server that has never answered, whose URL may be wrong.
const SHORT_PATIENCE: Duration = Duration::from_secs(15);
/// The patience of a read is longer, because a restore that fails begins its download anew.
const READ_PATIENCE: Duration = Duration::from_mins(3);
/// The pause before the second attempt. It doubles up to the longest.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(16);
/// The most bytes of an answer. Only a pack with the list of a huge folder comes near it.
const MAX_ANSWER: u64 = 1 << 30;
/// The most characters of a server's message.
const MAX_MESSAGE: usize = 200;
/// The codes with which Alibaba and Tencent refuse a bucket in the path, and the words with which servers do.
const WANTS_HOST: [&str; 5] =
    ["secondleveldomainforbidden", "pathstyledomainforbidden", "virtual host", "virtual-host", "virtualhost"];

/// Returns a location as restic takes it: `s3:SCHEME://HOST/BUCKET[/PATH]`. None if it is invalid.
pub(super) fn normalize(text: &str, region: Option<&str>) -> Option<String> {
    let (_, rest) = text.split_once(':').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("s3"))?;
    let url = match rest.strip_prefix("//") {
        Some(path) => format!("https://s3.{}.amazonaws.com/{path}", region.unwrap_or(DEFAULT_REGION)),
        None if rest.contains("://") => rest.to_owned(),
        None => format!("https://{rest}"),
    };
    let (scheme, rest) = url.split_once("://")?;
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let (bucket, host) = split_bucket(authority).unwrap_or(("", authority));
    let endpoint = format!("{scheme}://{host}").to_ascii_lowercase();
    let parts: Vec<&str> = [bucket].into_iter().chain(path.split('/')).filter(|part| !part.is_empty()).collect();
    // Listings show the location, so it must hold no password.
    let is_valid = matches!(endpoint.parse::<Uri>().ok()?.scheme_str()?, "http" | "https")
        && !host.contains('@')
        && !url.contains(['?', '#', '%', '\\'])
        && parts.first()?.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        && !parts.iter().any(|part| matches!(*part, "." | ".."));
    is_valid.then(|| format!("s3:{endpoint}/{}", parts.join("/")))
}

/// Splits `BUCKET.HOST`, as the consoles of AWS, Alibaba and Tencent show it.
fn split_bucket(authority: &str) -> Option<(&str, &str)> {
    let (bucket, host) = authority.split_once('.').filter(|(first, _)| *first != "s3")?;
    let is_known = match host.split('.').collect::<Vec<_>>()[..] {
        ["s3", .., "amazonaws", "com"] | ["cos", _, "myqcloud", "com"] => true,
        [.., region, "aliyuncs", "com"] => region.starts_with("oss-"),
        _ => false,
    };
    is_known.then_some((bucket, host))
}

/// AWS, Backblaze and Wasabi name their hosts `s3.REGION.DOMAIN`.
fn guess_region(host: &str) -> &str {
    match host.split('.').collect::<Vec<_>>()[..] {
        [.., first, "aliyuncs", "com"] => first.trim_start_matches("oss-").trim_end_matches("-internal"),
        ["cos", region, "myqcloud", "com"] | ["s3", "dualstack", region, _, _, ..] => region,
        ["s3", region, _, _, ..] if region.contains('-') => region,
        _ => DEFAULT_REGION,
    }
}

/// AWS takes a bucket in the path only at the host of the bucket's region.
fn choose_host(host: &str, region: &str) -> String {
    if !region.contains('-') || !region.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        return host.to_owned();
    }
    match host.split('.').collect::<Vec<_>>()[..] {
        ["s3", "amazonaws", "com"] if region == DEFAULT_REGION => host.to_owned(),
        ["s3", "amazonaws", "com"] | ["s3", _, "amazonaws", "com"] => format!("s3.{region}.amazonaws.com"),
        ["s3", "dualstack", _, "amazonaws", "com"] => format!("s3.dualstack.{region}.amazonaws.com"),
        _ => host.to_owned(),
    }
}

/// Gives a listing the XML namespace of AWS, which the parser demands. Google has another, and some servers have none.
fn replace_namespace(listing: &str) -> String {
    match listing.split_once("<ListBucketResult").and_then(|(_, rest)| rest.split_once('>')) {
        Some((attributes, rest)) if !attributes.contains(NAMESPACE) => {
            format!(r#"<ListBucketResult xmlns="{NAMESPACE}">{rest}"#)
        }
        _ => listing.to_owned(),
    }
}

/// The failed attempts of one request.
#[derive(Default)]
struct Retries {
    count: u32,
    lost: Duration,
}

impl Retries {
    /// The pause after an attempt that has ended in this silence, or None to give up. Each request gets one retry.
    fn plan_pause(&mut self, silence: Duration, patience: Duration) -> Option<Duration> {
        let pause = LONGEST_PAUSE.min(FIRST_PAUSE * 2_u32.saturating_pow(self.count));
        self.count += 1;
        self.lost += silence + pause;
        (self.count == 1 || self.lost <= patience).then_some(pause)
    }
}

/// One attempt at a request. Reading it gives the request's body, no faster than the limit allows.
struct Attempt<'a> {
    meter: &'a Meter,
    body: &'a [u8],
    sent: usize,
    progressed_at: Instant,
}

impl Read for Attempt<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let rest = &self.body[self.sent..];
        let length = rest.len().min(buffer.len()).min(PIECE);
        self.meter.admit(length)?;
        if self.body.len() > PIECE {
            self.meter.count_large_upload(|uploads| uploads.pieces += 1);
        }
        buffer[..length].copy_from_slice(&rest[..length]);
        self.sent += length;
        self.progressed_at = Instant::now();
        Ok(length)
    }
}

struct Answer {
    status: StatusCode,
    /// The bucket's region, if the server names another than the request had.
    region: Option<String>,
    body: Vec<u8>,
}

impl Answer {
    /// True if the server takes a bucket only in the host.
    fn refuses_path(&self) -> bool {
        let body = String::from_utf8_lossy(&self.body).to_ascii_lowercase();
        matches!(self.status.as_u16(), 400 | 403) && WANTS_HOST.iter().any(|words| body.contains(words))
    }
}

#[derive(Debug)]
pub(super) struct Bucket {
    in_path: rusty_s3::Bucket,
    /// None if the server has no host name, or the bucket's name cannot be a part of one.
    in_host: Option<rusty_s3::Bucket>,
    /// True once the server has refused the bucket in the path.
    wants_host: AtomicBool,
    credentials: Credentials,
    /// Empty, or a path that ends with a slash.
    prefix: String,
    client: ureq::Agent,
    has_answered: AtomicBool,
    meter: Arc<Meter>,
}

impl Bucket {
    /// `location` is a result of [`normalize`]. It reads the host's certificate authorities, so it blocks.
    pub(super) fn new(
        location: &str,
        region: Option<String>,
        (id, secret): (String, Password),
        meter: Arc<Meter>,
        routes: web::OwnRoutes,
    ) -> Option<Self> {
        let (scheme, rest) = location.strip_prefix("s3:")?.split_once("://")?;
        let mut parts = rest.splitn(3, '/');
        let host = parts.next()?;
        let region = region.unwrap_or_else(|| guess_region(host).to_owned());
        let endpoint = format!("{scheme}://{}", choose_host(host, &region));
        let name = parts.next()?;
        let address =
            |style| rusty_s3::Bucket::new(endpoint.parse().ok()?, style, name.to_owned(), region.clone()).ok();
        let is_loopback = ["127.", "localhost", "[::1]"].iter().any(|start| host.starts_with(start));
        Some(Self {
            in_path: address(UrlStyle::Path)?,
            in_host: address(UrlStyle::VirtualHost),
            wants_host: AtomicBool::new(false),
            credentials: Credentials::new(id, secret.0),
            prefix: parts.next().map(|path| format!("{path}/")).unwrap_or_default(),
            client: routes.into_client(TIMEOUT, Proxy::try_from_env().filter(|_| !is_loopback)),
            has_answered: AtomicBool::new(false),
            meter,
        })
    }

    fn exchange(&self, request: Builder, attempt: &mut Attempt<'_>) -> Result<Answer, ureq::Error> {
        let wait = if attempt.body.len() > PIECE { UPLOAD_STALL_TIMEOUT } else { STALL_TIMEOUT };
        let mut nothing = ();
        let body = if attempt.body.is_empty() { nothing.as_body() } else { SendBody::from_reader(&mut *attempt) };
        let request = self.client.configure_request(request.body(body)?).timeout_connect(Some(CONNECT_TIMEOUT));
        let request = request.timeout_per_read(Some(wait)).timeout_per_write(Some(wait)).build();
        let mut answer = self.client.run(request)?;

        let status = answer.status();
        let region = answer.headers().get("x-amz-bucket-region").and_then(|value| value.to_str().ok());
        let region = region.filter(|region| *region != self.in_path.region()).map(str::to_owned);
        let mut reader = answer.body_mut().with_config().limit(MAX_ANSWER).reader();
        let mut body = Vec::new();
        loop {
            let length = reader.by_ref().take(PIECE as u64).read_to_end(&mut body)?;
            if length == 0 {
                return Ok(Answer { status, region, body });
            }
            if status.is_success() {
                self.meter.count_received(length);
                attempt.progressed_at = Instant::now();
            }
        }
    }

    /// Sends a request until it gets a final answer, and returns the body of a success.
    fn send(
        &self,
        body: &[u8],
        patience: Duration,
        build: impl Fn(&rusty_s3::Bucket) -> Builder,
    ) -> io::Result<Vec<u8>> {
        let patience = if self.has_answered.load(Ordering::Relaxed) { patience } else { SHORT_PATIENCE };
        self.meter.track(|| self.repeat(body, patience, &build))
    }

    fn repeat(
        &self,
        body: &[u8],
        patience: Duration,
        build: &dyn Fn(&rusty_s3::Bucket) -> Builder,
    ) -> io::Result<Vec<u8>> {
        // A retry must not outlast the target's lock. Only the removal of that lock begins without a permit.
        let began = Instant::now();
        let had_permit = self.meter.permit.check().is_ok();
        let mut retries = Retries::default();
        loop {
            let mut attempt = Attempt { meter: &self.meter, body, sent: 0, progressed_at: Instant::now() };
            let in_host = self.in_host.as_ref().filter(|_| self.wants_host.load(Ordering::Relaxed));
            let (error, may_pass) = match self.exchange(build(in_host.unwrap_or(&self.in_path)), &mut attempt) {
                Ok(Answer { status, body, .. }) if status.is_success() => {
                    self.has_answered.store(true, Ordering::Relaxed);
                    return Ok(body);
                }
                Ok(answer) if in_host.is_none() && self.in_host.is_some() && answer.refuses_path() => {
                    self.wants_host.store(true, Ordering::Relaxed);
                    continue;
                }
                Ok(Answer { status, region: Some(region), .. }) if matches!(status.as_u16(), 301 | 400) => {
                    (io::Error::other(format!("the bucket is in another region; give --region {region:.40}")), false)
                }
                Ok(Answer { status, body, .. }) => {
                    let error = describe_refusal(status, &String::from_utf8_lossy(&body));
                    let may_pass = match error.kind() {
                        ErrorKind::NotFound => return Err(error),
                        ErrorKind::StorageFull => false,
                        kind => status.is_server_error() || kind == ErrorKind::TimedOut,
                    };
                    (error, may_pass)
                }
                Err(ureq::Error::Timeout(_)) => (io::Error::other("it does not answer in time"), true),
                Err(ureq::Error::Io(error)) if error.kind() == ErrorKind::InvalidData => {
                    let remedy = "trust its CA on each host, or write s3:http:// if it has no TLS";
                    (io::Error::other(format!("TLS fails ({error}); {remedy}")), true)
                }
                Err(error) => (io::Error::other(web::describe(&error, TIMEOUT)), true),
            };
            self.meter.record_failure(attempt.sent, &error);
            match retries.plan_pause(attempt.progressed_at.elapsed(), patience) {
                Some(pause) if may_pass => std::thread::sleep(pause),
                _ => return Err(error),
            }
            if self.meter.permit.check().is_err() && (had_permit || began.elapsed() > SHORT_PATIENCE) {
                return Err(error);
            }
            tracing::info!(%error, "repeats a request to a bucket");
        }
    }
}

fn describe_refusal(status: StatusCode, body: &str) -> io::Error {
    let find = |tag: &str| Some(body.split_once(&format!("<{tag}>"))?.1.split_once('<')?.0);
    let code = find("Code").unwrap_or_default();
    let details: Vec<&str> = [find("Code"), find("Message")].into_iter().flatten().collect();
    let details: String = details.join(": ").chars().filter(|c| !c.is_control()).take(MAX_MESSAGE).collect();
    let says = |word: &str| details.to_ascii_lowercase().contains(word);
    let is_full = status == 507 || ["quota", "storagefull", "no space", "storage cap"].into_iter().any(says);
    let (kind, remedy) = match status.as_u16() {
        408 | 429 => (ErrorKind::TimedOut, ""),
        _ if is_full => (ErrorKind::StorageFull, ""),
        // Only S3's own word counts, because a proxy whose server is down may answer 404 too.
        404 if code == "NoSuchKey" => (ErrorKind::NotFound, ""),
        404 if code == "NoSuchBucket" => (ErrorKind::Other, "; create the bucket"),
        400 if matches!(code, "RequestTimeout" | "BadDigest" | "IncompleteBody") => (ErrorKind::TimedOut, ""),
        409 if code == "OperationAborted" => (ErrorKind::TimedOut, ""),
        403 if says("cap exceeded") => (ErrorKind::Other, "; raise the account's daily cap, or wait a day"),
        301 | 307 => (ErrorKind::Other, "; check the URL's scheme and host, and --region"),
        400 | 401 | 403 => (ErrorKind::Other, "; check the credentials, --region and this host's clock"),
        500 => (ErrorKind::Other, "; it may be full, see its log"),
        _ => (ErrorKind::Other, ""),
    };
    let details = if details.is_empty() { details } else { format!(" ({details})") };
    io::Error::new(kind, format!("it answers {status}{details}{remedy}"))
}

impl Storage for Bucket {
    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        let invalid = || io::Error::other("its list of objects is not that of an S3 server");
        let mut files = Vec::new();
        let mut last_token: Option<String> = None;
        loop {
            let body = self.send(&[], READ_PATIENCE, |bucket| {
                let mut action = bucket.list_objects_v2(Some(&self.credentials));
                action.with_prefix(format!("{}{folder}/", self.prefix));
                if let Some(token) = &last_token {
                    action.with_continuation_token(token.clone());
                }
                Request::get(action.sign(TIMEOUT).as_str())
            })?;
            let listing = replace_namespace(&String::from_utf8_lossy(&body));
            let page = ListObjectsV2::parse_response(&listing).map_err(|_| invalid())?;
            for object in page.contents.into_iter().filter(|object| !object.key.ends_with('/')) {
                let name = object.key.strip_prefix(&self.prefix).map(str::to_owned);
                files.push(name.zip(object.size).ok_or_else(invalid)?);
            }
            let Some(token) = page.next_continuation_token else { return Ok(files) };
            if last_token.as_ref() == Some(&token) {
                return Err(invalid());
            }
            last_token = Some(token);
        }
    }

    fn read(&self, name: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>> {
        let key = format!("{}{name}", self.prefix);
        let bytes = self.send(&[], READ_PATIENCE, |bucket| {
            let request = Request::get(bucket.get_object(Some(&self.credentials), &key).sign(TIMEOUT).as_str());
            match &range {
                Some(range) => request.header("range", format!("bytes={}-{}", range.start, range.end - 1)),
                None => request,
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
        // A bucket with Object Lock refuses an upload without a checksum.
        let checksum = BASE64_STANDARD.encode(Md5::digest(bytes));
        let build = |bucket: &rusty_s3::Bucket| {
            let mut action = bucket.put_object(Some(&self.credentials), &key);
            action.headers_mut().insert("content-md5", checksum.as_str());
            let request = Request::put(action.sign(TIMEOUT).as_str());
            request.header("content-md5", checksum.as_str()).header("content-length", bytes.len())
        };
        let count = u64::from(bytes.len() > PIECE);
        self.meter.count_large_upload(|uploads| uploads.begun += count);
        let result = self.send(bytes, PATIENCE, build);
        self.meter.count_large_upload(|uploads| uploads.ended += count);
        result.map(drop)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let key = format!("{}{name}", self.prefix);
        let build = |bucket: &rusty_s3::Bucket| {
            Request::delete(bucket.delete_object(Some(&self.credentials), &key).sign(TIMEOUT).as_str())
        };
        dunlin_atomic_file::ignore_missing(self.send(&[], PATIENCE, build).map(drop))
    }

    /// A change is durable once the server has confirmed it.
    fn sync(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    /// Only a write tells.
    fn has_room(&self, _: u64) -> io::Result<bool> {
        Ok(true)
    }

    fn announce(&self, bytes: u64) {
        self.meter.announce(bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::{SocketAddr, TcpListener};

    use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
    use ureq::unversioned::transport::NextTimeout;

    use super::*;
    use crate::data::backup::Traffic;

    /// Resolves every name to the test's server.
    #[derive(Debug)]
    struct OwnServer(SocketAddr);

    impl Resolver for OwnServer {
        fn resolve(
            &self,
            _: &Uri,
            _: &ureq::config::Config,
            _: NextTimeout,
        ) -> Result<ResolvedSocketAddrs, ureq::Error> {
            let mut addresses = self.empty();
            addresses.push(self.0);
            Ok(addresses)
        }
    }

    /// A bucket whose server gets the head and the body of each request, and returns a status and a body.
    fn serve(
        meter: Arc<Meter>,
        mut answer: impl FnMut(&[String], &[u8]) -> (&'static str, String) + Send + 'static,
    ) -> Bucket {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = OwnServer(listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let mut reader = BufReader::new(stream.unwrap());
                let lines = (&mut reader).lines().map(Result::unwrap);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let length = head.iter().find_map(|line| line.strip_prefix("content-length: "));
                let mut body = vec![0; length.map_or(0, |text| text.parse().unwrap())];
                reader.read_exact(&mut body).unwrap();
                let (status, text) = answer(&head, &body);
                let head = format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}", text.len());
                write!(reader.get_mut(), "{head}\r\n\r\n{text}").unwrap();
            }
        });
        let login = ("id".to_owned(), Password("secret".to_owned()));
        let bucket = Bucket::new("s3:http://s3.test/b", None, login, meter, web::OwnRoutes::default()).unwrap();
        let config = ureq::Agent::config_builder().proxy(None).max_redirects(0).http_status_as_error(false).build();
        Bucket { client: web::assemble(config, &[], server), ..bucket }
    }

    #[test]
    fn bucket_moves_into_the_host_once_the_server_refuses_it_in_the_path() {
        for code in ["SecondLevelDomainForbidden", "PathStyleDomainForbidden"] {
            let (to, requests) = std::sync::mpsc::channel();
            let bucket = serve(Traffic::default().open("", None), move |head, _| {
                to.send(head[0].split('?').next().unwrap().to_owned()).unwrap();
                match head.iter().any(|line| line == "host: b.s3.test") {
                    true => ("200 OK", "<ListBucketResult></ListBucketResult>".to_owned()),
                    false => ("403 Forbidden", format!("<Error><Code>{code}</Code></Error>")),
                }
            });
            bucket.write("pack", b"odd").unwrap();
            bucket.read("pack", None).unwrap();
            bucket.list("keys").unwrap();
            bucket.remove("pack").unwrap();
            let expected = ["PUT /b/pack", "PUT /pack", "GET /pack", "GET /", "DELETE /pack"];
            assert_eq!(Vec::from_iter(requests.try_iter()), expected);
        }
    }

    #[test]
    fn server_that_refuses_the_bucket_in_the_host_too_fails_the_request() {
        let refusal = "<Error><Code>PathStyleDomainForbidden</Code></Error>";
        let bucket = serve(Traffic::default().open("", None), move |_, _| ("403 Forbidden", refusal.to_owned()));
        assert!(bucket.list("keys").unwrap_err().to_string().contains("PathStyleDomainForbidden"));
    }

    #[test]
    fn location_may_name_the_bucket_in_the_host_of_a_known_provider() {
        for (host, region) in [
            ("oss-cn-hangzhou.aliyuncs.com", "cn-hangzhou"),
            ("s3.oss-cn-hangzhou-internal.aliyuncs.com", "cn-hangzhou"),
            ("cos.ap-beijing.myqcloud.com", "ap-beijing"),
            ("s3.eu-west-1.amazonaws.com", "eu-west-1"),
        ] {
            let expected = format!("s3:https://{host}/b/home");
            assert_eq!(normalize(&format!("s3:https://b.{host}/home"), None).as_ref(), Some(&expected));
            assert_eq!(normalize(&expected, None), Some(expected));
            assert_eq!(normalize(&format!("s3:b.{host}"), None), Some(format!("s3:https://{host}/b")));
            assert_eq!(guess_region(host), region);
        }
        assert_eq!(normalize("s3:eu.s3.example.com/b", None).as_deref(), Some("s3:https://eu.s3.example.com/b"));
    }

    #[test]
    fn upload_has_a_checksum_is_repeated_whole_and_counts_once() {
        let traffic = Traffic::default();
        let mut statuses = vec!["200 OK", "503 Busy"];
        let bucket = serve(traffic.open("", None), move |head, body| {
            let checksum = format!("content-md5: {}", BASE64_STANDARD.encode(Md5::digest(body)));
            (if head.contains(&checksum) { statuses.pop().unwrap() } else { "400 Bad" }, String::new())
        });
        bucket.write("pack", &b"odd".repeat(20_000)).unwrap();
        assert_eq!(traffic.list("oslo")[0].sent_bytes, 60_000);
    }

    #[test]
    fn deletion_is_not_repeated_after_the_end_of_the_lock_but_that_of_the_lock_is() {
        let meter = Traffic::default().open("", None);
        let permit = Arc::clone(&meter.permit);
        let mut statuses = vec!["200 OK", "503 Busy", "200 OK", "503 Busy"];
        let bucket = serve(meter, move |_, _| {
            permit.revoke();
            (statuses.pop().unwrap(), String::new())
        });
        assert!(bucket.remove("pack").is_err());
        bucket.remove("locks/at-once").unwrap();
        bucket.remove("locks/repeated").unwrap();
    }

    #[test]
    fn request_is_repeated_after_a_late_refusal_but_not_for_ever() {
        let count_retries = |silence, patience| {
            let mut retries = Retries::default();
            std::iter::from_fn(move || retries.plan_pause(silence, patience)).count()
        };
        assert_eq!(count_retries(Duration::ZERO, PATIENCE), 8);
        assert_eq!(count_retries(Duration::from_secs(16), PATIENCE), 4);
        assert_eq!(count_retries(STALL_TIMEOUT, SHORT_PATIENCE), 1);
    }

    #[test]
    fn listing_is_read_in_any_namespace_and_another_document_is_not() {
        let list = |root: &str, attributes: &str| {
            let object = "<Contents><Key>keys/a</Key><Generation>1</Generation><Size>7</Size></Contents>";
            let text = format!("<?xml version='1.0'?><{root}{attributes}><Name>b</Name>{object}</{root}>");
            serve(Traffic::default().open("", None), move |_, _| ("200 OK", text.clone())).list("keys")
        };
        for attributes in ["", " xmlns='http://doc.s3.amazonaws.com/2006-03-01'", &format!(" xmlns='{NAMESPACE}'")] {
            assert_eq!(list("ListBucketResult", attributes).unwrap(), [("keys/a".to_owned(), 7)]);
        }
        assert!(list("html", "").is_err());
    }

    #[test]
    fn redirect_names_the_region_and_that_region_chooses_the_host_at_aws() {
        let moved = "301 Moved\r\nx-amz-bucket-region: eu-west-1";
        let bucket = serve(Traffic::default().open("", None), move |_, _| (moved, String::new()));
        assert!(bucket.list("keys").unwrap_err().to_string().ends_with("--region eu-west-1"));
        for host in ["s3.amazonaws.com", "s3.us-east-1.amazonaws.com"] {
            assert_eq!(choose_host(host, "eu-west-1"), "s3.eu-west-1.amazonaws.com");
        }
        assert_eq!(choose_host("s3.example.com", "eu-west-1"), "s3.example.com");
        assert_eq!(choose_host("s3.amazonaws.com", "a-b.example/"), "s3.amazonaws.com");
    }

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
        assert_eq!(judge(403, "storage cap exceeded"), ErrorKind::StorageFull);
        assert_eq!(judge(403, "transaction (Class B) cap exceeded"), ErrorKind::Other);
    }
}
