//! Reads where an image came from, out of the engine's description of it.

use dunlin_core::images::Reference;
use dunlin_core::images::origin::{Origin, Provenance};
use serde::Deserialize as _;
use serde_json::Value;

/// The origin of an image, judged by the repository of `name`. `image` is the answer to `GET /images/NAME/json`.
///
/// # Errors
/// The description has an unexpected shape.
pub fn read_origin(mut image: Value, name: &str, is_podman: bool) -> serde_json::Result<Origin> {
    // Docker 29 lists a pull without its registry's port. Such an entry may also mean another registry on that host, so
    // the identity proves nothing.
    if let Some(repository) = strip_port(Reference::parse(name).repository)
        && let Some(pulls) = image["Identity"]["Pull"].as_array()
        && pulls.iter().any(|pull| pull["Repository"] == repository)
    {
        image["Identity"] = Value::Null;
    }
    Ok(Provenance::deserialize(image)?.origin(name, is_podman))
}

/// A repository without the port of its registry. None if it names no port.
fn strip_port(repository: &str) -> Option<String> {
    let (registry, path) = repository.split_once('/')?;
    let (host, port) = registry.rsplit_once(':')?;
    port.parse::<u16>().ok()?;
    Some(format!("{}/{path}", host.trim_matches(['[', ']'])))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn judge(repository: &str, pulled_from: &str) -> Origin {
        let identity = json!({"Pull": [{"Repository": pulled_from}]});
        let image = json!({"Id": "a", "RepoDigests": [format!("{repository}@a")], "Identity": identity});
        read_origin(image, &format!("{repository}:1"), false).unwrap()
    }

    #[test]
    fn registry_decides_if_the_identity_omits_its_port() {
        let unknown = Origin::Unknown(vec!["a".to_owned()]);
        assert_eq!(judge("nas:5000/web", "nas/web"), unknown);
        assert_eq!(judge("[fd00::1]:5000/web", "fd00::1/web"), unknown);
    }

    #[test]
    fn identity_decides_if_it_has_the_port_or_another_repository() {
        assert_eq!(judge("nas:5000/web", "nas:5000/web"), Origin::Pulled("a".to_owned()));
        assert_eq!(judge("nas:5000/web", "nas/base"), Origin::Built);
        assert_eq!(judge("nas.example/web", "nas.example/web"), Origin::Pulled("a".to_owned()));
    }
}
