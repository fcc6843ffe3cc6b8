//! Tests the service network on hosts with a real container engine each. A cluster takes long to set up, so each test
//! makes many checks, and each check is a function that names what it proves.

mod addresses;
mod application;
mod cluster_ports;
mod docker_socket;
mod doctor;
mod faults;
mod half_dead;
mod host_firewall;
mod lifecycle;
mod name_server;
mod nightly_applications;
mod power;
mod reach;
mod restarts;
mod support;
mod upgrade;
