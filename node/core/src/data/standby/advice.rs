//! The remedies that several reports about second copies share.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{MovedData, ProtectionLevel, VolumeName};

use crate::text::quoted;
use crate::view::View;

/// The remedy for data that its home cannot copy. A level changes nothing about the cause, but setting one has the
/// home try again.
pub(crate) fn advise_on_exclusion(view: &View, name: &VolumeName) -> String {
    let level = view.protection_of(name).map_or(ProtectionLevel::Standby, |it| it.level).as_str();
    let name = quoted(&name.0);
    let retry = format!("dunlin volume protect {level} {name}");
    format!("dunlin volume protect off {name} # to do without a copy; or remove that cause, then: {retry}")
}

/// The commands that turn failover off for the group of a volume. One member with that level arms all.
pub(crate) fn advise_against_failover(view: &View, volume: &str) -> String {
    let group = view.group_of(&VolumeName(volume.into()));
    let members = group.into_iter().flat_map(|(_, group)| group.members.keys());
    let others = members.filter(|name| {
        name.0 != volume && view.protection_of(name).is_some_and(|it| it.level == ProtectionLevel::Failover)
    });
    let names = [volume].into_iter().chain(others.map(|name| name.0.as_str()));
    let commands: Vec<String> = names.map(|name| format!("dunlin volume protect standby {}", quoted(name))).collect();
    commands.join(" && ")
}

/// Why data that is being moved gets no cuts. A job can hold the move up for hours, so that text has the remedy.
pub(super) fn explain_move(view: &View, members: &MovedData) -> String {
    let order = members.keys().find_map(|name| Some((name, view.moves_of(name).into_values().next()?)));
    match order.and_then(|(name, order)| Some((name, view.find_awaited_job(order)?))) {
        Some((name, job)) => {
            let name = quoted(&name.0);
            format!("its move waits for the job {job}; `dunlin volume move {name} --cancel` ends the move")
        }
        None => "a move of the data goes first".to_string(),
    }
}
