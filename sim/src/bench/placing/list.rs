//! Parses lists of nodes with their capacities, and of tasks with their requests.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    DeviceGroup, DeviceRequest, DriverKind, ExtraCapacity, MAX_DEVICES, NodeHeader, NodeName, PlacementRules, Platform,
    Resources, ServiceSpec, Strategy, WHOLE_DEVICE, Workload,
};
use dunlin_placement::{device, rank};

use super::csv::{Row, Table};

/// The device kind of GPUs.
const GPU: &str = "gpu";
/// An upper bound on millicores or MiB of memory, beyond any real machine.
const MAX_AMOUNT: u64 = 1 << 40;

/// A node of a list.
#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) node: NodeId,
    pub(crate) header: NodeHeader,
    pub(crate) hash: u64,
    pub(crate) weight: u64,
    pub(crate) units: Vec<u32>,
}

/// The name, zone and labels of a listed node.
#[derive(Debug)]
pub(crate) struct Place {
    pub(crate) name: Option<NodeName>,
    /// The zone's name. Empty if the list has none.
    pub(crate) zone: String,
    pub(crate) labels: BTreeMap<String, String>,
}

/// A task's start and end, in seconds of the recording. An end of `None` means that it never ended.
pub(crate) type Stay = (u64, Option<u64>);

/// The columns that can hold a node's name: `sn` in the GPU trace, and those used in outage lists.
const NAMES: [&str; 5] = ["sn", "name", "node", "machine", "host"];
/// What a row of totals calls itself.
const TOTALS: [&str; 5] = ["total", "totals", "grand total", "sum", "all"];
/// The prefix of label columns.
const LABEL: &str = "label.";

/// The tasks of a list. `specs` holds each distinct request once, and `tasks` holds each task's index into it.
#[derive(Debug)]
pub(crate) struct Tasks {
    pub(crate) specs: Vec<ServiceSpec>,
    pub(crate) tasks: Vec<usize>,
}

/// Parses a list of nodes. It requires `cpu_milli` and `memory_mib`. `sn` (name), `gpu` (count) and `model` are
/// optional.
pub(crate) fn nodes(file: &str, text: &str) -> Result<Vec<Host>, String> {
    let table = Table::read(file, text, &["cpu_milli", "memory_mib"])?;
    reject_totals(&table)?;
    let mut names = BTreeSet::new();
    table.rows().enumerate().map(|(at, row)| host(&row, at, &mut names)).collect()
}

/// Rejects the row of totals with which a spreadsheet may end. Sums alone prove nothing, because one large node can
/// equal some small ones. So the row must also call itself a total, or be the only one without a name.
fn reject_totals(table: &Table<'_>) -> Result<(), String> {
    let rows: Vec<Row<'_>> = table.rows().collect();
    let Some((last, others)) = rows.split_last().filter(|(_, others)| !others.is_empty()) else { return Ok(()) };
    let is_total = |text: &str| TOTALS.iter().any(|word| text.trim_end_matches(':').eq_ignore_ascii_case(word));
    let has_name = |row: &Row<'_>| NAMES.iter().any(|column| row.text(column).is_some());
    let is_labelled = last.texts_after("").any(|(_, text)| is_total(text));
    let is_only_unnamed = !has_name(last) && others.iter().all(has_name);
    if !is_labelled && !is_only_unnamed {
        return Ok(());
    }

    let mut sum = Resources::default();
    for row in others {
        sum = sum.plus(&resources(row)?);
    }
    let own = resources(last)?;
    // A spreadsheet may round the rows of one column, and add up their exact values.
    if own.cpu_milli == sum.cpu_milli || own.memory_bytes == sum.memory_bytes {
        return Err(last.error("cpu_milli", "this row has the totals of the rows above it; delete it"));
    }
    Ok(())
}

fn host(row: &Row<'_>, at: usize, names: &mut BTreeSet<String>) -> Result<Host, String> {
    let name = row.text("sn").map_or_else(|| format!("node-{at}"), str::to_owned);
    if !names.insert(name.clone()) {
        return Err(row.error("sn", &format!("duplicate node {name:?}; names must be unique")));
    }
    let count = row.number("gpu", MAX_DEVICES as u64)?.unwrap_or(0);
    let model = row.text("model").unwrap_or_default().to_owned();
    let group = DeviceGroup { kind: GPU.to_owned(), model, count: u32::try_from(count).unwrap_or(0) };
    let supply = ExtraCapacity { devices: Vec::from_iter((count > 0).then_some(group)), ..ExtraCapacity::default() };
    let allocatable = resources(row)?;
    let hash = hash64(name.as_bytes());
    let node = NodeId((u128::from(hash) << 64 | u128::from(mix(hash, 1))).to_be_bytes());
    Ok(Host {
        node,
        hash: rank::node_hash(node),
        weight: rank::weight(&allocatable),
        units: device::whole(&supply),
        header: NodeHeader {
            service_address: IpAddr::V4(Ipv4Addr::LOCALHOST),
            labels: Default::default(),
            allocatable,
            drivers: vec![DriverKind::Exec],
            platform: Platform { os: "linux".to_owned(), arch: "amd64".to_owned() },
            version: String::new(),
            certificate: Default::default(),
            supply,
            ..NodeHeader::named(NodeName::new(&format!("n{at}")).map_err(|e| row.error("sn", &e.to_string()))?)
        },
    })
}

