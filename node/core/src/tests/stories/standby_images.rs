//! A standby gets the images of its services, or gives way to a node that does. Forecasts wait for those images.

use dunlin_gossip::model::{Concern, DataGroup, DriverKind, ProtectionLevel, Service, Workload};

use super::copy_reports::{arm, lose_with_voters, mounting, running, with_standby_in};
use super::*;
use crate::contract::{CopyCommand, CopyReport, FeedOutcome, Preparation, Readiness};
use crate::images::cache::CachePlan;
use crate::query;
use crate::query::ask::{Supposed, Survival};
use crate::view::View;

const PINNED: &str = "db:1@sha256:00";

fn with_image(image: &str, volumes: &[&str]) -> Service {
    let mut service = mounting(volumes, &[]);
    service.spec.ports.clear();
    if let Workload::Docker(container) = &mut service.spec.workload {
        container.image = image.to_string();
    }
    service
}

fn ready(request: &Preparation, architecture: &str) -> Readiness {
    Readiness::Ready(request.images.keys().map(|image| (image.clone(), architecture.to_string())).collect())
}

fn lacks() -> Readiness {
    Readiness::Lacks("the registry refuses".to_string())
}

/// A cluster whose first node is the home of `data`.
struct Shop {
    cluster: Cluster,
    /// The requests that the home has sent.
    requests: Vec<Preparation>,
}

impl Shop {
    /// Starts one node for each architecture, and `db` on the first.
    fn start(architectures: &[&str]) -> Self {
        let mut cluster = Cluster::prepared(architectures.len(), |n, host| {
            host.header.drivers.push(DriverKind::Docker);
            host.header.platform.arch = architectures[n].to_string();
        });
        (1..architectures.len()).for_each(|n| order(&mut cluster, n, OrderEdit::Cordon));
        cluster.deploy(0, &[("db", with_image(PINNED, &["data"]))]);
        cluster.until("it runs", 20, |f| f.placed("db").len() == 1);
        (1..architectures.len()).for_each(|n| order(&mut cluster, n, OrderEdit::Uncordon));
        Self { cluster, requests: Vec::new() }
    }

    fn protect(&mut self, standby: Option<usize>) -> usize {
        let request = Request::Protect { volume: None, level: ProtectionLevel::Standby, standby: standby.map(id) };
        written(&backups::send(&mut self.cluster, 0, request));
        self.cluster.run(Duration::from_secs(3));
        self.standby()
    }

    fn view(&self, n: usize) -> &View {
        self.cluster.hosts[n].node.as_ref().expect("it runs").view()
    }

    fn group(&self) -> &DataGroup {
        self.view(0).data_groups().values().next().expect("a group")
    }

    fn standby(&self) -> usize {
        (0..self.cluster.hosts.len()).find(|n| Some(id(*n)) == self.group().standby).expect("a standby")
    }

    fn has_warning(&self) -> bool {
        let problems = query::problems(self.cluster.hosts[0].node.as_ref().expect("it runs"), self.cluster.wall());
        problems.iter().any(|row| row.reason == "standby-other-processor")
    }

    fn run(&mut self, seconds: u64, answer: impl Fn(&Preparation) -> Readiness) {
        self.run_with_full_disk(seconds, None, answer);
    }

    /// Answers the home's requests for a while. The node `full` refuses the copy.
    fn run_with_full_disk(&mut self, seconds: u64, full: Option<usize>, answer: impl Fn(&Preparation) -> Readiness) {
        for _ in 0..seconds {
            for command in std::mem::take(&mut self.cluster.hosts[0].copy_commands) {
                let report = if let CopyCommand::Prepare(request) = command {
                    self.requests.push(request.clone());
                    let readiness = answer(&request);
                    CopyReport::Prepared(request, readiness)
                } else if let CopyCommand::Feed { attempt, to, transfer } = command
                    && Some(to) == full.map(id)
                {
                    CopyReport::Feed { group: transfer.group, attempt, outcome: FeedOutcome::Refused("full".into()) }
                } else {
                    continue;
                };
                self.cluster.enqueue(0, Duration::ZERO, Input::Copy(Box::new(report)));
            }
            self.cluster.run(Duration::from_secs(1));
        }
    }

