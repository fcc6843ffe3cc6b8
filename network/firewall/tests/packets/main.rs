//! Real packets through the rules, in network namespaces that each test makes for itself.

/// A new [`lab::Lab`]. Leaves the test out if this machine cannot make one.
macro_rules! lab {
    () => {
        match crate::lab::Lab::new() {
            Ok(lab) => lab,
            Err(why) => return dunlin_test_host::skip_test(std::thread::current().name().unwrap_or("firewall"), &why),
        }
    };
}

mod diagnosis;
mod isolation;
mod lab;
mod namespace;
mod repair;
mod stable_addresses;
