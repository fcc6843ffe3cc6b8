//! Containers without a restart policy: a task that ends by itself stays ended, and a server restarts after a crash.

use dunlin_gossip::model::{
    Affinity, ContainerOption, Dependency, Mode, Peer, Prefer, RestartCondition, Service, StartCondition, VolumesFrom,
    Workload,
};
use dunlin_gossip::time::Duration;

use super::cluster::{Cluster, id, key, stack};
use super::failures::{container, with_engines};
use super::{order, written};
use crate::contract::{Ack, ContainerFacts, Exit, OrderEdit, Power, Request};
use crate::query;

/// Longer than two sweeps of finish records.
const LONG: Duration = Duration::from_secs(150);
const SHORT: Duration = Duration::from_secs(15);
const TIMEOUT: Duration = Duration::from_secs(5);

fn task() -> Service {
    let mut task = container();
    task.mode = Mode::Replicated(1);
    task.spec.ports.clear();
    task.spec.restart.condition = RestartCondition::OnFailure;
    task.spec.restarts_only_server = true;
    task
}

fn start(service: Service) -> Cluster {
    let mut cluster = with_engines(3);
    written(&cluster.deploy(0, &[("seed", service)]));
    cluster
}

/// Waits until a service runs, and returns its host.
fn await_run(cluster: &mut Cluster, name: &str) -> usize {
    cluster.until("it runs", 60, |cluster| !cluster.placed(name).is_empty());
    cluster.run(Duration::from_secs(2));
    cluster.placed(name)[0].1
}

/// Ends the run of `seed`, and returns its host.
fn end_run(cluster: &mut Cluster, exit: Exit) -> usize {
    let n = await_run(cluster, "seed");
    let alloc =
        cluster.hosts[n].running.values().find(|run| run.replica.service == key("seed")).expect("it runs").alloc;
    cluster.exit(n, alloc, exit);
    cluster.run(SHORT);
    n
}

fn count_runs(cluster: &Cluster) -> usize {
    let starts = cluster.hosts.iter().flat_map(|host| &host.starts);
    starts.filter(|run| run.replica.service == key("seed") && !run.creates_only).count()
}

fn send(cluster: &mut Cluster, n: usize, request: Request) {
    let request = cluster.request(n, request);
    written(&cluster.reply(request));
    cluster.run(Duration::from_secs(3));
}

/// Kills a host and removes it from the cluster. Returns another host.
fn remove_host(cluster: &mut Cluster, n: usize) -> usize {
    let other = (n + 1) % 3;
    cluster.kill(n);
    cluster.run(SHORT);
    send(cluster, other, Request::RemoveNode { node: id(n), ack: Ack::Default, timeout: TIMEOUT });
    other
}

fn read_state(cluster: &Cluster, n: usize) -> String {
    let rows = query::services(cluster.hosts[n].node.as_ref().expect("it is up"));
    rows.into_iter().find(|row| row.service == key("seed").to_string()).expect("the service").state
}

fn list_problems(cluster: &Cluster, n: usize) -> Vec<String> {
    let rows = query::problems(cluster.hosts[n].node.as_ref().expect("it is up"), cluster.wall());
    rows.into_iter().filter(|row| row.replica.is_some()).map(|row| row.reason).collect()
}

fn set_listening(cluster: &mut Cluster, is_listening: bool) {
    for host in &mut cluster.hosts {
        host.facts = is_listening.then(|| ContainerFacts { server_ports: vec![80], ..ContainerFacts::default() });
    }
}

#[test]
fn task_that_has_succeeded_stays_ended_after_a_deploy_a_reboot_and_a_drain() {
    let mut cluster = start(task());
    let n = end_run(&mut cluster, Exit::Code(0));
    written(&cluster.deploy(0, &[("seed", task())]));
    cluster.kill(n);
    cluster.run(SHORT);
    cluster.boot(n);
    cluster.run(SHORT);
    order(&mut cluster, n, OrderEdit::Drain { deadline: Some(TIMEOUT) });
    cluster.run(LONG);

    assert_eq!(count_runs(&cluster), 1);
    assert_eq!(read_state(&cluster, 0), "complete");
    assert!(list_problems(&cluster, 0).is_empty());
}

#[test]
fn ended_replica_stays_ended_when_its_host_is_removed() {
    for (condition, is_default) in
        [(RestartCondition::OnFailure, true), (RestartCondition::OnFailure, false), (RestartCondition::None, false)]
    {
        let mut service = task();
        service.spec.restart.condition = condition;
        service.spec.restarts_only_server = is_default;
        let mut cluster = start(service.clone());
        let n = end_run(&mut cluster, Exit::Code(0));
        let other = remove_host(&mut cluster, n);
        cluster.run(LONG);
        assert_eq!(count_runs(&cluster), 1, "{condition:?}");
        assert_eq!(cluster.ps(other).iter().map(|row| &*row.phase).collect::<Vec<_>>(), ["exited"]);

        let mut web = container();
        web.spec.depends_on =
            vec![Dependency { service: key("seed").service, until: StartCondition::Started, revision: None }];
        written(&cluster.deploy(other, &[("seed", service), ("web", web)]));
        await_run(&mut cluster, "web");
        assert_eq!(count_runs(&cluster), 1, "{condition:?}");
    }
}