    /// The standbys that the home has asked, in order.
    fn list_standbys(&self) -> Vec<dunlin_gossip::id::NodeId> {
        let mut standbys: Vec<_> = self.requests.iter().filter(|it| it.is_standby).map(|it| it.to).collect();
        standbys.dedup();
        standbys
    }
}

#[test]
fn standby_that_cannot_get_an_image_gives_way_to_the_node_that_can() {
    let mut shop = Shop::start(&["amd64"; 4]);
    let first = shop.protect(None);
    let able = (1..4).rfind(|n| *n != first).expect("another node");
    shop.run(60, |request| if request.to == id(able) { ready(request, "amd64") } else { lacks() });
    assert_eq!(shop.list_standbys(), [id(first), id(able)]);
    assert!(shop.group().concerns.is_empty());
}

#[test]
fn standby_keeps_its_copy_while_no_other_node_has_the_image() {
    for other in [lacks(), Readiness::Fetching] {
        let mut shop = Shop::start(&["amd64"; 3]);
        let first = shop.protect(None);
        shop.run(900, |request| if request.to == id(first) { lacks() } else { other.clone() });
        assert!(shop.requests.iter().any(|request| request.to != id(first)));
        assert_eq!(shop.list_standbys(), [id(first)]);
        assert!(shop.group().concerns.contains_key(&Concern::NoImage));
    }
}

#[test]
fn standby_stays_after_one_failed_pull() {
    let mut shop = Shop::start(&["amd64"; 3]);
    let first = shop.protect(None);
    shop.run(10, |_| lacks());
    assert!(shop.group().concerns.contains_key(&Concern::NoImage));
    shop.run(200, |request| ready(request, "amd64"));
    assert!(shop.requests.iter().all(|request| request.to == id(first)));
    assert!(shop.group().concerns.is_empty());
}

#[test]
fn named_standby_never_gives_way() {
    let mut shop = Shop::start(&["amd64"; 3]);
    shop.protect(Some(2));
    shop.run(200, |request| if request.to == id(2) { lacks() } else { ready(request, "amd64") });
    assert_eq!(shop.standby(), 2);
}

#[test]
fn image_on_its_way_prevents_no_takeover_and_is_watched() {
    let mut shop = Shop::start(&["amd64"; 3]);
    let first = shop.protect(None);
    shop.run(50, |_| Readiness::Fetching);
    assert!(shop.group().concerns.is_empty());
    assert!(shop.requests.len() > 5);
    assert!(shop.requests.iter().all(|request| request.to == id(first)));
}

#[test]
fn standby_is_asked_for_a_new_image_at_once_and_its_old_answer_does_not_count() {
    let mut shop = Shop::start(&["amd64"; 3]);
    shop.protect(None);
    shop.run(5, |request| ready(request, "amd64"));
    let old = shop.requests[0].clone();
    shop.cluster.deploy(0, &[("db", with_image("db:2@sha256:01", &["data"]))]);
    shop.run(3, |_| lacks());
    assert!(shop.requests.iter().any(|request| request.images.contains_key("db:2@sha256:01")));

    let readiness = ready(&old, "amd64");
    shop.cluster.enqueue(0, Duration::ZERO, Input::Copy(Box::new(CopyReport::Prepared(old, readiness))));
    shop.cluster.run(Duration::from_secs(3));
    assert!(shop.group().concerns.contains_key(&Concern::NoImage));
}

#[test]
fn image_of_a_stopped_service_is_fetched_but_not_needed() {
    let mut shop = Shop::start(&["amd64"; 3]);
    let tool = Service { mode: Mode::Replicated(0), ..with_image("tool", &["data"]) };
    shop.cluster.deploy(0, &[("db", with_image(PINNED, &["data"])), ("tool", tool)]);
    shop.protect(None);
    shop.run(5, |request| if request.images.contains_key("tool") { lacks() } else { ready(request, "amd64") });
    assert!(shop.group().concerns.is_empty());
    assert!(shop.requests[0].optional_images.contains_key("tool"));
}

#[test]
fn standby_asks_the_home_for_an_image_before_any_replica_is_ready() {
    for replicas in [1, 2] {
        let mut shop = Shop::start(&["amd64"; 3]);
        let standby = shop.protect(None);
        for n in 0..8 {
            shop.cluster.hosts[0].pulling = true;
            let digest = format!("sha256:1{n}");
            let db = Service { mode: Mode::Replicated(replicas), ..with_image(&format!("db:2@{digest}"), &["data"]) };
            shop.cluster.deploy(0, &[("db", db)]);
            shop.cluster.run(Duration::from_secs(1));
            assert_eq!(CachePlan::new(shop.view(standby), &digest).pullers.first(), Some(&id(0)));
            assert_eq!(CachePlan::new(shop.view(0), &digest).pullers, []);
        }
    }
}

