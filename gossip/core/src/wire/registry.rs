//! The registers that hold logins at image registries.

use super::{Class, Kind, RecordId};

impl RecordId {
    /// The login at a registry; the key is its host, with the port if it has one.
    #[must_use]
    pub fn registry_login(host: &str) -> Self {
        Self::new(Class::ManyWriters, Kind::REGISTRY_LOGIN, host.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use crate::model::RegistryLogin;
    use crate::time::Wall;
    use crate::wire::codec;

    #[test]
    fn bytes_of_a_login_stay_the_same() {
        let login = RegistryLogin { username: "a".into(), since: Wall(7), authority: 9, sealed: [1, 2].into() };
        assert_eq!(codec::encode(&login), [1, b'a', 7, 9, 2, 1, 2]);
    }
}