#[test]
fn task_that_has_failed_stays_ended_and_is_a_problem() {
    for exit in [Exit::Code(3), Exit::Code(137), Exit::OutOfMemory] {
        let mut cluster = start(task());
        let n = end_run(&mut cluster, exit);
        assert_eq!(list_problems(&cluster, 0), ["replica-failed"]);

        let other = remove_host(&mut cluster, n);
        cluster.run(LONG);
        assert_eq!(count_runs(&cluster), 1);
        assert_eq!(list_problems(&cluster, other), ["replica-failed"]);
        assert_eq!(read_state(&cluster, other), "failed");
    }
}

#[test]
fn task_that_still_ran_comes_back_after_its_host_went_down() {
    let mut cluster = start(task());
    let n = end_run(&mut cluster, Exit::Lost);
    assert_eq!(count_runs(&cluster), 2);

    cluster.kill(n);
    cluster.until("another host runs it", 60, |cluster| count_runs(cluster) == 3);
}

#[test]
fn returning_host_does_not_repeat_a_task_that_has_ended_elsewhere() {
    let mut cluster = start(task());
    let n = await_run(&mut cluster, "seed");
    cluster.kill(n);
    end_run(&mut cluster, Exit::Code(0));
    cluster.boot(n);
    cluster.run(LONG);
    assert_eq!(count_runs(&cluster), 2);
    assert_eq!(cluster.ps(n).len(), 1, "{}", cluster.describe());
}

#[test]
fn service_with_ports_a_route_or_several_replicas_restarts_after_a_crash() {
    let mut with_ports = task();
    with_ports.spec.ports = container().spec.ports;
    let mut with_route = task();
    with_route.spec.labels.insert("traefik.http.routers.a.rule".into(), "Host(`a.example.com`)".into());
    let several = Service { mode: Mode::Replicated(2), ..task() };

    for service in [with_ports, with_route, several] {
        let replicas = usize::try_from(service.mode.count().expect("a count")).expect("a small count");
        let mut cluster = start(service);
        end_run(&mut cluster, Exit::Code(137));
        assert_eq!(count_runs(&cluster), replicas + 1);
    }
}

#[test]
fn container_that_has_listened_is_a_server_on_each_later_host_until_it_exits_with_0() {
    let mut cluster = with_engines(3);
    set_listening(&mut cluster, true);
    written(&cluster.deploy(0, &[("seed", task())]));
    let n = await_run(&mut cluster, "seed");
    set_listening(&mut cluster, false);
    cluster.kill_agent(n);
    cluster.boot(n);
    end_run(&mut cluster, Exit::Code(1));
    assert_eq!(count_runs(&cluster), 2);

    cluster.kill(n);
    end_run(&mut cluster, Exit::Code(1));
    assert_eq!(count_runs(&cluster), 4);

    end_run(&mut cluster, Exit::Code(0));
    assert_eq!(count_runs(&cluster), 4);
}

#[test]
fn run_that_ended_with_its_host_is_no_problem_while_its_successor_runs() {
    let mut service = task();
    service.spec.restart.condition = RestartCondition::None;
    service.spec.restarts_only_server = false;
    let mut cluster = start(service);
    let first = await_run(&mut cluster, "seed");
    cluster.kill(first);
    cluster.until("another host runs it", 120, |cluster| count_runs(cluster) == 2);
    cluster.boot(first);
    cluster.run(LONG);
    let problems = query::problems(cluster.hosts[first].node.as_ref().expect("it runs"), cluster.wall());
    assert!(problems.iter().all(|row| row.reason != "replica-failed"), "{problems:?}");
}

#[test]
fn leased_task_runs_again_after_a_kill_but_not_after_its_own_failure() {
    let mut leased = task();
    leased.spec.prefer = Prefer::Majority;
    let mut cluster = start(leased);
    end_run(&mut cluster, Exit::Code(137));
    end_run(&mut cluster, Exit::Code(1));
    cluster.run(LONG);
    assert_eq!(count_runs(&cluster), 2);
}

#[test]
fn adopted_container_is_watched_for_ports_and_stays_a_server_across_a_stop() {
    let mut cluster = start(task());
    let n = await_run(&mut cluster, "seed");
    cluster.kill_agent(n);
    set_listening(&mut cluster, true);
    cluster.boot(n);
    cluster.run(SHORT);
    set_listening(&mut cluster, false);

    for power in [Power::Off { grace: None }, Power::On] {
        let services = [key("seed")].into();
        send(&mut cluster, 0, Request::Switch { services, power, ack: Ack::All, timeout: TIMEOUT });
        cluster.run(SHORT);
    }
    end_run(&mut cluster, Exit::Code(1));
    assert_eq!(count_runs(&cluster), 3);
}

