//! Checks passwords against the hashes of `htpasswd`, on one other thread, and remembers those that were right.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use dunlin_routes::{BasicAuth, PasswordHash};
use hyper::header::HeaderValue;
use md5::{Digest as _, Md5};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use tokio::sync::Mutex;

use crate::clients::find_network;

/// The longest value of `Authorization`. The cost of MD5 grows with the password.
const MAX_CREDENTIALS: usize = 1_024;
/// The most clients that wait for a check.
const MAX_WAITING: usize = 64;
/// The most right passwords that are remembered.
const MAX_REMEMBERED: usize = 4_096;

pub(crate) enum Verdict {
    /// The password of this user is right.
    Accepted(String),
    Rejected,
    Busy,
}

#[derive(Default)]
pub(crate) struct Verifier {
    /// The digest of each right password together with its hash.
    remembered: RefCell<HashSet<Vec<u8>>>,
    /// Each client queues behind itself first, so one that guesses delays the others by a single check.
    queues: RefCell<HashMap<IpAddr, Rc<Mutex<()>>>>,
    worker: Arc<Mutex<()>>,
}

impl Verifier {
    pub(crate) async fn check(&self, auth: &BasicAuth, header: Option<&HeaderValue>, client: IpAddr) -> Verdict {
        let Some((user, password)) = header.and_then(parse_credentials) else { return Verdict::Rejected };
        // An unknown user costs the same time as a known one.
        let Some(hash) = auth.users.get(&user).or_else(|| auth.users.values().next()) else { return Verdict::Rejected };
        let (PasswordHash::Bcrypt(text) | PasswordHash::Md5(text) | PasswordHash::Sha1(text)) = hash;
        let key = digest(&SHA256, &[text.as_bytes(), user.as_bytes(), &password].join(&b':')).as_ref().to_vec();
        let is_remembered = || auth.users.contains_key(&user) && self.remembered.borrow().contains(&key);
        if is_remembered() {
            return Verdict::Accepted(user);
        }
        let Some(queue) = self.join_queue(client) else { return Verdict::Busy };
        let _first_of_client = queue.lock().await;
        if is_remembered() {
            return Verdict::Accepted(user);
        }
        let worker = Arc::clone(&self.worker).lock_owned().await;
        let hash = hash.clone();
        let checked = tokio::task::spawn_blocking(move || {
            let _also_if_the_client_leaves = worker;
            verify(&hash, &password)
        });
        if !(checked.await.unwrap_or(false) && auth.users.contains_key(&user)) {
            return Verdict::Rejected;
        }
        let mut remembered = self.remembered.borrow_mut();
        if remembered.len() >= MAX_REMEMBERED {
            remembered.clear();
        }
        remembered.insert(key);
        Verdict::Accepted(user)
    }

    fn join_queue(&self, client: IpAddr) -> Option<Rc<Mutex<()>>> {
        let mut queues = self.queues.borrow_mut();
        queues.retain(|_, queue| Rc::strong_count(queue) > 1);
        (queues.len() < MAX_WAITING).then(|| Rc::clone(queues.entry(find_network(client)).or_default()))
    }
}

fn parse_credentials(header: &HeaderValue) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) = header.to_str().ok().filter(|text| text.len() <= MAX_CREDENTIALS)?.split_once(' ')?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let mut parts = decoded.splitn(2, |byte| *byte == b':');
    Some((str::from_utf8(parts.next()?).ok()?.to_owned(), parts.next()?.to_vec()))
}

fn verify(hash: &PasswordHash, password: &[u8]) -> bool {
    let (expected, computed) = match hash {
        PasswordHash::Bcrypt(text) => return bcrypt::verify(password, text).unwrap_or(false),
        PasswordHash::Sha1(sum) => (sum.as_str(), BASE64_STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password))),
        PasswordHash::Md5(text) => {
            let [_, variant, salt, sum] = text.split('$').collect::<Vec<_>>()[..] else { return false };
            (sum, md5_crypt(password, variant, salt.as_bytes()))
        }
    };
    // The time of comparing digests tells nothing about the stored hash.
    digest(&SHA256, expected.as_bytes()).as_ref() == digest(&SHA256, computed.as_bytes()).as_ref()
}

/// FreeBSD's MD5 crypt. Apache's `apr1`, the default of `htpasswd`, differs only in its `variant`.
fn md5_crypt(password: &[u8], variant: &str, salt: &[u8]) -> String {
    const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let mut input = [password, b"$", variant.as_bytes(), b"$", salt].concat();
    input.extend(Md5::digest([password, salt, password].concat()).iter().cycle().take(password.len()));
    let mut bits = password.len();
    while bits > 0 {
        input.push(if bits & 1 == 1 { 0 } else { password[0] });
        bits >>= 1;
    }
    let mut sum = Md5::digest(input);
    for round in 0..1_000 {
        let (first, last) = if round % 2 == 1 { (password, &sum[..]) } else { (&sum[..], password) };
        let salt = if round % 3 == 0 { &[] } else { salt };
        let again = if round % 7 == 0 { &[] } else { password };
        sum = Md5::digest([first, salt, again, last].concat());
    }
    let groups: [&[usize]; 6] = [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    let mut text = String::new();
    for group in groups {
        let value = group.iter().fold(0, |value, index| value << 8 | usize::from(sum[*index]));
        text.extend((0..=group.len()).map(|digit| char::from(ALPHABET[value >> (6 * digit) & 63])));
    }
    text
}