/// Parses each node's name, `zone` and labels (columns such as `label.disk`) from a list of nodes.
pub(crate) fn places(file: &str, text: &str) -> Result<Vec<Place>, String> {
    let table = Table::read(file, text, &[])?;
    table.rows().map(|row| place(&row)).collect()
}

/// Parses one node's name, zone and labels.
fn place(row: &Row<'_>) -> Result<Place, String> {
    let named = NAMES.into_iter().find_map(|column| Some((column, row.text(column)?)));
    let name = |(column, text): (&str, &str)| match NodeName::new(text) {
        Ok(_) if text.contains('.') => {
            Err(row.error(column, "a node's name must not contain dots; write only its first label"))
        }
        name => name.map_err(|e| row.error(column, &e.to_string())),
    };
    let labels = row.texts_after(LABEL).map(|(label, value)| (label.to_owned(), value.to_owned()));
    Ok(Place {
        name: named.map(name).transpose()?,
        zone: row.text("zone").unwrap_or_default().to_owned(),
        labels: labels.collect_map(),
    })
}

/// Parses each task's `creation_time` and `deletion_time` from a list of tasks.
pub(crate) fn stays(file: &str, text: &str) -> Result<Vec<Stay>, String> {
    let table = Table::read(file, text, &["creation_time", "deletion_time"])?;
    table.rows().map(|row| stay(&row)).collect()
}

/// Parses one task's start and end.
fn stay(row: &Row<'_>) -> Result<Stay, String> {
    let arrival = row.number("creation_time", MAX_AMOUNT)?;
    let arrival =
        arrival.ok_or_else(|| row.error("creation_time", "is empty; write the task's start time in seconds"))?;
    let departure = row.number("deletion_time", MAX_AMOUNT)?;
    if departure.is_some_and(|departure| departure < arrival) {
        return Err(row.error("deletion_time", "is before creation_time; swap the two"));
    }
    Ok((arrival, departure))
}

/// Parses a list of tasks. It requires `cpu_milli` and `memory_mib`. `num_gpu`, `gpu_milli` (thousandths of one GPU)
/// and `gpu_spec` (models separated by `|`) are optional.
pub(crate) fn tasks(file: &str, text: &str, strategy: Strategy) -> Result<Tasks, String> {
    let table = Table::read(file, text, &["cpu_milli", "memory_mib"])?;
    reject_totals(&table)?;
    let mut known: BTreeMap<(u64, u64, u32, u32, Vec<String>), usize> = BTreeMap::new();
    let mut specs = Vec::new();
    let mut tasks = Vec::new();
    for row in table.rows() {
        let reservation = resources(&row)?;
        let request = request(&row)?;
        let (count, milli, models) =
            request.as_ref().map_or((0, 0, Vec::new()), |r| (r.count, r.milli, r.models.clone()));
        let key = (reservation.cpu_milli, reservation.memory_bytes, count, milli, models);
        let spec = *known.entry(key).or_insert_with(|| {
            specs.push(spec(reservation, request, strategy));
            specs.len() - 1
        });
        tasks.push(spec);
    }
    Ok(Tasks { specs, tasks })
}

fn resources(row: &Row<'_>) -> Result<Resources, String> {
    let must = |name: &str| row.number(name, MAX_AMOUNT)?.ok_or_else(|| row.error(name, "is empty; write a number"));
    Ok(Resources { cpu_milli: must("cpu_milli")?, memory_bytes: must("memory_mib")? << 20 })
}

fn request(row: &Row<'_>) -> Result<Option<DeviceRequest>, String> {
    let count = row.number("num_gpu", MAX_DEVICES as u64)?.unwrap_or(0);
    let milli = row.number("gpu_milli", u64::from(WHOLE_DEVICE))?;
    let milli = match (count, milli) {
        (0, None | Some(0)) => return Ok(None),
        (0, Some(_)) => return Err(row.error("gpu_milli", "requests part of a GPU, but num_gpu is 0")),
        (1, Some(0)) => return Err(row.error("gpu_milli", "is 0, but num_gpu is 1; write 1 to 1000")),
        (1, Some(milli)) => u32::try_from(milli).unwrap_or(WHOLE_DEVICE),
        _ => WHOLE_DEVICE,
    };
    let models = row.text("gpu_spec").map(|text| text.split('|').map(|m| m.trim().to_owned()).collect());
    let count = u32::try_from(count).unwrap_or(u32::MAX);
    Ok(Some(DeviceRequest { kind: GPU.to_owned(), models: models.unwrap_or_default(), count, milli }))
}