#[test]
fn next_revision_of_a_server_is_a_server_unless_it_has_another_command() {
    let mut cluster = with_engines(3);
    set_listening(&mut cluster, true);
    written(&cluster.deploy(0, &[("seed", task())]));
    await_run(&mut cluster, "seed");
    set_listening(&mut cluster, false);

    let services = [key("seed")].into();
    let power = Power::Off { grace: None };
    send(&mut cluster, 0, Request::Switch { services, power, ack: Ack::All, timeout: TIMEOUT });
    cluster.run(SHORT);
    let mut next = task();
    next.spec.environment.insert("A".into(), "b".into());
    written(&cluster.deploy(0, &[("seed", next.clone())]));
    end_run(&mut cluster, Exit::Code(1));
    assert_eq!(count_runs(&cluster), 3);

    if let Workload::Docker(image) = &mut next.spec.workload {
        image.command = Some(vec!["import".into()]);
    }
    written(&cluster.deploy(0, &[("seed", next)]));
    cluster.run(SHORT);
    end_run(&mut cluster, Exit::Code(1));
    assert_eq!(count_runs(&cluster), 4);
}

#[test]
fn ended_task_runs_again_after_a_restart_a_start_an_update_or_a_removal() {
    let mut cluster = start(task());
    end_run(&mut cluster, Exit::Code(0));
    let ack = Ack::All;

    for power in [Power::Off { grace: None }, Power::On] {
        send(&mut cluster, 0, Request::Switch { services: [key("seed")].into(), power, ack, timeout: TIMEOUT });
    }
    end_run(&mut cluster, Exit::Code(0));

    send(&mut cluster, 0, Request::Remove { stack: stack(), ack, timeout: TIMEOUT });
    written(&cluster.deploy(0, &[("seed", task())]));
    end_run(&mut cluster, Exit::Code(1));

    send(&mut cluster, 0, Request::Restart { recreates: false, services: [key("seed")].into(), ack, timeout: TIMEOUT });
    end_run(&mut cluster, Exit::Code(0));

    let mut next = task();
    next.spec.environment.insert("A".into(), "b".into());
    written(&cluster.deploy(0, &[("seed", next)]));
    end_run(&mut cluster, Exit::Code(0));
    assert_eq!(count_runs(&cluster), 5);
}

/// Deploys `seed`, and `web`, which names it in `volumes_from`.
fn start_with_user(seed: Service) -> Cluster {
    let mut user = container();
    user.mode = Mode::Replicated(1);
    let service = key("seed").service;
    if let Workload::Docker(image) = &mut user.spec.workload {
        let source = VolumesFrom { peer: Peer::Service(service.clone()), read_only: false };
        image.options.push(ContainerOption::VolumesFrom(vec![source]));
    }
    user.spec.placing.affinities = vec![Affinity { stack: None, service, label: None, anti: false, weight: None }];
    let mut cluster = with_engines(3);
    written(&cluster.deploy(0, &[("seed", seed), ("web", user)]));
    cluster
}

#[test]
fn ended_source_of_a_cache_fills_it_again_where_its_user_moves() {
    let mut seed = task();
    seed.spec.caches = vec!["/".into()];
    let mut cluster = start_with_user(seed);
    let first = end_run(&mut cluster, Exit::Code(0));

    order(&mut cluster, first, OrderEdit::Drain { deadline: None });
    let second = end_run(&mut cluster, Exit::Code(0));
    cluster.run(LONG);
    assert_ne!(second, first);
    assert_eq!(await_run(&mut cluster, "web"), second);
    assert_eq!(count_runs(&cluster), 2);
}

#[test]
fn ended_source_of_volumes_keeps_its_container_and_does_not_run_where_its_user_moves() {
    let mut cluster = start_with_user(task());
    let first = end_run(&mut cluster, Exit::Code(0));
    for power in [Power::Off { grace: None }, Power::On] {
        let services = [key("web")].into();
        send(&mut cluster, 0, Request::Switch { services, power, ack: Ack::All, timeout: TIMEOUT });
        cluster.run(SHORT);
    }
    assert_eq!(await_run(&mut cluster, "web"), first);
    assert_eq!(count_runs(&cluster), 1);
    assert!(cluster.hosts[first].cleared.is_empty());

    order(&mut cluster, first, OrderEdit::Drain { deadline: None });
    cluster.run(LONG);
    let second = await_run(&mut cluster, "web");
    assert_ne!(second, first);
    assert_eq!(count_runs(&cluster), 1);

    cluster.kill(second);
    let runs_user = |host: usize, cluster: &Cluster| {
        host != second && cluster.hosts[host].running.values().any(|run| run.replica.service == key("web"))
    };
    cluster.until("the user runs on the last host", 120, |cluster| (0..3).any(|host| runs_user(host, cluster)));
    assert_eq!(count_runs(&cluster), 1);
}
