//! Talks to an ACME server (RFC 8555). Any node can finish an order from its URL, at whichever step it stands.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use bytes::Bytes;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::OrderFault;
use dunlin_gossip::time::Wall;
use futures_util::FutureExt as _;
use http_body_util::{BodyExt as _, Full};
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, CertificateIdentifier, ChallengeStatus, ChallengeType,
    Error, ExternalAccountKey, HttpClient, Identifier, NewAccount, NewOrder, Order, OrderStatus, Problem,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use ureq::http::{Request, Response};

use crate::dns::Zone;
use crate::{Failure, web, x509};

/// The time for one request.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The largest answer, in bytes.
const MAX_ANSWER: u64 = 1 << 20;
/// How long the server may take to validate or to sign. The order stays open for the next attempt.
const PATIENCE: Duration = Duration::from_secs(120);
/// The first and the longest pause between two looks at an order.
const POLL_PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(10));
/// The pause after a rate limit without a `Retry-After` in seconds.
const DEFAULT_RETRY_AFTER: Duration = Duration::from_hours(1);

/// The settings of an ACME server.
#[derive(Default, Serialize, Deserialize)]
#[allow(missing_debug_implementations, reason = "it holds a key")]
pub struct Server {
    /// The URL of its directory.
    pub directory: String,
    /// The operator's address.
    pub email: Option<String>,
    /// A further root for the server's own certificate, in PEM.
    pub root: Option<String>,
    /// The id and the key of an external account binding. The key is in Base64.
    pub binding: Option<(String, String)>,
}

impl Server {
    /// Checks the settings, and that the directory answers.
    ///
    /// # Errors
    /// [`Failure`].
    pub fn check(&self) -> Result<(), Failure> {
        let refuse = |why: &str| Err(Failure::new(OrderFault::Refused, why));
        let request = Request::get(&self.directory).body(Bytes::new()).ok();
        let Some(request) = request.filter(|request| request.uri().scheme_str() == Some("https")) else {
            return refuse("the directory must be a URL that begins with https://");
        };
        if self.email.as_ref().is_some_and(|email| !email.contains('@') || email.contains([' ', ','])) {
            return refuse("the e-mail address is invalid");
        }
        let has_binding = self.read_binding()?.is_some();
        let transport = Transport::new(self)?;
        let answer = transport.wait(async { transport.send(request) })?;
        let directory: serde_json::Value = serde_json::from_slice(answer.body()).unwrap_or_default();
        if !directory["newOrder"].is_string() {
            return refuse("that URL is no ACME directory");
        }
        if directory["meta"]["externalAccountRequired"] == true && !has_binding {
            return refuse("this CA needs an external account; give --eab-id");
        }
        Ok(())
    }

    fn read_binding(&self) -> Result<Option<ExternalAccountKey>, Failure> {
        let Some((id, key)) = &self.binding else { return Ok(None) };
        let key = BASE64_URL_SAFE_NO_PAD.decode(key.trim_end_matches('=').replace('+', "-").replace('/', "_"));
        let key = key.map_err(|_| Failure::new(OrderFault::Refused, "the external account's key is not in Base64"))?;
        Ok(Some(ExternalAccountKey::new(id.clone(), &key)))
    }
}

/// An HTTP client that blocks, so each future of `instant_acme` is ready at its first poll.
#[derive(Clone)]
struct Transport {
    client: ureq::Agent,
    /// The `Retry-After` of the last answer.
    retry_after: Arc<Mutex<Option<Duration>>>,
}

impl Transport {
    fn new(server: &Server) -> Result<Self, Failure> {
        let roots = server.root.as_deref().map(x509::parse_chain).transpose()?.unwrap_or_default();
        Ok(Self { client: web::client(TIMEOUT, ureq::Proxy::try_from_env(), &roots), retry_after: Arc::default() })
    }

    fn send(&self, request: Request<Bytes>) -> Result<Response<Vec<u8>>, Error> {
        let host = request.uri().host().unwrap_or_default().to_owned();
        let fail = |error| Error::Other(format!("{host}: {}", web::describe(&error, TIMEOUT)).into());
        let answer = match request.body().is_empty() {
            true => self.client.run(request.map(drop)),
            false => self.client.run(request.map(Vec::from)),
        };
        let (head, body) = answer.map_err(fail)?.into_parts();
        let seconds = head.headers.get("retry-after").and_then(|value| value.to_str().ok()?.parse().ok());
        *self.retry_after.lock() = seconds.map(Duration::from_secs);
        Ok(Response::from_parts(head, body.into_with_config().limit(MAX_ANSWER).read_to_vec().map_err(fail)?))
    }

    fn retry_after(&self) -> Option<Duration> {
        *self.retry_after.lock()
    }

    fn wait<T>(&self, call: impl Future<Output = Result<T, Error>>) -> Result<T, Failure> {
        complete(call).map_err(|error| self.explain(error))
    }

