//! The lasting faults that agents report.

use dunlin_gossip::model::{
    AgentFault, Constraint, ContainerOption, FaultKind, Image, Mount, MountSource, RegistryLogin, Volume, VolumeName,
    Workload,
};
use dunlin_gossip::time::{Instant, Wall};

use super::*;
use crate::contract::SealedEdit;
use crate::faults::FaultList;
use crate::query;

pub(super) fn report(cluster: &mut Cluster, n: usize, faults: &[(FaultKind, &str)]) {
    let since = cluster.wall();
    let faults = faults.iter().map(|(kind, subject)| AgentFault {
        kind: *kind,
        subject: (*subject).to_owned(),
        detail: "why".to_owned(),
        since,
    });
    cluster.enqueue(n, Duration::ZERO, Input::Faults(faults.collect()));
}

/// The problems that node 0 lists, without those of lost nodes.
fn problems(cluster: &Cluster) -> Vec<String> {
    let rows = query::problems(cluster.hosts[0].node.as_ref().expect("it runs"), cluster.wall());
    let rows = rows.iter().filter(|row| !matches!(row.reason.as_str(), "node-down" | "node-suspect"));
    rows.map(|row| format!("{} {} {}", row.reason, row.subject, row.text)).collect()
}

fn set_login(cluster: &mut Cluster, since: Option<Wall>) {
    let login = since.map(|since| RegistryLogin { username: "ci".into(), since, authority: 0, sealed: Vec::new() });
    let request = cluster.request(0, Request::Sealed(SealedEdit::SetRegistryLogin { registry: "a.io".into(), login }));
    written(&cluster.reply(request));
}

#[test]
fn fault_is_a_problem_on_other_nodes_until_it_is_withdrawn() {
    let mut cluster = Cluster::new(2);
    report(&mut cluster, 1, &[(FaultKind::DUPLICATE_NODE, &format!("{} 10.0.0.9", id(0))), (FaultKind(999), "a")]);
    let expected = [
        "duplicate-node n0 has a copy at 10.0.0.9, which was turned away; separate it, or delete it",
        "agent-fault n1 has a fault of kind 999 a: why",
    ];
    cluster.until("both are listed", 10, |it| problems(it) == expected);
    report(&mut cluster, 1, &[]);
    cluster.until("they have ended", 10, |it| problems(it).is_empty());
}

#[test]
fn longest_list_of_faults_reaches_other_nodes() {
    let mut cluster = Cluster::new(2);
    let mut list = FaultList::default();
    for n in 100..999 {
        list.raise(FaultKind(n), &"s".repeat(999), &"d".repeat(999), Instant::ZERO, Wall(1));
    }
    cluster.enqueue(1, Duration::ZERO, Input::Faults(list.list_lasting(Instant::ZERO + Duration::from_secs(60))));
    cluster.until("all are listed", 10, |it| problems(it).len() == AgentFault::MAX);
}

#[test]
fn rejected_login_is_one_problem_that_outlasts_its_reporters_but_not_the_login() {
    for is_replaced in [false, true] {
        let mut cluster = Cluster::new(3);
        set_login(&mut cluster, Some(Wall(1)));
        for n in [1, 2] {
            report(&mut cluster, n, &[(FaultKind::LOGIN_REJECTED, "a.io")]);
        }
        let expected = ["login-rejected a.io rejects the login of ci on n1, n2: why"];
        cluster.until("it is listed", 10, |it| problems(it) == expected);

        for n in [1, 2] {
            cluster.kill(n);
        }
        cluster.run(Duration::from_secs(60));
        assert_eq!(problems(&cluster), expected);

        let since = is_replaced.then(|| cluster.wall());
        set_login(&mut cluster, since);
        assert_eq!(problems(&cluster), [""; 0]);
    }
}

#[test]
fn foreign_writers_are_sought_at_the_home_of_data_that_a_service_writes() {
    let mut cluster = implicit_data::with_engines(2);
    let mut db = service(1);
    let mut mounts = Vec::new();
    for (name, read_only) in [("_rows", false), ("_certificates", true)] {
        let source = MountSource::Volume(Volume { name: Some(name.into()), ..Volume::default() });
        mounts.push(Mount { target: format!("/{name}"), read_only, source });
        db.spec.constraints.push(Constraint::on_volume(name));
    }
    let options = vec![ContainerOption::Mounts(mounts)];
    db.spec.workload =
        Workload::Docker(Image { image: "db".into(), entrypoint: None, command: None, working_dir: None, options });
    cluster.deploy(0, &[("db", db)]);
    cluster.until("it is up", 30, |it| it.is_up("db", 1));

    let list_written = |cluster: &Cluster| -> Vec<VolumeName> {
        cluster.hosts.iter().flat_map(|host| host.node.as_ref().expect("it runs").view().list_written_here()).collect()
    };
    assert_eq!(list_written(&cluster), [VolumeName("shop_rows".into())]);

    let removal = Request::Remove { stack: stack(), ack: Ack::All, timeout: Duration::from_secs(5) };
    let request = cluster.request(0, removal);
    written(&cluster.reply(request));
    assert_eq!(list_written(&cluster), []);
}
