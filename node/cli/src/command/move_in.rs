//! `dunlin move-in`: replaces the containers of a Docker Compose project on this host by a stack.
//!
//! Compose's containers and dunlin's never run at the same time, because they share their data. Compose's are
//! [parked](containers::park) before the deploy, and [start again](undo) only once dunlin's have exited.

mod containers;
mod images;
mod mounts;
mod networks;
mod plan;
mod settings;
mod source;
mod supervisor;
mod undo;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal as _, stdin};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use dunlin_api::{InspectService, ListServices, ListStacks, ListVolumes, WrittenBody};
use nix::sys::signal::Signal;

use self::containers::Container;
use self::plan::Plan;
use self::supervisor::StartWatch;
use super::wait::{Deadline, StackWait};
use super::{CommandResult, input, locations, write};
use crate::args::MoveIn;
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render;
use crate::render::progress::print_note;
use crate::signals::on_signals;

/// How soon a wait notices an interruption, or a start of Compose's containers.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The danger in starting parked containers long after their move.
const OLD_IMAGES: &str = "they have their old images, so do not start them if a deploy has updated an image since";

/// Set by a signal that would otherwise end the command while Compose's containers are stopped.
static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

pub(super) fn run(client: &Client, args: &MoveIn) -> CommandResult {
    let stack = source::find_name(args)?;
    let _lock = lock(&stack)?;
    let mut containers = containers::list(&stack)?;
    let is_parked = containers.iter().any(|container| container.parked.is_some());
    match (is_deployed(client, &stack)?, is_parked) {
        (true, true) => return finish_earlier_move(client, &stack, &containers, args),
        (true, false) if !containers.iter().any(Container::may_run) => {
            render::print_line(&format!("stack {stack} is deployed already, and Compose runs nothing of it here"))?;
            return Ok(ExitCode::SUCCESS);
        }
        (false, true) => {
            eprintln!("an earlier move of {stack} was cut short, and has left Compose's containers stopped");
            eprintln!("{OLD_IMAGES}");
            if args.dry_run {
                return Ok(ExitCode::SUCCESS);
            }
            confirm(args, "Start them again?")?;
            undo::remove_stack(client, &stack, &BTreeSet::new())?;
            containers::restore(&stack)?;
            containers = containers::list(&stack)?;
        }
        // If the stack exists, the agent refuses the plan.
        (_, false) => {}
    }

    let mut plan = Plan::new(client, &stack, containers, args)?;
    plan.print(&plan.check(client, None)?)?;
    if args.dry_run {
        return Ok(ExitCode::SUCCESS);
    }
    confirm(args, "Move it in?")?;
    plan.prepare(client)?;

    let written = switch_over(client, &plan, args)?;
    containers::remove_parked(&stack, &plan.list_provided_files())?;
    locations::print_table(&locations::fetch_placed(client, &stack, written.hlc))?;
    render::print_line(&format!("{stack} has moved in; deploy changes with: {}", plan.source.describe_deploy()))?;
    Ok(write::code(&written))
}

/// Keeps a second command from taking this one's parked containers for those of a move that was cut short. The kernel
/// releases the name of the socket however the process ends.
fn lock(stack: &str) -> Result<UnixListener, Failure> {
    SocketAddr::from_abstract_name(format!("dunlin-move-in/{stack:.80}"))
        .and_then(|name| UnixListener::bind_addr(&name))
        .map_err(|error| Failure::failed(format!("another command seems to be moving {stack} in: {error}")))
}

fn is_deployed(client: &Client, stack: &str) -> Result<bool, Failure> {
    Ok(client.get(ListStacks)?.iter().any(|row| row.stack == stack))
}

fn confirm(args: &MoveIn, question: &str) -> Result<(), Failure> {
    if args.yes {
        return Ok(());
    }
    if !stdin().is_terminal() {
        return Err(Failure::usage("nothing has changed yet", "confirm it with --yes"));
    }
    input::confirm(question)
}

/// Stops Compose's containers, deploys the stack and waits for it. After a failure, Compose's containers run again.
fn switch_over(client: &Client, plan: &Plan, args: &MoveIn) -> Result<WrittenBody, Failure> {
    let stack = &plan.stack;
    write::ack(&args.durability)?;
    let earlier_homes: BTreeSet<String> = client.get(ListVolumes)?.into_iter().map(|row| row.volume).collect();
    on_signals(&[Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP], |_| IS_INTERRUPTED.store(true, Ordering::Relaxed))
        .map_err(|error| Failure::failed(format!("cannot handle signals: {error}")))?;

    // `eprintln!` panics once the terminal is gone, which must not leave the project stopped.
    let mut may_be_deployed = false;
    let watch = StartWatch::new(stack, plan.containers());
    let attempt = catch_unwind(AssertUnwindSafe(|| {
        for containers in plan.order_stops() {
            check_interruption()?;
            park_together(&containers)?;
        }
        check_interruption()?;
        watch.find_start()?.map_or(Ok(()), Err)?;
        may_be_deployed = true;
        let deployed = deploy(client, plan, args, &watch);
        // A container that runs again can also be why the deploy has failed.
        match (watch.find_start(), deployed) {
            (Ok(Some(started)), _) => Err(started),
            (Err(failure), Ok(_)) => Err(failure),
            (Ok(None) | Err(_), deployed) => deployed,
        }
    }));
    let failure = match attempt.unwrap_or_else(|_| Err(Failure::failed("the command has panicked"))) {
        Ok(written) => return Ok(written),
        Err(failure) => failure,
    };

    // Its remedy is left out, because that may be about the stack, which is removed next.
    Failure::failed(failure.message()).print();
    print_note(&format!("giving {stack} back to Docker Compose"));
    if may_be_deployed {
        undo::remove_stack(client, stack, &earlier_homes)?;
    }
    containers::restore(stack)?;
    let kind = if failure.kind == Kind::TimedOut { Kind::TimedOut } else { Kind::Failed };
    Err(Failure::new(kind, format!("{stack} has not moved in, and runs under Docker Compose again"), watch.advise()))
}

