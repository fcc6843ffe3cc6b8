//! `gpus` and `deploy.resources.reservations.devices`.
//!
//! A number of GPUs is a reservation: the node selects them, and no other reservation gets them. Every other request
//! (`all`, `device_ids`, `options`, other capabilities) goes to the engine as written, and shares its devices as under
//! Docker Compose. For placement such a request only needs a node that has GPUs.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{ContainerOption, DeviceRequest, EngineDevices, MAX_DEVICES, WHOLE_DEVICE, Workload};

use super::labels;
use super::placement::rules;
use crate::diagnostic::Log;
use crate::schema::{self, Fields};
use crate::tree::Kind;
use crate::value::Value;

const CAPABILITIES: &str = "write 'capabilities: [gpu]'";
const GPU: &str = "gpu";
/// The engine's count for all devices.
const ALL: i32 = -1;

/// One entry of `gpus` or of `deploy.resources.reservations.devices`.
enum Request {
    /// A number of whole GPUs, which the node selects.
    Reserved(u32),
    Engine(EngineDevices),
}

/// Reads `gpus` and the reserved devices. Adds engine requests to the workload, and returns placement requests.
pub(super) fn gpus(service: &Fields<'_>, workload: Option<&mut Workload>, log: &mut Log<'_>) -> Vec<DeviceRequest> {
    let deploy = service.get("deploy").and_then(|value| Fields::read_quietly(&schema::DEPLOY, value));
    let resources = deploy.and_then(|fields| Fields::read_quietly(&schema::RESOURCES, fields.get("resources")?));
    let reservations =
        resources.and_then(|fields| Fields::read_quietly(&schema::RESERVATIONS, fields.get("reservations")?));
    let short = service.get("gpus");
    let long = reservations.as_ref().and_then(|fields| fields.get("devices"));
    let mut requests = short.map(|value| short_form(value, log)).unwrap_or_default();
    requests.extend(long.map(|value| rules(value, log, long_form)).unwrap_or_default());

    let mut for_placement = Vec::new();
    let mut for_engine = Vec::new();
    for request in requests {
        match request {
            Request::Reserved(count) => for_placement.push(on_node(count, WHOLE_DEVICE)),
            Request::Engine(devices) => {
                let count = u32::try_from(devices.count).unwrap_or(0).max(1);
                for_placement.extend(devices.is_for_gpus().then(|| on_node(count, 0)));
                for_engine.push(devices);
            }
        }
    }
    let Some(at) = short.or(long).filter(|_| !for_engine.is_empty()) else { return for_placement };
    if for_engine.iter().any(EngineDevices::is_for_gpus) && for_placement.iter().any(|request| request.milli > 0) {
        at.error(log, "the service both reserves GPUs by 'count' and lets the engine select GPUs", "keep one request");
    }
    match workload {
        Some(Workload::Docker(image)) => {
            // `devices` may already have added engine requests.
            let earlier = image.options.iter_mut().find_map(|option| match option {
                ContainerOption::EngineDevices(requests) => Some(requests),
                _ => None,
            });
            match earlier {
                Some(earlier) => earlier.extend(for_engine),
                None => image.options.push(ContainerOption::EngineDevices(for_engine)),
            }
        }
        Some(Workload::Exec(_)) => at.error(log, "a process can only reserve a number of GPUs", "write 'count: 1'"),
        None => {}
    }
    for_placement
}

fn on_node(count: u32, milli: u32) -> DeviceRequest {
    DeviceRequest { kind: GPU.into(), models: Vec::new(), count, milli }
}

/// `gpus`: `all`, or a list whose entries need no `capabilities`.
fn short_form(value: &Value<'_>, log: &mut Log<'_>) -> Vec<Request> {
    if matches!(value.node.kind, Kind::List(_)) {
        return rules(value, log, |item, log| request(&Fields::read(&schema::DEVICE, item, log)?, item, true, log));
    }
    if value.node.text() != "all" {
        value.type_error(log, "all or a list", "write 'gpus: all', or 'gpus: [{count: 1}]'");
        return Vec::new();
    }
    let all = EngineDevices { count: ALL, capabilities: Vec::from([GPU.into()]), ..EngineDevices::default() };
    Vec::from([Request::Engine(all)])
}

fn long_form(item: &Value<'_>, log: &mut Log<'_>) -> Option<Request> {
    let fields = Fields::read(&schema::DEVICE, item, log)?;
    if fields.get("capabilities").is_none() {
        item.error(log, "the device request has no 'capabilities'", CAPABILITIES);
        return None;
    }
    request(&fields, item, false, log)
}

fn request(fields: &Fields<'_>, item: &Value<'_>, implies_gpu: bool, log: &mut Log<'_>) -> Option<Request> {
    let mut capabilities = texts(fields.get("capabilities"), CAPABILITIES, log);
    if implies_gpu && !capabilities.iter().any(|word| word == GPU) {
        capabilities.push(GPU.into());
    }
    let ids = texts(fields.get("device_ids"), "write a list, as in ['0', '2']", log);
    let driver = fields.get("driver").and_then(|value| value.text(log, "write a driver's name, as in nvidia"));
    let options = fields.get("options").map(|value| labels::pairs(value, log)).unwrap_or_default();
    let count = match fields.get("count") {
        Some(at) if !ids.is_empty() => {
            at.error(log, "'count' and 'device_ids' exclude each other", "keep one of the two");
            return None;
        }
        Some(at) if matches!(at.node.text(), "all" | "-1") => Some(ALL),
        Some(at) => Some(i32::try_from(at.number(log, 0, MAX_DEVICES as u32)?).ok().filter(|count| *count > 0)?),
        None => None,
    };
    let is_plain = ids.is_empty() && options.is_empty() && capabilities.iter().any(|word| word == GPU);
    if is_plain && count != Some(ALL) {
        return Some(reserved(fields, item, count, log));
    }
    let count = count.unwrap_or(if ids.is_empty() { ALL } else { 0 });
    let driver = driver.filter(|name| !name.is_empty()).map(ToString::to_string);
    Some(Request::Engine(EngineDevices { driver, count, ids, capabilities, options }))
}

fn reserved(fields: &Fields<'_>, item: &Value<'_>, count: Option<i32>, log: &mut Log<'_>) -> Request {
    if let Some(driver) = fields.get("driver") {
        let what = "'driver' is ignored: the node may select any of its GPUs";
        let remedy = "use x-dunlin.devices to require specific models";
        log.warn(driver.mark(), &driver.path, what, remedy);
    }
    if count.is_none() {
        let what = "'count' is not given: 1 GPU is reserved, while Docker would pass all GPUs of the host";
        let remedy = "write 'count: 1', or 'count: all' to share all of them with other services";
        log.warn(fields.get("capabilities").unwrap_or(item).mark(), &item.path, what, remedy);
    }
    Request::Reserved(count.map_or(1, i32::unsigned_abs))
}

fn texts(list: Option<&Value<'_>>, remedy: &str, log: &mut Log<'_>) -> Vec<String> {
    let items = list.and_then(|list| list.list(log, remedy)).unwrap_or_default();
    items.iter().filter_map(|item| item.scalar(log, "a string", remedy)).map(ToString::to_string).collect()
}
