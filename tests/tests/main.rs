//! The end-to-end tests and the checks of the project's rules. They are one program, because each further one would
//! have to be linked.

mod agent;
mod bad_disk;
mod bad_input;
mod builds;
mod certificates;
mod changes;
mod cluster;
mod demo;
mod docker;
mod exec;
mod fixtures;
mod image_cache;
mod images;
mod install;
mod jobs;
mod monitoring;
mod moved;
mod names;
mod netns;
mod observability;
mod page;
mod parity;
mod planning;
mod poison;
mod processes;
mod program;
mod removal;
mod service_network;
mod simulator;
mod ssh;
mod storage;
mod tidy;
mod top;
mod upgrade;
mod writes;
