//! Chooses which upload of an image name a service gets.
//!
//! Stacks share the names in the stores, and two projects may both build an image `app`. So the upload of one deploy
//! changes nothing for another: a service keeps the image that it runs until somebody pushes that name by hand.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{Service, ServiceName, Workload};

use super::stored::{StoredImage, name_to_look_up, store_name};
use super::{Pinning, PullPolicy, Reference};
use crate::contract::AccessRejection;
use crate::text::listed;

/// When an image was pushed under a name, in milliseconds since 1970. Zero means never, or unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PushTimes {
    /// Its last push of any kind.
    pub pushed_ms: u64,
    /// Its last push that was not part of a deploy.
    pub by_hand_ms: u64,
}

/// The images that live nodes have under one name, by digest.
pub type Uploads = BTreeMap<String, PushTimes>;

/// The name under which a deploy looks for a service's image in the stores, if it does.
///
/// `reused` has the services with `build` that this deploy has not built. The client gave those the latest upload of
/// their name if it knows one, which is only a proposal.
#[must_use]
pub fn name_to_choose_from(
    name: &ServiceName,
    service: &Service,
    policies: &BTreeMap<ServiceName, PullPolicy>,
    reused: &BTreeSet<ServiceName>,
) -> Option<String> {
    if reused.contains(name) {
        return name_in_store(&service.spec.workload.image()?.image);
    }
    name_to_look_up(service, policies.get(name))
}

/// The name that an image of a specification has or would have in the stores.
fn name_in_store(image: &str) -> Option<String> {
    match StoredImage::parse(image) {
        Some(stored) => Some(stored.name),
        None => store_name(&Reference::parse(image).tagged()).ok(),
    }
}

/// The digest with the latest of these times, and that time.
fn find_latest(uploads: &Uploads, time: impl Fn(&PushTimes) -> u64) -> Option<(u64, &str)> {
    uploads.iter().map(|(digest, times)| (time(times), digest.as_str())).max()
}

/// The name under which the stores keep an upload of the role `deploy`. Under its plain name, an upload such as
/// `postgres:17` would become the image of other people's stacks.
#[must_use]
pub fn name_for_user(user: &str, name: &str) -> String {
    format!("users/{user}/{name}")
}

/// The plain name of an upload of the role `deploy`.
#[must_use]
pub fn strip_user(name: &str) -> Option<&str> {
    Some(name.strip_prefix("users/")?.split_once('/')?.1)
}

/// True if a name in the stores is a plain name, or some user's form of it.
#[must_use]
pub fn is_upload_of(stored: &str, plain: &str) -> bool {
    stored == plain || strip_user(stored) == Some(plain)
}

/// Checks the stored image of a service of the role `deploy`. A node lists an image under the name by which it has
/// fetched it, so a made-up reference would publish a user's upload under any name.
///
/// # Errors
/// The name is that of no user, and has no such upload.
pub fn check_reference(service: &Service, uploads: &BTreeMap<String, Uploads>) -> Result<(), AccessRejection> {
    let stored = service.spec.workload.image().and_then(|it| StoredImage::parse(&it.image));
    let Some(StoredImage { name, digest }) = stored else { return Ok(()) };
    let is_of_user = strip_user(&name).is_some() && store_name(&name).is_ok();
    if is_of_user || uploads.get(&name).is_some_and(|all| all.contains_key(&digest)) {
        return Ok(());
    }
    Err(AccessRejection::Taken { what: format!("the image name {name}") })
}

