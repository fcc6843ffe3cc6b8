//! Measures the CPU time and memory of `dunlin top` against a mock agent with 1,000 nodes and 10,000 replicas.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant, SystemTime};

use serde_json::{Map, Value, json};

use super::Terminal;

const REPLICAS: u64 = 10_000;
const NODES: u64 = 1_000;
/// The mock changes 10 replicas, and writes one line to each log, this often.
const TICK: Duration = Duration::from_millis(100);
/// The length of one measurement.
const WINDOW: Duration = Duration::from_secs(10);

static IS_CHANGING: AtomicBool = AtomicBool::new(false);

fn now_ms() -> u128 {
    SystemTime::UNIX_EPOCH.elapsed().expect("a clock after 1970").as_millis()
}

/// An id whose order is unrelated to `n`, as with real ids.
fn id(n: u64) -> String {
    format!("{:032x}", u128::from(n + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835))
}

fn node(n: u64) -> Value {
    json!({"id": id(n), "name": format!("n{n}"), "state": "alive", "address": "192.0.2.1:7400", "allocations": 10,
        "zone": format!("z{}", n % 3), "labels": {"zone": format!("z{}", n % 3)}, "cpu_milli": 8_000,
        "cpu_reserved_milli": 2_500, "memory_bytes": 16_u64 << 30, "memory_reserved_bytes": 5_u64 << 30})
}

fn allocation(n: u64, restarts: u64) -> Value {
    let service = format!("shop/web{}", n / 100);
    json!({"id": id(n), "replica": format!("{service}.{}", n % 100 + 1), "service": service, "phase": "healthy",
        "node": format!("n{}", n % NODES), "node_id": id(n % NODES), "ready": true, "revision": id(0), "epoch": 1,
        "endpoint": ["192.0.2.1:20000/tcp"], "network_address": "10.200.0.7", "closed_addresses": [],
        "cpu_reserved_milli": 250, "memory_reserved_bytes": 512 << 20, "learnt": false, "restarts": restarts,
        "since_ms": now_ms() - 3_600_000, "ended_ms": null, "exit_code": null, "reason": null, "detail": ""})
}

fn send_rows(out: &mut UnixStream, topic: &str, key: &str, rows: &[Value]) -> io::Result<()> {
    rows.chunks(500).try_for_each(|rows| {
        let put: Map<_, _> =
            rows.iter().map(|row| (row[key].as_str().expect("a key").to_owned(), row.clone())).collect();
        out.write_all(
            format!("event: rows\ndata: {}\n\n", json!({"topic": topic, "put": put, "delete": []})).as_bytes(),
        )
    })
}

fn send_changes(out: &mut UnixStream) -> io::Result<()> {
    out.write_all(b"event: reset\ndata: {}\n\n")?;
    send_rows(out, "stacks", "stack", &[json!({"stack": "shop", "ready": REPLICAS, "replicas_wanted": REPLICAS})])?;
    send_rows(out, "nodes", "id", &Vec::from_iter((0..NODES).map(node)))?;
    send_rows(out, "allocations", "id", &Vec::from_iter((0..REPLICAS).map(|n| allocation(n, 0))))?;
    (0_u64..).try_for_each(|tick| {
        let is_changing = IS_CHANGING.load(Ordering::Relaxed);
        if is_changing {
            let changed = (0..10).map(|n| allocation((tick + n * 1_000) % REPLICAS, tick));
            send_rows(out, "allocations", "id", &Vec::from_iter(changed))?;
        }
        if is_changing || tick % 100 == 0 {
            let synced = json!({"now_ms": now_ms(), "node": "n0"});
            out.write_all(format!("event: synced\nid: {tick}\ndata: {synced}\n\n").as_bytes())?;
        }
        sleep(TICK);
        Ok(())
    })
}

fn answer(mut connection: UnixStream) -> io::Result<()> {
    let lines = BufReader::new(&connection).lines().map_while(Result::ok);
    let head: String = lines.take_while(|line| !line.is_empty()).collect();
    connection.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
    if head.contains("/v1/changes") {
        return send_changes(&mut connection);
    }
    if !head.contains("/v1/timed-logs") {
        return connection.write_all(b"[]");
    }
    (0_u64..).try_for_each(|n| {
        sleep(TICK);
        let line = format!("request {n} {}\n", "lorem ipsum ".repeat(33));
        let time = u64::try_from(now_ms() * 1_000_000).expect("a time before 2554").to_be_bytes();
        let length = u32::try_from(line.len()).expect("a short line").to_be_bytes();
        connection.write_all(&[&[0][..], &time, &length, line.as_bytes()].concat())
    })
}

/// The CPU time of a process with all its threads, in hundredths of a second.
fn cpu_ticks(pid: &str) -> u32 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("a running process");
    stat.split(' ').skip(13).take(2).map(|ticks| ticks.parse::<u32>().expect("a number")).sum()
}

fn measure(top: &Terminal, what: &str) {
    let pid = top.pid();
    let start = Instant::now();
    let before = cpu_ticks(&pid);
    sleep(WINDOW);
    let percent = f64::from(cpu_ticks(&pid) - before) / start.elapsed().as_secs_f64();
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("a running process");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("the peak of resident memory");
    println!("{what}: {percent:.1} % of a core, peak memory {}", peak.trim());
}

#[test]
#[ignore = "prints figures, which need a release build"]
fn print_cost_of_ten_thousand_replicas() {
    let dir = tempfile::tempdir().expect("a folder");
    let agent = UnixListener::bind(dir.path().join("dunlin.sock")).expect("a socket");
    spawn(move || agent.incoming().flatten().for_each(|connection| drop(spawn(move || answer(connection)))));
    let top = Terminal::start(dir.path(), "");
    top.expect("", &["10000/10000 replicas ready"]);
    top.expect("4", &["(1/10000)"]);
    measure(&top, "10,000 replicas, no change");
    IS_CHANGING.store(true, Ordering::Relaxed);
    measure(&top, "100 changes a second");
    top.expect("/healthy\r", &["/healthy (1/10000)"]);
    measure(&top, "100 changes a second, filtered");
    IS_CHANGING.store(false, Ordering::Relaxed);
    top.expect(":logs shop\r", &["128 of 10000 logs"]);
    measure(&top, "128 logs with 1,280 lines a second");
}
