//! Tests the service network on hosts with a real container engine each. A cluster takes long to set up, so each test
//! makes many checks, and each check is a function that names what it proves.

#[path = "service_network/addresses.rs"]
mod addresses;
#[path = "service_network/application.rs"]
mod application;
#[path = "service_network/doctor.rs"]
mod doctor;
#[path = "service_network/faults.rs"]
mod faults;
#[path = "service_network/half_dead.rs"]
mod half_dead;
#[path = "service_network/lifecycle.rs"]
mod lifecycle;
#[path = "service_network/nightly_applications.rs"]
mod nightly_applications;
#[path = "service_network/power.rs"]
mod power;
#[path = "service_network/reach.rs"]
mod reach;
#[path = "service_network/support.rs"]
mod support;
#[path = "service_network/upgrade.rs"]
mod upgrade;