impl Pinning {
    /// Treats the uploads of one name by admins and by users of the role `deploy` as one series. A service keeps the
    /// upload that it runs, whoever made it, until the caller pushes that name by hand. `user` is `None` for an admin.
    ///
    /// Returns the services for which an admin keeps the upload of a user.
    pub fn choose_across_users(
        &self,
        user: Option<&str>,
        services: &mut BTreeMap<ServiceName, Service>,
        policies: &BTreeMap<ServiceName, PullPolicy>,
        reused: &mut BTreeSet<ServiceName>,
        uploads: &BTreeMap<String, Uploads>,
    ) -> BTreeMap<ServiceName, StoredImage> {
        let no_uploads = Uploads::new();
        let uploads_of = |name: &str| uploads.get(name).unwrap_or(&no_uploads);
        let mut kept = BTreeMap::new();
        for (key, service) in services {
            let Some(name) = name_to_choose_from(key, service, policies, reused) else { continue };
            let Workload::Docker(container) = &mut service.spec.workload else { continue };
            let own = user.map_or_else(|| name.clone(), |user| name_for_user(user, &name));
            let running = self.find_running_upload(key, &name);
            let replacement = match &running {
                Some(running) if running.name == own => None,
                Some(running) => {
                    let since = self.find_push_time(&running.digest, uploads_of(&running.name));
                    self.find_new_push(key, uploads_of(&own), since)
                }
                None if user.is_some() => find_latest(uploads_of(&own), |times| times.pushed_ms).map(|(_, it)| it),
                None => None,
            };

            if let Some(digest) = replacement {
                container.image = StoredImage { name: own, digest: digest.to_string() }.to_string();
                reused.remove(key);
            } else if let Some(running) = running.filter(|running| running.name != name) {
                container.image = running.to_string();
                if user.is_some() {
                    reused.insert(key.clone());
                } else {
                    // An admin rolls out nothing that a user has only pushed.
                    reused.remove(key);
                    kept.insert(key.clone(), running);
                }
            }
        }
        kept
    }

    /// The pinned services that keep the upload of a user, because no registry has answered their policy `always`.
    #[must_use]
    pub fn list_unreplaced_uploads(
        &self,
        services: &BTreeMap<ServiceName, Service>,
        policies: &BTreeMap<ServiceName, PullPolicy>,
    ) -> BTreeMap<ServiceName, StoredImage> {
        let mut kept = BTreeMap::new();
        for (name, service) in services.iter().filter(|(name, _)| policies.contains_key(*name)) {
            if let Some(container) = service.spec.workload.image()
                && self.running.get(name) == Some(&container.image)
                && let Some(stored) = StoredImage::parse(&container.image)
                && strip_user(&stored.name).is_some()
            {
                kept.insert(name.clone(), stored);
            }
        }
        kept
    }

    /// Anybody's upload of a name that a service runs, or else that the rest of its stack runs.
    fn find_running_upload(&self, service: &ServiceName, name: &str) -> Option<StoredImage> {
        let mut images = self.running.get(service).into_iter().chain(self.running.values());
        StoredImage::parse(images.find(|image| name_in_store(image).is_some_and(|it| is_upload_of(&it, name)))?)
    }

    /// When an image that the stack runs was pushed.
    fn find_push_time(&self, digest: &str, uploads: &Uploads) -> u64 {
        match uploads.get(digest) {
            Some(times) if times.pushed_ms > 0 => times.pushed_ms,
            // The nodes that know when it was pushed are down.
            Some(_) | None => self.last_deploy.0,
        }
    }

    /// When a service gave up an image, as in a rollback. None if no kept revision has it, or it runs now.
    fn find_replacement_time(&self, service: &ServiceName, digest: &str) -> Option<u64> {
        self.replaced.get(&(service.clone(), digest.to_string())).map(|at| at.0)
    }

