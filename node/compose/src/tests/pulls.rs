//! `pull_policy` and `pull_refresh_after`.

use dunlin_core::images::PullPolicy;

use super::*;

/// The policy, whether nodes may pull, and the number of warnings.
fn pulls(body: &str) -> (Option<PullPolicy>, bool, usize) {
    let project = parse_ok(&wrap(&format!("image: i\n{body}")));
    let service = project.services.values().next().expect("one service");
    let may_pull = matches!(&service.spec.workload, Workload::Docker(image) if image.may_pull());
    (project.pulls.into_values().next(), may_pull, project.warnings.len())
}

#[test]
fn every_pull_policy_is_read() {
    let every = |seconds| Some(PullPolicy::EverySeconds(seconds));
    for (body, expected) in [
        ("", (None, true, 0)),
        ("pull_policy: always", (Some(PullPolicy::Always), true, 0)),
        ("pull_policy: missing", (Some(PullPolicy::Missing), true, 0)),
        ("pull_policy: if_not_present", (Some(PullPolicy::Missing), true, 0)),
        ("pull_policy: never", (None, false, 0)),
        ("pull_policy: build", (None, false, 1)),
        ("pull_policy: daily", (every(86_400), true, 0)),
        ("pull_policy: weekly", (every(604_800), true, 0)),
        ("pull_policy: every_1d12h", (every(129_600), true, 0)),
        ("pull_policy: refresh\npull_refresh_after: 2h", (every(7_200), true, 0)),
        ("pull_policy: refresh", (Some(PullPolicy::Always), true, 0)),
        ("pull_refresh_after: 2h", (None, true, 1)),
    ] {
        assert_eq!(pulls(body), expected, "{body}");
    }
}

#[test]
fn policy_that_allows_pulls_leaves_the_revision_alone() {
    assert_eq!(image("pull_policy: daily"), image(""));
}

#[test]
fn unknown_policy_and_policy_of_a_process_are_refused() {
    check(&[
        ("pull_policy: often", &["4:18: services.s.pull_policy: \"often\" is not a valid pull policy"]),
        ("pull_policy: every_day", &["4:18: services.s.pull_policy: \"every_day\" is not a valid pull policy"]),
        ("pull_policy: refresh\npull_refresh_after: 5", &["5:25: services.s.pull_refresh_after: expected a duration"]),
    ]);
    check_process(&[("pull_policy: always", &["4:5: services.s.pull_policy: 'pull_policy' is only for containers"])]);
}
