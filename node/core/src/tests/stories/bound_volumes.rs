//! A volume with `o: bind` counts as its folder once its services are tied to that folder.

use dunlin_gossip::model::{MountSource, ProtectionLevel, Service, Volume};

use super::backups::{node, send};
use super::copy_reports::{mounting, running, volume};
use super::*;
use crate::data::sharing::list_writers;

const FOLDER: &str = "/srv/db";

/// A service with this tie, whose volume `data` binds the folder.
fn bind(tie: &str) -> Service {
    let options = [("o", "bind"), ("device", FOLDER)].map(|(option, value)| (option.into(), value.into()));
    let bound = Volume { name: Some("data".into()), options: options.into(), ..Volume::default() };
    let mut service = mounting(&[tie], &["/data"]);
    service.spec.workload.mounts_mut()[0].source = MountSource::Volume(bound);
    service
}

#[test]
fn folder_inherits_the_protection_that_a_command_gave_its_volume() {
    let mut cluster = running(1, bind("data"));
    let request = Request::Protect { volume: Some(volume("data")), level: ProtectionLevel::Off, standby: None };
    written(&send(&mut cluster, 0, request));

    written(&cluster.deploy(0, &[("db", bind(FOLDER))]));
    cluster.run(Duration::from_secs(1));
    let protections = &node(&cluster, 0).view().copies.protections;
    assert_eq!(protections.get(&Some(volume(FOLDER))).map(|it| it.level), Some(ProtectionLevel::Off));
}

#[test]
fn reader_that_stays_tied_to_the_volume_is_no_writer() {
    let mut reader = bind("data");
    reader.spec.workload.mounts_mut()[0].read_only = true;
    let cluster = running(1, reader);
    assert_eq!(list_writers(node(&cluster, 0).view(), &volume("data")).len(), 0);
}

#[test]
fn next_host_needs_the_folder_of_a_bound_volume_unless_that_moves_too() {
    for (tie, needed) in [("other", vec![FOLDER]), (FOLDER, vec![])] {
        let cluster = running(1, bind(tie));
        let view = node(&cluster, 0).view();
        let set = view.data_set(id(0), [volume(tie)].iter());
        assert_eq!(Vec::from_iter(view.host_paths_of(&set)), needed, "{tie}");
    }
}
