//! Tests which tags a deploy looks up, and how it applies the answers.

use dunlin_gossip::model::{ContainerOption, Dependency, Mode, RevisionId, StartCondition};

use super::*;

pub(super) const DAY_MS: u64 = 86_400_000;
const ALWAYS: Option<PullPolicy> = Some(PullPolicy::Always);

pub(crate) fn name(text: &str) -> ServiceName {
    ServiceName::new(text).expect("a name")
}

pub(crate) fn service(image: &str) -> Service {
    let image = Image { image: image.into(), entrypoint: None, command: None, working_dir: None, options: Vec::new() };
    Service { mode: Mode::Replicated(1), spec: ServiceSpec::bare(Workload::Docker(image)) }
}

/// A stack whose service `web` runs this image.
pub(super) fn running(image: Option<&str>) -> Pinning {
    let running = image.map(|image| (name("web"), image.to_string())).into_iter().collect();
    let engines = Vec::from([NodeId([1; 16])]);
    Pinning { engines, running, last_deploy: Wall(DAY_MS), now: Wall(DAY_MS + 5), ..Pinning::default() }
}

fn deploy(
    pinning: &Pinning,
    services: &mut BTreeMap<ServiceName, Service>,
    policy: Option<PullPolicy>,
    answer: Option<Resolved>,
) -> Vec<String> {
    let policies = policy.map(|policy| (name("web"), policy)).into_iter().collect();
    let lookups = pinning.lookups(services, &policies).into_iter();
    let answers = lookups.filter_map(|lookup| Some((lookup, answer.clone()?))).collect();
    pinning.apply(services, &policies, &answers)
}

/// The image that `web` gets, and the warnings.
fn pin(pinning: &Pinning, image: &str, policy: Option<PullPolicy>, answer: Option<Resolved>) -> (String, Vec<String>) {
    let mut services = BTreeMap::from([(name("web"), service(image))]);
    let warnings = deploy(pinning, &mut services, policy, answer);
    (services[&name("web")].spec.workload.image().expect("a container").image.clone(), warnings)
}

fn answer(digest: &str) -> Option<Resolved> {
    Some(Resolved::Digest(digest.into()))
}

#[test]
fn reference_is_split_around_the_port_of_its_registry() {
    let parsed = Reference::parse("host:5000/a/web:2@sha256:00");
    assert_eq!(parsed, Reference { repository: "host:5000/a/web", tag: Some("2"), digest: Some("sha256:00") });
    assert_eq!(Reference::parse("host:5000/web").tagged(), "host:5000/web:latest");
    assert!(parsed.names_registry());
    assert!(!Reference::parse("shop/web").names_registry());
}

#[test]
fn service_without_a_policy_keeps_the_image_that_it_runs() {
    for current in ["web:1@sha256:01", "web:1"] {
        assert_eq!(pin(&running(Some(current)), "web:1", None, answer("sha256:02")), (current.into(), Vec::new()));
    }
}

#[test]
fn policy_always_or_another_tag_gets_the_image_of_the_registry() {
    let pinning = running(Some("web:latest@sha256:01"));
    assert_eq!(pin(&pinning, "web", ALWAYS, answer("sha256:02")), ("web:latest@sha256:02".into(), Vec::new()));
    assert_eq!(pin(&pinning, "web:2", None, answer("sha256:02")), ("web:2@sha256:02".into(), Vec::new()));
}

#[test]
fn pull_for_one_service_updates_the_others_with_its_tag() {
    let mut pinning = running(Some("app:1@sha256:01"));
    pinning.running.insert(name("migrate"), "app:1@sha256:01".into());
    pinning.running.insert(name("db"), "db:1@sha256:01".into());
    let images = [("web", "app:1"), ("migrate", "app:1"), ("db", "db:1")];
    let mut services = BTreeMap::from(images.map(|(key, image)| (name(key), service(image))));

    deploy(&pinning, &mut services, ALWAYS, answer("sha256:02"));
    assert_eq!(digest(&services[&name("migrate")].spec), Some("sha256:02"));
    assert_eq!(digest(&services[&name("db")].spec), Some("sha256:01"));
}

#[test]
fn policy_always_keeps_the_upload_of_a_user_for_an_admin_to_approve() {
    let pinning = running(Some("dunlin.invalid/users/ann/web:1@sha256:01"));
    let mut services = BTreeMap::from([(name("web"), service("web:1"))]);
    deploy(&pinning, &mut services, ALWAYS, None);

    let kept = pinning.list_unreplaced_uploads(&services, &[(name("web"), PullPolicy::Always)].into());
    assert_eq!(kept[&name("web")].name, "users/ann/web:1");
}