    fn explain(&self, error: Error) -> Failure {
        let retry_after = self.retry_after();
        let (cause, detail) = match error {
            Error::Api(problem) => {
                let cause = match (kind_of(&problem), problem.status) {
                    ("rateLimited", _) => OrderFault::RateLimited,
                    ("badNonce" | "serverInternal", _) | (_, Some(500..)) => OrderFault::CaUnreachable,
                    _ => OrderFault::Refused,
                };
                (cause, quote(&problem))
            }
            other => (OrderFault::CaUnreachable, other.to_string()),
        };
        let default = if cause == OrderFault::RateLimited { DEFAULT_RETRY_AFTER } else { Duration::ZERO };
        Failure { cause, detail, retry_after: retry_after.unwrap_or(default) }
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let transport = self.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            Ok(transport.send(Request::from_parts(head, body.to_bytes()))?.map(Full::<Bytes>::from).into())
        })
    }
}

fn complete<T>(call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    call.now_or_never().unwrap_or(Err(Error::Timeout(None)))
}

fn kind_of(problem: &Problem) -> &str {
    problem.r#type.as_deref().and_then(|kind| kind.rsplit(':').next()).unwrap_or_default()
}

fn quote(problem: &Problem) -> String {
    format!("the CA says: {}", problem.detail.as_deref().unwrap_or_else(|| kind_of(problem)))
}

fn identify(chain: &str) -> Option<CertificateIdentifier<'static>> {
    x509::parse_chain(chain).ok()?.first()?.try_into().ok()
}

/// An account at a server.
#[allow(missing_debug_implementations, reason = "it holds a key")]
pub struct Session {
    transport: Transport,
    account: Account,
}

impl Session {
    /// Makes an account, and agrees to the server's terms. Returns its credentials too.
    ///
    /// # Errors
    /// [`Failure`].
    pub fn register(server: &Server) -> Result<(Self, String), Failure> {
        let transport = Transport::new(server)?;
        let contact = server.email.as_ref().map(|email| format!("mailto:{email}"));
        let contact = contact.as_deref();
        let new =
            NewAccount { contact: contact.as_slice(), terms_of_service_agreed: true, only_return_existing: false };
        let builder = Account::builder_with_http(Box::new(transport.clone()));
        let binding = server.read_binding()?;
        let (account, credentials) =
            transport.wait(builder.create(&new, server.directory.clone(), binding.as_ref()))?;
        let credentials = serde_json::to_string(&credentials).map_err(|error| transport.explain(error.into()))?;
        Ok((Self { transport, account }, credentials))
    }

    /// Uses an account.
    ///
    /// # Errors
    /// If the directory does not answer.
    pub fn resume(server: &Server, credentials: &str) -> Result<Self, Failure> {
        let transport = Transport::new(server)?;
        let builder = Account::builder_with_http(Box::new(transport.clone()));
        let account = transport.wait(async { builder.from_credentials(serde_json::from_str(credentials)?).await })?;
        Ok(Self { transport, account })
    }

    /// Gives the account the operator's address. Returns false if the server has lost or deactivated the account.
    #[must_use]
    pub fn refresh(&self, server: &Server) -> bool {
        let contact = server.email.as_ref().map(|email| format!("mailto:{email}"));
        let outcome = complete(self.account.update_contacts(contact.as_deref().as_slice()));
        let Err(Error::Api(problem)) = outcome else { return true };
        !matches!(kind_of(&problem), "accountDoesNotExist" | "unauthorized")
    }

    /// The thumbprint of the account's key.
    #[must_use]
    pub fn thumbprint(&self) -> &str {
        self.account.key_thumbprint()
    }

    /// Places an order, and returns its URL. Naming the chain that it `replaces` exempts it from rate limits.
    ///
    /// # Errors
    /// [`Failure`].
    pub fn place(&self, name: &str, replaces: Option<&str>) -> Result<String, Failure> {
        let names = [Identifier::Dns(name.to_owned())];
        if let Some(earlier) = replaces.and_then(identify) {
            match complete(self.account.new_order(&NewOrder::new(&names).replaces(earlier))) {
                Ok(order) => return Ok(order.url().to_owned()),
                Err(Error::Api(problem)) if kind_of(&problem) == "rateLimited" => {
                    return Err(self.transport.explain(problem.into()));
                }
                // The server may lack the extension, or know of another replacement.
                Err(_) => {}
            }
        }
        Ok(self.transport.wait(self.account.new_order(&NewOrder::new(&names)))?.url().to_owned())
    }

