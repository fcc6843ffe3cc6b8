//! The parameters of a request: its query, and the `{id}` in its path.

use dunlin_core::contract::{Rejection, RequestRejection};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::route::{ID, Route};

/// The characters that are percent-encoded everywhere: all but the unreserved ones (RFC 3986 section 2.3).
const RESERVED: AsciiSet = NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const IN_QUERY: &AsciiSet = &RESERVED.remove(b'/');
/// A colon stays, so that the digest of a layer is readable in a path.
const IN_PATH: &AsciiSet = &RESERVED.remove(b':');

/// The declaration of a parameter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Param {
    /// Its name. `id` is in the path, and all others are in the query.
    pub name: &'static str,
    /// Its type in JSON Schema.
    pub kind: &'static str,
    /// True if every request has it.
    pub is_required: bool,
}

impl Param {
    /// Makes a read wait for a write.
    pub const AT_LEAST: Self = Self::of::<Option<u64>>("at_least");

    pub(crate) const fn of<T: ParamValue>(name: &'static str) -> Self {
        Self { name, kind: T::KIND, is_required: T::IS_REQUIRED }
    }
}

/// A type that a parameter can have.
pub trait ParamValue: Sized {
    /// The type in JSON Schema.
    const KIND: &'static str;
    /// True if the type cannot express a missing parameter.
    const IS_REQUIRED: bool = false;

    /// Reads the parameter `key`, whose text is none if it is missing.
    ///
    /// # Errors
    /// The text is not of this type.
    fn parse(key: &str, text: Option<&str>) -> Result<Self, RequestRejection>;

    /// The text to send; none to leave the parameter out.
    fn to_text(&self) -> Option<String>;
}

impl ParamValue for String {
    const KIND: &'static str = "string";
    const IS_REQUIRED: bool = true;

    fn parse(_: &str, text: Option<&str>) -> Result<Self, RequestRejection> {
        Ok(text.unwrap_or_default().to_owned())
    }

    fn to_text(&self) -> Option<String> {
        Some(self.clone())
    }
}

impl ParamValue for Option<String> {
    const KIND: &'static str = "string";

    fn parse(_: &str, text: Option<&str>) -> Result<Self, RequestRejection> {
        Ok(text.map(str::to_owned))
    }

    fn to_text(&self) -> Option<String> {
        self.clone()
    }
}

impl ParamValue for Option<u64> {
    const KIND: &'static str = "integer";

    fn parse(key: &str, text: Option<&str>) -> Result<Self, RequestRejection> {
        let Some(text) = text else { return Ok(None) };
        text.parse().map(Some).map_err(|_| RequestRejection::NotANumber { key: key.into(), text: text.into() })
    }

    fn to_text(&self) -> Option<String> {
        self.map(|number| number.to_string())
    }
}

impl ParamValue for bool {
    const KIND: &'static str = "boolean";

    fn parse(key: &str, text: Option<&str>) -> Result<Self, RequestRejection> {
        match text {
            None | Some("false" | "0") => Ok(false),
            Some("true" | "1") => Ok(true),
            Some(other) => Err(RequestRejection::NotABoolean { key: key.into(), text: other.into() }),
        }
    }

    fn to_text(&self) -> Option<String> {
        self.then(|| "true".to_owned())
    }
}

/// The decoded parameters of a request, in their order. Of two with the same name, the later one counts.
#[derive(Clone, Debug, Default)]
pub struct Params(Vec<(String, String)>);

impl Params {
    /// Decodes a request's query, and the value of `{id}` in its path.
    ///
    /// # Errors
    /// One of them is not percent-encoded UTF-8.
    pub fn parse(query: &str, id: &str) -> Result<Self, Rejection> {
        let invalid = |what: &str| RequestRejection::NotPercentEncoded { what: what.into() };
        let mut params = Vec::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (key, value) = pair.split_once('=').unwrap_or((pair, "true"));
            params.push(decode(key).zip(decode(value)).ok_or_else(|| invalid("the query"))?);
        }
        params.push(("id".to_owned(), decode(id).ok_or_else(|| invalid(id))?));
        Ok(Self(params))
    }

    /// Reads a parameter.
    ///
    /// # Errors
    /// Its text is not of this type.
    pub fn get<T: ParamValue>(&self, key: &str) -> Result<T, Rejection> {
        Ok(T::parse(key, self.text(key))?)
    }

    pub(crate) fn text(&self, key: &str) -> Option<&str> {
        self.0.iter().rfind(|(name, _)| name == key).map(|(_, text)| text.as_str())
    }

    pub(crate) fn with(mut self, key: &str, value: &impl ParamValue) -> Self {
        self.0.extend(value.to_text().map(|text| (key.to_owned(), text)));
        self
    }

    /// The path and the query of a request with these parameters.
    pub(crate) fn to_target(&self, route: &Route) -> String {
        let id = utf8_percent_encode(self.text("id").unwrap_or_default(), IN_PATH);
        let mut target = route.path.replace(ID, &id.to_string());
        for (index, (key, text)) in self.0.iter().filter(|(key, _)| key != "id").enumerate() {
            target.extend([if index == 0 { "?" } else { "&" }, key, "=", &percent_encode(text)]);
        }
        target
    }
}

/// Percent-encodes a value of a query. Slashes stay.
#[must_use]
pub fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, IN_QUERY).to_string()
}

/// Percent-decodes a text. None for a malformed escape, which `percent_decode_str` would keep.
fn decode(text: &str) -> Option<String> {
    let is_escape = |rest: &str| rest.get(..2).is_some_and(|digits| digits.bytes().all(|b| b.is_ascii_hexdigit()));
    let decoded = percent_decode_str(text).decode_utf8().ok()?;
    text.split('%').skip(1).all(is_escape).then(|| decoded.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Endpoint, ExplainReplica, MoveVolume, ReadLogs, UploadLayer};

    fn read<E: Endpoint>(query: &str) -> Result<E, Rejection> {
        E::from_params(&Params::parse(query, "")?)
    }

    fn target<E: Endpoint>(endpoint: &E) -> String {
        endpoint.to_params().to_target(&E::ROUTE)
    }

    #[test]
    fn queries_are_decoded_and_checked() {
        let logs: ReadLogs = read("replica=shop%2Fweb.1&follow&tail=5").expect("valid");
        assert_eq!(logs.replica.as_deref(), Some("shop/web.1"));
        assert!(logs.follow);
        assert_eq!(logs.tail, Some(5));
        for invalid in ["replica=%zz", "replica=%f", "replica=%ff", "tail=many", "follow=perhaps"] {
            assert!(read::<ReadLogs>(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn missing_required_parameter_is_its_declared_problem() {
        let rejection = read::<ExplainReplica>("").expect_err("no replica");
        assert_eq!(rejection, RequestRejection::MissingReplica { route: "explain" }.into());
    }

    #[test]
    fn target_encodes_the_id_and_omits_unset_parameters() {
        let folder = MoveVolume { id: "/srv/a b".to_owned(), node: "a&b".to_owned(), now: false };
        assert_eq!(target(&folder), "/v1/volumes/%2Fsrv%2Fa%20b?node=a%26b");
        assert_eq!(target(&UploadLayer { id: "sha256:0f".to_owned() }), "/v1/images/layers/sha256:0f");
    }
}