#[test]
fn policy_always_keeps_an_upload_that_no_registry_has() {
    let upload = "dunlin.invalid/web:1@sha256:01";
    assert_eq!(pin(&running(Some(upload)), "web:1", ALWAYS, None).0, upload);
    assert_eq!(pin(&running(Some(upload)), "web:1", ALWAYS, answer("sha256:02")).0, "web:1@sha256:02");
    assert_eq!(pin(&running(Some(upload)), "web:2", ALWAYS, None).0, "web:2");
}

#[test]
fn unreachable_registry_keeps_the_revision() {
    let pinning = running(Some("web:1@sha256:01"));
    let [mut online, mut offline] = [(); 2].map(|()| BTreeMap::from([(name("web"), service("web:1"))]));
    deploy(&pinning, &mut online, ALWAYS, answer("sha256:01"));
    let warnings = deploy(&pinning, &mut offline, ALWAYS, None);
    assert_eq!(online, offline);
    assert_eq!(warnings, ["no registry answers for web:1; the digest of the last deploy stays"]);
}

#[test]
fn warning_has_the_reason_of_the_registry() {
    let failed =
        || Some(Resolved::Failed { reason: "too many requests".into(), is_absent: false, is_login_rejected: false });
    let (image, warnings) = pin(&running(Some("web:1@sha256:01")), "web:1", ALWAYS, failed());
    assert_eq!(image, "web:1@sha256:01");
    assert_eq!(warnings, ["no registry answers for web:1; the digest of the last deploy stays (too many requests)"]);
    assert!(pin(&running(None), "web:1", None, failed()).1[0].ends_with("under that tag (too many requests)"));
}

#[test]
fn digest_of_another_tag_is_not_kept() {
    let (image, warnings) = pin(&running(Some("web:1@sha256:01")), "web:2", None, None);
    assert_eq!(image, "web:2");
    assert_eq!(warnings, ["no registry digest for web:2; each node runs the image it has under that tag"]);
}

#[test]
fn new_service_gets_the_digest_of_its_stack_but_not_that_of_a_one_off_run() {
    for (one_off, expected) in [(BTreeSet::new(), "sha256:01"), ([name("web")].into(), "sha256:02")] {
        let mut services = BTreeMap::from([(name("worker"), service("web:1"))]);
        deploy(&Pinning { one_off, ..running(Some("web:1@sha256:01")) }, &mut services, None, answer("sha256:02"));
        assert_eq!(digest(&services[&name("worker")].spec), Some(expected));
    }
}

#[test]
fn image_without_registry_keeps_its_specification() {
    let mut services = BTreeMap::from([(name("web"), service("web:1")), (name("db"), service("db:1"))]);
    let before = services.clone();
    let warnings = deploy(&running(None), &mut services, None, Some(Resolved::Built));
    assert_eq!(services, before);
    assert_eq!(warnings, ["no registry digest for db:1, web:1; each node runs the image it has under that tag"]);
}

#[test]
fn image_without_registry_is_reported_only_at_its_first_deploy() {
    assert_eq!(pin(&running(Some("web:1")), "web:1", None, Some(Resolved::Built)), ("web:1".into(), Vec::new()));
}

#[test]
fn failed_lookup_is_reported_at_every_deploy_that_asks() {
    let failed = Resolved::Failed { reason: "denied".into(), is_absent: true, is_login_rejected: false };
    for answer in [Some(failed), None] {
        assert_eq!(pin(&running(Some("web:1")), "web:1", ALWAYS, answer).1.len(), 1);
    }
}

#[test]
fn policy_always_fails_only_if_the_registry_refuses() {
    let is_refused = |image, policy, is_absent, is_login_rejected| {
        let pinning = running(image);
        let services = BTreeMap::from([(name("web"), service("web:1"))]);
        let policies = BTreeMap::from([(name("web"), policy)]);
        let failed = Resolved::Failed { reason: String::new(), is_absent, is_login_rejected };
        let answers = pinning.lookups(&services, &policies).into_iter().map(|it| (it, failed.clone())).collect();
        pinning.check_refusals(&services, &policies, &answers).is_err()
    };
    let pinned = Some("web:1@sha256:01");
    assert!(is_refused(None, PullPolicy::Always, false, true));
    assert!(is_refused(pinned, PullPolicy::Always, true, false));
    assert!(!is_refused(pinned, PullPolicy::Always, false, false), "the registry is unreachable");
    assert!(!is_refused(Some("web:1"), PullPolicy::Always, true, false), "no registry ever had the image");
    assert!(!is_refused(pinned, PullPolicy::EverySeconds(0), false, true));
}