fn spec(reservation: Resources, request: Option<DeviceRequest>, strategy: Strategy) -> ServiceSpec {
    let placing = PlacementRules { devices: Vec::from_iter(request), strategy, ..PlacementRules::default() };
    ServiceSpec { reservation, placing, ..ServiceSpec::bare(Workload::program("task")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_may_be_reordered_or_missing() {
        let hosts = nodes("n", "memory_mib,cpu_milli\n1024,2000\n").expect("it reads");
        assert_eq!(hosts[0].header.allocatable, Resources { cpu_milli: 2_000, memory_bytes: 1 << 30 });
        assert!(hosts[0].units.is_empty());
        let list = "gpu_spec,extra,memory_mib,num_gpu,cpu_milli\nA|B,x,1,2,5\n,,1,,5\nA|B,y,1,2,5\n";
        let tasks = tasks("t", list, Strategy::Apart).expect("it reads");
        assert_eq!((tasks.tasks.as_slice(), tasks.specs.len()), ([0, 1, 0].as_slice(), 2));
        let asked = &tasks.specs[0].placing.devices[0];
        assert_eq!((asked.count, asked.milli, asked.models.len()), (2, 1_000, 2));
    }

    #[test]
    fn node_gets_name_zone_and_labels_from_its_row() {
        let text = "label.disk,zone,host,cpu_milli,label.rack\nssd,attic,oslo,1,r1\n,,rome,1,r2\n";
        let places = places("n", text).expect("it reads");
        let told = places.iter().map(|place| {
            let name = place.name.as_ref().map(ToString::to_string).unwrap_or_default();
            let labels: Vec<String> = place.labels.iter().map(|(label, value)| format!("{label}={value}")).collect();
            format!("{name} {:?} {}", place.zone, labels.join(" "))
        });
        assert_eq!(told.collect::<Vec<_>>(), ["oslo \"attic\" disk=ssd rack=r1", "rome \"\" rack=r2"]);
    }

    #[test]
    fn row_of_totals_is_rejected_and_a_node_of_that_size_is_not() {
        let list = |last: &str| format!("name,cpu_milli,memory_mib\na,1000,512\nb,3000,512\n{last},4000,1024\n");
        for last in ["Total", "SUM:", ""] {
            let error = nodes("n", &list(last)).map(drop).expect_err(last);
            assert!(error.starts_with("n:4:") && error.contains("totals of the rows above"), "{error}");
            assert!(tasks("t", &list(last), Strategy::Apart).is_err(), "{last}");
        }
        assert_eq!(nodes("n", &list("big")).map(|hosts| hosts.len()), Ok(3));
        assert_eq!(nodes("n", "cpu_milli,memory_mib\n1,1\n1,1\n2,2\n").map(|hosts| hosts.len()), Ok(3));
    }

    #[test]
    fn invalid_row_is_rejected_with_its_location() {
        let fault = |text: &str| tasks("t", text, Strategy::Apart).map(drop).expect_err("it is wrong");
        assert!(fault("cpu_milli,memory_mib\n1,\n").starts_with("t:2:3: memory_mib: is empty"));
        assert!(
            fault("cpu_milli,memory_mib,num_gpu,gpu_milli\n1,1,0,5\n").starts_with("t:2:7: gpu_milli: requests part")
        );
        assert!(fault("cpu_milli,memory_mib,num_gpu,gpu_milli\n1,1,1,0\n").starts_with("t:2:7: gpu_milli: is 0"));
        assert!(fault("cpu_milli,memory_mib,num_gpu,gpu_milli\n1,1,1,1001\n").contains("more than 1000"));
        let twice = nodes("n", "sn,cpu_milli,memory_mib\na,1,1\na,1,1\n").map(drop).expect_err("a name twice");
        assert!(twice.starts_with("n:3:1: sn: duplicate node"));
        let misplaced = |text: &str| places("n", text).map(drop).expect_err("it is wrong");
        assert!(
            misplaced("zone,host\na,db.example.com\n").starts_with("n:2:3: host: a node's name must not contain dots")
        );
        assert!(misplaced("sn\n-x\n").starts_with("n:2:1: sn: a name consists of"));
        let mistimed = |text: &str| stays("t", text).map(drop).expect_err("it is wrong");
        assert!(mistimed("creation_time\n1\n").contains("no column deletion_time"));
        assert!(mistimed("creation_time,deletion_time\n,1\n").starts_with("t:2:1: creation_time: is empty"));
        assert!(mistimed("creation_time,deletion_time\n2,1\n").starts_with("t:2:3: deletion_time: is before"));
    }
}