    /// Takes an order to its end, and returns the chain. It uses DNS-01 if there is a `zone`.
    ///
    /// # Errors
    /// [`Failure`].
    pub fn finish(&self, url: &str, name: &str, key: &str, zone: Option<&Zone>) -> Result<String, Failure> {
        let mut order = self.transport.wait(self.account.order(url.to_owned()))?;
        self.authorize(&mut order, name, zone)?;
        let request = x509::request_signing(name, key)?;
        self.poll(|| match self.transport.wait(order.refresh())?.status {
            OrderStatus::Pending | OrderStatus::Processing => Ok(None),
            OrderStatus::Ready => match complete(order.finalize_csr(&request)) {
                // A node on the other side of a partition may have been quicker.
                Err(Error::Api(problem)) if kind_of(&problem) == "orderNotReady" => Ok(None),
                outcome => outcome.map(|()| None).map_err(|error| self.transport.explain(error)),
            },
            OrderStatus::Valid => self.transport.wait(order.certificate()),
            OrderStatus::Invalid => {
                let detail = order.state().error.as_ref().map_or_else(|| "the order has expired".to_owned(), quote);
                Err(Failure::new(OrderFault::Refused, detail))
            }
        })
    }

    fn authorize(&self, order: &mut Order, name: &str, zone: Option<&Zone>) -> Result<(), Failure> {
        let kind = if zone.is_some() { ChallengeType::Dns01 } else { ChallengeType::Http01 };
        let mut all = order.authorizations();
        let Some(mut authorization) = self.transport.wait(all.next().map(Option::transpose))? else { return Ok(()) };
        let is_pending = authorization.status == AuthorizationStatus::Pending;
        let mut challenge = authorization.challenge(kind);
        if is_pending && challenge.is_none() {
            return Err(Failure::new(OrderFault::Refused, "the CA does not offer this kind of challenge"));
        }
        let record = zone
            .zip(challenge.as_ref())
            .map(|(zone, it)| zone.reserve_record(name, it.key_authorization().dns_value()));
        if let Some(challenge) = challenge.as_mut().filter(|it| is_pending && it.status == ChallengeStatus::Pending) {
            record.as_ref().map(|record| record.publish()).transpose()?;
            // The authorization tells why the server refuses, or that another node has begun the challenge.
            if let Err(failure) = self.transport.wait(challenge.set_ready())
                && failure.cause != OrderFault::Refused
            {
                return Err(failure);
            }
        }
        let mut all = order.authorizations();
        let Some(mut authorization) = self.transport.wait(all.next().map(Option::transpose))? else { return Ok(()) };
        let outcome = self.poll(|| {
            let state = self.transport.wait(authorization.refresh())?;
            match (state.status, state.challenges.iter().find_map(|challenge| challenge.error.as_ref())) {
                (AuthorizationStatus::Valid, _) => Ok(Some(())),
                (_, Some(problem)) => Err(explain_validation(problem, zone.is_some())),
                (AuthorizationStatus::Pending, None) => Ok(None),
                (_, None) => Err(Failure::new(OrderFault::Refused, "the CA has ended the authorization")),
            }
        });
        // The CA may still be validating, and the next attempt continues there.
        if let Some(record) =
            record.filter(|_| !outcome.as_ref().is_err_and(|it| it.cause == OrderFault::CaUnreachable))
        {
            record.remove();
        }
        outcome
    }

    fn poll<T>(&self, mut look: impl FnMut() -> Result<Option<T>, Failure>) -> Result<T, Failure> {
        let began = Instant::now();
        let mut pause = POLL_PAUSES.0;
        while began.elapsed() < PATIENCE {
            if let Some(result) = look()? {
                return Ok(result);
            }
            std::thread::sleep(self.transport.retry_after().unwrap_or(pause).clamp(pause, POLL_PAUSES.1));
            pause = (pause * 2).min(POLL_PAUSES.1);
        }
        Err(Failure::new(OrderFault::CaUnreachable, "the CA is still working on the order"))
    }

    /// A time in the server's window for the renewal (RFC 9773), and the pause until the next question.
    #[must_use]
    pub fn ask_renewal_time(&self, chain: &str) -> Option<(Wall, Duration)> {
        let (info, pause) = complete(self.account.renewal_info(&identify(chain)?)).ok()?;
        let start = u64::try_from(info.suggested_window.start.unix_timestamp()).ok()?;
        let end = u64::try_from(info.suggested_window.end.unix_timestamp()).ok()?;
        let offset = hash64(chain.as_bytes()).checked_rem(end.checked_sub(start)?)?;
        Some((Wall((start + offset) * 1_000), pause))
    }
}

fn explain_validation(problem: &Problem, is_by_dns: bool) -> Failure {
    let cause = match kind_of(problem) {
        _ if is_by_dns => OrderFault::Refused,
        "dns" => OrderFault::NoAddress,
        "connection" => OrderFault::PortClosed,
        // The proxy never redirects a challenge to HTTPS, so another server has answered.
        "unauthorized" | "incorrectResponse" | "tls" => OrderFault::PointsElsewhere,
        _ => OrderFault::Refused,
    };
    Failure::new(cause, quote(problem))
}