    /// The last push by hand, if it is later than `since` and the service has not given that image up after it.
    fn find_new_push<'a>(&self, service: &ServiceName, uploads: &'a Uploads, since: u64) -> Option<&'a str> {
        let (at, digest) = find_latest(uploads, |times| times.by_hand_ms)?;
        (at > since.max(self.find_replacement_time(service, digest).unwrap_or(0))).then_some(digest)
    }

    /// Pins the services whose images come from the stores, and returns the warnings.
    pub fn choose_uploads(
        &self,
        services: &mut BTreeMap<ServiceName, Service>,
        policies: &BTreeMap<ServiceName, PullPolicy>,
        reused: &BTreeSet<ServiceName>,
        uploads: &BTreeMap<String, Uploads>,
    ) -> Vec<String> {
        let no_uploads = Uploads::new();
        let mut passed_over = BTreeSet::new();
        for (key, service) in services {
            let Some(name) = name_to_choose_from(key, service, policies, reused) else { continue };
            let uploads = uploads.get(&name).unwrap_or(&no_uploads);
            let chosen = self.choose_upload(key, &name, uploads);
            // A reused image keeps the client's proposal if there is no other choice.
            let is_decided = chosen.is_some() || !reused.contains(key);
            let latest = find_latest(uploads, |times| times.pushed_ms);
            let is_foreign =
                |digest: &str| chosen.as_deref() != Some(digest) && self.find_replacement_time(key, digest).is_none();
            if is_decided && latest.is_some_and(|(_, latest)| is_foreign(latest)) {
                passed_over.insert(name.clone());
            }
            if let (Some(digest), Workload::Docker(container)) = (chosen, &mut service.spec.workload) {
                container.image = StoredImage { name, digest }.to_string();
            }
        }
        if passed_over.is_empty() {
            return Vec::new();
        }
        let names = listed(passed_over.into_iter().collect());
        Vec::from([format!(
            "this stack does not get another deploy's upload of {names}; `dunlin image push` on that host overrides this"
        )])
    }

    /// The digest that a service gets from the stores. None if its image comes from elsewhere.
    fn choose_upload(&self, service: &ServiceName, name: &str, uploads: &Uploads) -> Option<String> {
        // A new service gets the image that the rest of its stack runs.
        let mut images = self.running.get(service).into_iter().chain(self.running.values());
        let Some(running) = images.find(|image| name_in_store(image).as_deref() == Some(name)) else {
            return find_latest(uploads, |times| times.pushed_ms).map(|(_, digest)| digest.to_string());
        };
        let kept = StoredImage::parse(running).map(|image| image.digest);
        let since = kept.as_ref().map_or(0, |digest| self.find_push_time(digest, uploads));
        self.find_new_push(service, uploads, since).map(ToString::to_string).or(kept)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{DAY_MS, name, running, service};
    use super::*;

    const OWN: &str = "dunlin.invalid/app:latest@own";
    const OTHER: &str = "dunlin.invalid/app:latest@other";

    fn by_deploy(pushed_ms: u64) -> PushTimes {
        PushTimes { pushed_ms, by_hand_ms: 0 }
    }

    fn by_hand(pushed_ms: u64) -> PushTimes {
        PushTimes { pushed_ms, by_hand_ms: pushed_ms }
    }

    /// Deploys one service to a stack whose `web` runs `current`. A stored image in `written` counts as a proposal.
    /// Returns the service's image and the number of warnings.
    fn deploy(key: &str, written: &str, current: Option<&str>, uploads: &[(&str, PushTimes)]) -> (String, usize) {
        let mut services = BTreeMap::from([(name(key), service(written))]);
        let reused = StoredImage::parse(written).map(|_| name(key)).into_iter().collect();
        let uploads = uploads.iter().map(|(digest, times)| (digest.to_string(), *times)).collect();
        let uploads = BTreeMap::from([("app:latest".to_string(), uploads)]);
        let warnings = running(current).choose_uploads(&mut services, &BTreeMap::new(), &reused, &uploads);
        (services[&name(key)].spec.workload.image().expect("a container").image.clone(), warnings.len())
    }

    /// Deploys `web` with the image `app`. `current` and the uploads are written as `NAME@DIGEST`. Returns its digest.
    fn deploy_as(user: Option<&str>, current: &str, pushes: &[(&str, PushTimes)]) -> String {
        let mut uploads: BTreeMap<String, Uploads> = BTreeMap::new();
        for (image, times) in pushes {
            let (name, digest) = image.split_once('@').expect("a digest");
            uploads.entry(format!("{name}:latest")).or_default().insert(digest.to_string(), *times);
        }
        let pinning = running(Some(&format!("dunlin.invalid/{}", current.replace('@', ":latest@"))));
        let mut services = BTreeMap::from([(name("web"), service("app"))]);
        let mut reused = BTreeSet::new();
        pinning.choose_across_users(user, &mut services, &BTreeMap::new(), &mut reused, &uploads);
        pinning.choose_uploads(&mut services, &BTreeMap::new(), &reused, &uploads);
        super::super::digest(&services[&name("web")].spec).unwrap_or_default().to_string()
    }

    #[test]
    fn upload_of_another_role_stays_until_the_caller_pushes_by_hand() {
        for (user, own, current) in [
            (None, "app@own", "users/ci/app@current"),
            (Some("ci"), "users/ci/app@own", "app@current"),
            (Some("ci"), "users/ci/app@own", "users/ann/app@current"),
        ] {
            for (times, expected) in [(by_hand(1), "current"), (by_deploy(3), "current"), (by_hand(3), "own")] {
                let chosen = deploy_as(user, current, &[(current, by_deploy(2)), (own, times)]);
                assert_eq!(chosen, expected, "{own} {times:?} after {current}");
            }
        }
    }

    #[test]
    fn admin_gets_no_upload_of_a_user_that_the_stack_does_not_run() {
        for (current, expected) in [("users/ci/app@current", "current"), ("app@current", "current"), ("db@current", "")]
        {
            assert_eq!(
                deploy_as(None, current, &[(current, by_deploy(1)), ("users/ci/app@new", by_hand(2))]),
                expected
            );
        }
    }

    #[test]
    fn service_keeps_its_build_after_another_deploy_uploads_the_same_name() {
        let uploads = [("own", by_deploy(1)), ("other", by_deploy(2))];
        assert_eq!(deploy("web", OTHER, Some(OWN), &uploads), (OWN.into(), 1));
        assert_eq!(deploy("web", "app", Some(OWN), &uploads), (OWN.into(), 1));
    }

    #[test]
    fn new_service_gets_the_build_that_its_stack_runs() {
        assert_eq!(deploy("worker", "app", Some(OWN), &[("own", by_deploy(1)), ("other", by_deploy(2))]).0, OWN);
    }

    #[test]
    fn new_stack_gets_the_latest_upload() {
        assert_eq!(deploy("web", "app", None, &[("own", by_hand(1)), ("other", by_deploy(2))]), (OTHER.into(), 0));
    }

    #[test]
    fn only_a_later_push_by_hand_replaces_a_build() {
        assert_eq!(deploy("web", "app", Some(OWN), &[("own", by_deploy(1)), ("other", by_hand(2))]), (OTHER.into(), 0));
        assert_eq!(deploy("web", "app", Some(OWN), &[("own", by_deploy(2)), ("other", by_hand(1))]), (OWN.into(), 0));
    }

    #[test]
    fn upload_that_was_rolled_back_returns_only_after_another_push() {
        for (pushed_ms, expected) in [(2, "own"), (4, "other")] {
            let mut pinning = running(Some(OWN));
            pinning.replaced.insert((name("web"), "other".to_string()), dunlin_gossip::time::Wall(3));
            let uploads = [("own".to_string(), by_hand(1)), ("other".to_string(), by_hand(pushed_ms))].into();
            let uploads = BTreeMap::from([("app:latest".to_string(), uploads)]);
            let mut services = BTreeMap::from([(name("web"), service("app"))]);
            let warnings = pinning.choose_uploads(&mut services, &BTreeMap::new(), &BTreeSet::new(), &uploads);
            assert_eq!(super::super::digest(&services[&name("web")].spec), Some(expected));
            assert_eq!(warnings, Vec::<String>::new());
        }
    }

    #[test]
    fn only_a_push_by_hand_replaces_the_image_of_a_registry() {
        let pulled = Some("app:latest@sha256:01");
        assert_eq!(deploy("web", "app", pulled, &[("other", by_deploy(2))]), ("app".into(), 1));
        assert_eq!(deploy("web", "app", pulled, &[("other", by_hand(2))]), (OTHER.into(), 0));
    }

    #[test]
    fn service_keeps_a_build_whose_nodes_are_down() {
        assert_eq!(deploy("web", "app", Some(OWN), &[]), (OWN.into(), 0));
        assert_eq!(deploy("web", "app", Some(OWN), &[("other", by_hand(DAY_MS - 1))]).0, OWN);
        assert_eq!(deploy("web", "app", Some(OWN), &[("other", by_hand(DAY_MS + 1))]).0, OTHER);
    }
}