#[test]
fn standby_has_the_processor_of_the_home_if_any_node_has() {
    for alike in 1..4 {
        let mut architectures = ["amd64", "arm64", "arm64", "arm64"];
        architectures[alike] = "amd64";
        let mut shop = Shop::start(&architectures);
        assert_eq!(shop.protect(None), alike);
        assert!(!shop.has_warning());
    }
}

#[test]
fn standby_with_another_processor_is_a_warning_until_it_is_named() {
    let mut shop = Shop::start(&["amd64", "arm64"]);
    assert_eq!(shop.protect(None), 1);
    assert!(shop.has_warning());
    shop.protect(Some(1));
    assert!(!shop.has_warning());
}

#[test]
fn standby_with_another_processor_gives_way_once_a_node_with_the_same_has_the_images() {
    let mut shop = Shop::start(&["amd64", "arm64", "amd64"]);
    shop.protect(Some(1));
    shop.protect(None);
    shop.run(100, |request| if request.to == id(1) { ready(request, "arm64") } else { Readiness::Fetching });
    assert_eq!(shop.standby(), 1);
    shop.run(20, |request| ready(request, ""));
    assert_eq!(shop.standby(), 2);
}

#[test]
fn node_that_has_refused_the_copy_does_not_take_it_from_the_standby_again() {
    let mut shop = Shop::start(&["amd64", "arm64", "amd64"]);
    assert_eq!(shop.protect(None), 2);
    shop.run_with_full_disk(1_500, Some(2), |request| ready(request, ""));
    assert_eq!(shop.list_standbys(), [id(2), id(1)]);
}

#[test]
fn image_of_another_architecture_counts_as_missing_only_on_another_processor() {
    for (standby, image, is_missing) in [("arm64", "amd64", true), ("arm64", "arm", false), ("amd64", "arm64", false)] {
        let mut shop = Shop::start(&["amd64", standby]);
        shop.protect(None);
        shop.run(5, |request| ready(request, image));
        assert_eq!(shop.group().concerns.contains_key(&Concern::NoImage), is_missing, "{image} on {standby}");
    }
}

/// The verdict on the only stack, if the one host that is asked has these images.
fn judge(view: &View, mut supposed: Supposed, present: Option<&[&str]>) -> Survival {
    let [need] = &supposed.list_needed_images(view)[..] else { panic!("one host to ask") };
    let present = present.map(|images| images.iter().map(|image| ((*image).to_string(), String::new())).collect());
    supposed.record_images(view, need, present.as_ref());
    supposed.applications.remove(0)
}

#[test]
fn armed_application_survives_only_once_its_standby_has_the_images_of_its_started_services() {
    let mut db = with_image(PINNED, &["data"]);
    db.spec.ports = mounting(&[], &[]).spec.ports;
    let mut cluster = running(3, db.clone());
    cluster.deploy(0, &[("db", db), ("tool", Service { mode: Mode::Replicated(0), ..with_image("tool", &["data"]) })]);
    cluster.run(Duration::from_secs(2));
    let (mut view, home, standby) = with_standby_in(&cluster);
    arm(&mut view);
    let judge = |present| judge(&view, lose_with_voters(&view, |name| name == home), present);

    assert!(judge(Some(&[PINNED])).survives);
    assert!(!judge(None).survives);
    let waiting = judge(Some(&[]));
    assert!(!waiting.survives);
    assert_eq!(waiting.risks[0].why, format!("{standby} does not have the image db:1@00 yet"));
}

#[test]
fn service_without_data_survives_only_once_its_next_host_has_the_image() {
    let cluster = running(3, mounting(&[], &[]));
    let (_, host) = cluster.placed("db")[0];
    let view = cluster.hosts[0].node.as_ref().expect("it runs").view();
    let judge = |present| judge(view, lose_with_voters(view, |name| name == format!("n{host}")), present);
    assert!(judge(Some(&["web"])).survives);
    assert!(judge(Some(&[])).risks[0].remedy.starts_with("pull or load the image"));
}
