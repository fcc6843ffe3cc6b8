//! Sends real packets through the rules. Each test creates its own network namespaces.

/// Creates a [`lab::Lab`], or skips the test if this machine cannot create one.
macro_rules! lab {
    () => {
        lab!(crate::tests::lab::Lab::new())
    };
    ($created:expr) => {{
        if dunlin_test_host::skips_root_test() {
            return;
        }
        match $created {
            Ok(lab) => lab,
            Err(why) => return dunlin_test_host::skip_test(std::thread::current().name().unwrap_or("firewall"), &why),
        }
    }};
}

mod agent_port;
mod bans;
mod cluster_ports;
mod diagnosis;
mod fence;
mod isolation;
mod lab;
mod namespace;
mod repair;
mod stable_addresses;
