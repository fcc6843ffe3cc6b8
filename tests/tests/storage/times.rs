//! An operator outside UTC goes back in time.

use dunlin_tests::env::{has_program, skip_test};
use dunlin_tests::site::{Site, can_run};

use super::standby::{deploy_shop, read, write};
use super::support::wait_for_writes;

#[test]
fn restore_refuses_an_unclear_time_and_asks_on_a_terminal() {
    let test = "restore_refuses_an_unclear_time_and_asks_on_a_terminal";
    if !has_program("script") {
        return skip_test(test, "it needs script");
    }
    if !can_run(test) {
        return;
    }
    let site = Site::start(1);
    let host = &site.hosts[0];
    deploy_shop(&site);
    host.sh("for name in shop_data /root/shop/uploads; do dunlin volume protect standby $name --on h1; done");
    wait_for_writes(host, "/root/shop/uploads");
    wait_for_writes(host, "shop_data");
    let saved = host.json(&["volume", "history", "shop_data", "--save"]).unwrap();
    write(host, "two");

    let run_in_oslo = |command: &str| host.sh(&format!("TZ=CET-1CEST,M3.5.0,M10.5.0/3 dunlin {command} 2>&1 || :"));
    for command in ["volume restore shop_data", "backup restore --volume shop_data"] {
        let summer = run_in_oslo(&format!("{command} --at '2020-07-01 14:30'"));
        assert!(summer.contains("error: --at '2020-07-01 14:30' has no offset"), "{summer}");
        assert!(summer.contains("--at 2020-07-01T14:30:00+02:00 for local time"), "{summer}");
        let winter = run_in_oslo(&format!("{command} --at '2020-01-01 14:30'"));
        assert!(winter.contains("--at 2020-01-01T14:30:00+01:00 for local time"), "{winter}");
        for exact in ["9d", "2020-01-01T14:30:00+01:00"] {
            assert!(!run_in_oslo(&format!("{command} --at {exact}")).contains("offset"), "{exact}");
        }
        let future = run_in_oslo(&format!("{command} --at 2200-01-01T00:00Z"));
        assert!(future.contains("is in the future"), "{future}");
    }

    let restore = format!("dunlin volume restore shop_data --point {}", saved["points"][0]["id"]);
    let declined = host.sh(&format!("echo n | script -qc '{restore}' /dev/null"));
    assert!(declined.contains("cancelled"), "{declined}");
    assert_eq!(read(host), "one two / one two");
    host.sh(&format!("script -qec '{restore} --yes' /dev/null"));
    assert_eq!(read(host), "one / one");
}
