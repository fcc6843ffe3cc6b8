//! Writes and reads the attributes of a message.

use std::net::IpAddr;

/// Size of an attribute's length and kind.
const HEADER: usize = 4;
/// The flag in an attribute's kind that marks nested attributes.
const NESTED: u16 = libc::NLA_F_NESTED as u16;

/// The body of a message or of a nested attribute, under construction.
#[derive(Debug, Default)]
pub struct Body(Vec<u8>);

impl Body {
    /// Starts with the fixed header of the message's family.
    pub fn new(header: &[u8]) -> Self {
        Self(header.to_vec())
    }

    /// The bytes so far.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Appends an attribute. Callers keep `value` below 64 KiB.
    #[must_use]
    pub fn with(mut self, kind: u16, value: &[u8]) -> Self {
        self.0.extend(u16::try_from(HEADER + value.len()).unwrap_or(u16::MAX).to_ne_bytes());
        self.0.extend(kind.to_ne_bytes());
        self.0.extend(value);
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    /// Appends an attribute that holds other attributes.
    #[must_use]
    pub fn with_nested(self, kind: u16, inner: &Self) -> Self {
        self.with(kind | NESTED, &inner.0)
    }

    /// Appends text with a terminating zero.
    #[must_use]
    pub fn with_text(self, kind: u16, text: &str) -> Self {
        self.with(kind, &[text.as_bytes(), &[0]].concat())
    }

    /// Appends an address of 4 or 16 bytes.
    #[must_use]
    pub fn with_address(self, kind: u16, address: IpAddr) -> Self {
        match address {
            IpAddr::V4(address) => self.with(kind, &address.octets()),
            IpAddr::V6(address) => self.with(kind, &address.octets()),
        }
    }
}

/// A list of attributes, or the value of one attribute.
#[derive(Clone, Copy, Debug, Default)]
pub struct Attributes<'a>(pub &'a [u8]);

impl<'a> Attributes<'a> {
    /// The attributes that follow a fixed header of this length.
    pub fn after(header_length: usize, body: &'a [u8]) -> Self {
        Self(body.get(header_length..).unwrap_or_default())
    }

    /// Each attribute, as kind and value.
    pub fn iter(self) -> impl Iterator<Item = (u16, Self)> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let length = usize::from(u16::from_ne_bytes(bytes_at(rest, 0)?));
            let kind = u16::from_ne_bytes(bytes_at(rest, 2)?) & libc::NLA_TYPE_MASK as u16;
            let value = rest.get(HEADER..length)?;
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
            Some((kind, Self(value)))
        })
    }

    /// The value of the first attribute of this kind.
    pub fn get(self, kind: u16) -> Option<Self> {
        self.iter().find_map(|(found, value)| (found == kind).then_some(value))
    }

    /// The first `N` bytes of an attribute.
    pub fn bytes<const N: usize>(self, kind: u16) -> Option<[u8; N]> {
        bytes_at(self.get(kind)?.0, 0)
    }

    /// An attribute that is an IPv4 or IPv6 address.
    pub fn address(self, kind: u16) -> Option<IpAddr> {
        let bytes = self.get(kind)?.0;
        <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
    }

    /// An attribute that is UTF-8 text.
    pub fn text(self, kind: u16) -> Option<&'a str> {
        Some(str::from_utf8(self.get(kind)?.0).ok()?.trim_end_matches('\0'))
    }
}

/// The `N` bytes at `offset`.
pub fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}