#[test]
fn pull_that_the_user_asks_for_fails_without_an_answer() {
    let fails = |image, is_required: bool, answer: Option<Resolved>| {
        let pinning = running(Some(image));
        let services = BTreeMap::from([(name("web"), service("web:1"))]);
        let policies = BTreeMap::from([(name("web"), PullPolicy::Always)]);
        let required = is_required.then(|| name("web")).into_iter().collect();
        let answers = pinning.lookups(&services, &policies).into_iter().zip(answer).collect();
        pinning.check_answers(&services, &policies, &required, &answers).is_err()
    };
    let failed = |is_absent| Some(Resolved::Failed { reason: String::new(), is_absent, is_login_rejected: false });
    assert!(fails("web:1@sha256:01", true, None));
    assert!(fails("web:1@sha256:01", true, failed(false)));
    assert!(!fails("web:1@sha256:01", true, answer("sha256:02")));
    assert!(!fails("web:1@sha256:01", false, None), "only the file has the policy");
    assert!(!fails("web:1", true, failed(true)), "no registry ever had the image");
    assert!(!fails("dunlin.invalid/web:1@sha256:01", true, None), "it runs an upload");
}

#[test]
fn written_digest_and_policy_never_are_not_looked_up() {
    let mut never = service("web:1");
    if let Workload::Docker(image) = &mut never.spec.workload {
        image.options.push(ContainerOption::NeverPull);
    }
    let services = BTreeMap::from([(name("web"), never), (name("db"), service("db:1@sha256:01"))]);
    assert_eq!(running(None).lookups(&services, &BTreeMap::new()), BTreeSet::new());
}

#[test]
fn policy_missing_keeps_the_running_image() {
    let missing = Some(PullPolicy::Missing);
    assert_eq!(pin(&running(Some("web:1@sha256:01")), "web:1", missing, answer("sha256:02")).0, "web:1@sha256:01");
    assert_eq!(pin(&running(Some("web:1")), "web:1", missing, answer("sha256:02")).0, "web:1");
    assert_eq!(pin(&running(None), "web:1", missing, answer("sha256:02")).0, "web:1@sha256:02");
}

#[test]
fn periodic_policy_follows_the_tag_once_in_each_period() {
    let daily = Some(PullPolicy::EverySeconds(86_400));
    let today = running(Some("web:1@sha256:01"));
    assert_eq!(pin(&today, "web:1", daily, answer("sha256:02")), ("web:1@sha256:01".into(), Vec::new()));
    let tomorrow = Pinning { now: Wall(2 * DAY_MS), ..today.clone() };
    assert_eq!(pin(&tomorrow, "web:1", daily, answer("sha256:02")).0, "web:1@sha256:02");
    assert_eq!(pin(&today, "web:1", Some(PullPolicy::EverySeconds(0)), answer("sha256:02")).0, "web:1@sha256:02");
}

#[test]
fn local_build_counts_only_for_a_short_name_without_a_policy() {
    let local = |image: &str, policy: Option<PullPolicy>| {
        running(None).lookup(&name("web"), Reference::parse(image), policy.as_ref()).map(|lookup| lookup.local)
    };
    assert_eq!(local("shop/web", None), Some(LocalImage::IfBuilt));
    assert_eq!(local("ghcr.io/shop/web", None), Some(LocalImage::Ignored));
    assert_eq!(local("shop/web", Some(PullPolicy::Always)), Some(LocalImage::Ignored));
    assert_eq!(local("shop/web", Some(PullPolicy::Missing)), Some(LocalImage::Preferred));
}

#[test]
fn new_digest_restarts_dependents_that_ask_for_it() {
    let after = |first: &str, restarts: bool| {
        let mut service = service("own@sha256:00");
        let revision = restarts.then_some(RevisionId(1));
        service.spec.depends_on.push(Dependency { service: name(first), until: StartCondition::Started, revision });
        service
    };
    let [old, new] = ["sha256:01", "sha256:02"].map(|digest| {
        let all =
            [("web", service("web:1")), ("b", after("web", true)), ("a", after("b", true)), ("c", after("web", false))];
        let mut services = all.map(|(text, service)| (name(text), service)).into();
        deploy(&running(None), &mut services, None, answer(digest));
        services
    });
    let changed: Vec<&str> = old.keys().filter(|name| old[*name] != new[*name]).map(ServiceName::as_str).collect();
    assert_eq!(changed, ["a", "b", "web"]);
}