fn check_interruption() -> Result<(), Failure> {
    if IS_INTERRUPTED.load(Ordering::Relaxed) { Err(Failure::failed("interrupted")) } else { Ok(()) }
}

/// Parks containers at the same time, and returns once all attempts have ended.
fn park_together(containers: &[&Container]) -> Result<(), Failure> {
    thread::scope(|scope| {
        let stops: Vec<_> =
            containers.iter().map(|container| scope.spawn(move || containers::park(container))).collect();
        stops.into_iter().try_for_each(|stop| stop.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

fn deploy(client: &Client, plan: &Plan, args: &MoveIn, watch: &StartWatch<'_>) -> Result<WrittenBody, Failure> {
    let mut deadline = Deadline::of_flag(&args.durability);
    // The containers may have written to a mounted file until they stopped, so the files are read again.
    let mut body = plan.build_body(client, Some(client))?;
    body.project.ack = write::ack(&args.durability)?;
    body.project.timeout_ms = write::timeout_ms(&args.durability);
    let within = write::timeout(&args.durability);
    let written = client.send(dunlin_api::MoveIn, &body, within)?;
    print_note(&format!("stack {} accepted; {}", plan.stack, write::describe_durability(&written)));

    let stack_wait = StackWait::new(&plan.stack, &plan.project).moving_in(plan.list_healthy().collect());
    let client = client.clone();
    let waiting = thread::spawn(move || stack_wait.wait(&client, &written, &mut deadline).map(|()| written));
    while !waiting.is_finished() {
        check_interruption()?;
        // The check after the wait reports an engine that does not answer.
        if let Ok(Some(started)) = watch.find_start() {
            return Err(started);
        }
        thread::sleep(POLL_INTERVAL);
    }
    waiting.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Removes the parked containers of a move that was cut short after its deploy, once the stack is ready.
///
/// It undoes nothing by itself: the stack may have run for days, and updates may have migrated its data.
fn finish_earlier_move(client: &Client, stack: &str, containers: &[Container], args: &MoveIn) -> CommandResult {
    check_earlier_move(client, stack, containers)?;
    eprintln!("an earlier move has deployed {stack}, and was cut short before it removed Compose's containers");
    eprintln!("to go back to those, run `dunlin rm {stack}` and then this command");
    eprintln!("{OLD_IMAGES}");
    if args.dry_run {
        return Ok(ExitCode::SUCCESS);
    }
    confirm(args, "Remove them once the stack is ready?")?;

    let prefix = format!("{stack}/");
    let mut services: Vec<String> = client.get(ListServices)?.into_iter().map(|row| row.service).collect();
    services.retain(|service| service.starts_with(&prefix));
    for stack_wait in StackWait::for_restart(client, 0, &services)? {
        stack_wait.wait(client, &WrittenBody::default(), &mut Deadline::of_flag(&args.durability))?;
    }
    containers::remove_parked(stack, &fetch_provided_files(client, &services)?)?;
    render::print_line(&format!("{stack} has moved in"))?;
    Ok(ExitCode::SUCCESS)
}

/// The paths of the configs and secrets of deployed services, by the names that their file gives them.
fn fetch_provided_files(client: &Client, services: &[String]) -> Result<BTreeMap<String, Vec<String>>, Failure> {
    let mut provided = BTreeMap::new();
    for key in services {
        let compose = client.get(InspectService { service: Some(key.clone()), revision: None })?.compose;
        for (name, service) in compose["services"].as_object().into_iter().flatten() {
            let files = ["configs", "secrets"].into_iter().filter_map(|kind| service[kind].as_array()).flatten();
            let targets: Vec<String> = files.filter_map(|file| file["target"].as_str()).map(str::to_owned).collect();
            provided.insert(name.clone(), targets);
        }
    }
    Ok(provided)
}

/// Checks that the deployed stack has replaced these containers. A plain deploy may have made it instead of a move.
fn check_earlier_move(client: &Client, stack: &str, containers: &[Container]) -> Result<(), Failure> {
    if let Some(Container { name, id, .. }) = containers.iter().find(|container| container.may_run()) {
        let what = format!("Compose's container {name} has been started again, and may write to the data of {stack}");
        let remedy = format!("`docker update --restart no {id:.12}` and `docker stop {id:.12}`, and run this again");
        return Err(Failure::new(Kind::Failed, what, remedy));
    }

    let rows = client.get(ListVolumes)?;
    for Container { name, id, mounts, .. } in containers {
        let mut anonymous = mounts.values().filter(|mount| mount.is_anonymous());
        if let Some(mount) = anonymous.find(|mount| rows.iter().all(|row| row.volume != mount.source)) {
            let what = format!("stack {stack} does not use the anonymous volume {} of {name}", mount.source);
            let remedy =
                format!("if it should, `dunlin rm {stack}`, and else `docker rm {id:.12}`; then run this again");
            return Err(Failure::new(Kind::Failed, what, remedy));
        }
    }
    Ok(())
}
