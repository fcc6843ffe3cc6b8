//! What people are told about a replica that failed.

use super::*;

#[test]
fn replica_stopped_for_its_health_names_the_failed_check() {
    let mut flock = Flock::new(1);
    let (mut web, second) = (service(1), Duration::from_secs(1));
    let probe = Probe::Tcp { port: "http".to_string() };
    web.spec.health = Some(HealthCheck { probe, interval: second, timeout: second, retries: 3, start_period: second });
    flock.deploy(0, &[("web", web)]);
    flock.until("it is up", 5, |f| f.is_up("web", 1));
    flock.hosts[0].unhealthy = true;
    flock.until("it is restarted", 30, |f| f.ps(0)[0].restarts == 1);
    assert_eq!(flock.ps(0)[0].detail, "stopped by dunlin: health check failed 3 times: 503");
}

#[test]
fn replica_out_of_memory_names_its_limit() {
    let mut flock = Flock::new(1);
    let mut web = service(1);
    web.spec.limits.memory_bytes = 96 << 20;
    web.spec.restart.condition = RestartCondition::None;
    flock.deploy(0, &[("web", web)]);
    flock.until("it is up", 5, |f| f.is_up("web", 1));
    flock.exit(0, flock.hosts[0].starts[0].alloc, Exit::OutOfMemory);
    flock.until("it has failed", 5, |f| f.ps(0)[0].phase == "failed");
    assert_eq!(flock.ps(0)[0].detail, "out of memory (limit 96 MiB)");
}
