//! The nemesis with data: faults and an operator's commands hit a stack with failover, on hosts with systemd.

mod check;
mod clients;
mod ledger;
mod round;

use std::collections::BTreeSet;
use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::Duration;

use clients::Clients;
use dunlin_gossip::rng::{Rng, Seed};
use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::s3;
use dunlin_tests::site::{Init, Site, can_run_systemd};
use ledger::Ledger;
use nix::sys::signal::Signal;
pub(crate) use round::Round;
use round::{Command, Fault};

use crate::verdict::{Check, Finding};
use crate::{HOSTS, Nemesis, Options, report};

/// Each mount of the writer, with the name of its data. Deploys remove the last one, and add it again.
const MOUNTS: [(&str, &str); 3] = [("db", "shop_db"), ("files", "/root/shop/files"), ("extra", "shop_extra")];
const COMPOSE: &str = include_str!("compose.yaml");
/// One more takeover within an hour would pause failover.
const MAX_TAKEOVERS: usize = 2;

/// The hosts' roles at the start of a round.
#[derive(Clone, Copy)]
struct Roles {
    home: usize,
    standby: usize,
    /// A third host, where the operator works.
    desk: usize,
}

pub(crate) struct DataNemesis {
    site: Site,
    clients: Clients,
    ledger: Ledger,
    has_extra_mount: bool,
    /// The mounts whose data may have lost rows to a point since their last check.
    may_lack_rows: BTreeSet<&'static str>,
    /// Those among them that an operator may have restored. Only their rows may be in a point that expires.
    restored: BTreeSet<&'static str>,
    /// How many faults may have caused a takeover.
    takeovers: usize,
}

impl Nemesis for DataNemesis {
    type Round = Round;

    fn can_run() -> bool {
        can_run_systemd("nemesis") && s3::can_run("nemesis")
    }

    fn parse_round(text: &str) -> Option<Round> {
        Round::parse(text)
    }

    fn draw_round(seed: Seed, number: u64) -> Round {
        Round::draw(seed, number)
    }

    fn start(_: &Options) -> Self {
        let site = Site::with_init(HOSTS as u8, Init::Systemd);
        site.form_cluster();
        s3::start(&site);
        // Without a floating address, `whatif` calls the writer's published port a risk.
        site.hosts[0].sh("dunlin address add 10.79.0.50");
        site.hosts[0].deploy("shop", COMPOSE);
        let clients = Clients::start(&site);
        site.hosts[0].sh(&format!("{} dunlin volume protect failover; dunlin backup add $BUCKET", s3::ENVIRONMENT));
        Self {
            site,
            clients,
            ledger: Ledger::default(),
            has_extra_mount: true,
            may_lack_rows: BTreeSet::new(),
            restored: BTreeSet::new(),
            takeovers: 0,
        }
    }

    fn play(&mut self, round: &Round, rng: &mut Rng) -> Result<(), Vec<Finding>> {
        self.check()?;
        let roles = self.find_roles().map_err(|why| vec![Check::Armed.fail(why)])?;
        report(&format!("  the home is h{}, and the standby h{}", roles.home + 1, roles.standby + 1));
        if matches!(round.command, Some(Command::Restore | Command::Backup)) {
            self.restored.extend(MOUNTS.map(|(mount, _)| mount));
        }
        if round.may_set_rows_aside() {
            self.may_lack_rows.extend(MOUNTS.map(|(mount, _)| mount));
        }

        let mut findings = Vec::new();
        let mut running = None;
        if let Some(command) = round.command {
            running = Some(self.start_command(command, roles, rng).map_err(|finding| vec![finding])?);
        }
        if let Some(fault) = round.fault {
            sleep(Duration::from_millis(rng.range(0..3_000)));
            findings.extend(self.play_fault(fault, round.command, roles).err());
        }
        if let Some((command, running)) = round.command.zip(running) {
            match wait_for_script(running) {
                Err(finding) if round.fault.is_some() => report(&format!("  the command fails: {}", finding.text)),
                result => findings.extend(result.err()),
            }
            findings.extend(self.finish_command(command, roles).err());
        }

        findings.extend(self.check().err().unwrap_or_default());
        if round.must_change_home() && self.find_roles().is_ok_and(|after| after.home == roles.home) {
            findings.push(Check::Command.fail("the data has not moved".to_owned()));
        }
        if findings.is_empty() { Ok(()) } else { Err(findings) }
    }

    fn is_reusable(&self) -> bool {
        self.takeovers < MAX_TAKEOVERS
    }

    fn site(&self) -> &Site {
        &self.site
    }
}

impl DataNemesis {
    const fn choose_deploy_script(&self) -> &'static str {
        if self.has_extra_mount {
            "dunlin deploy --wait --timeout 120"
        } else {
            "dunlin deploy --wait --timeout 120 --switch-data shop_extra"
        }
    }

    fn boot(&mut self, host: usize) {
        self.site.boot(host);
        self.clients.start_local(&self.site.hosts[host]);
    }

    fn start_script(&self, host: usize, script: &str) -> Child {
        report(&format!("  on h{}: {script}", host + 1));
        let mut command = self.site.hosts[host].command("/root/shop", "timeout");
        command.args(["300", "sh", "-ec", script]).stdout(Stdio::null()).stderr(Stdio::piped());
        command.spawn().expect("nsenter starts")
    }

    fn run_script(&self, host: usize, script: &str) -> Result<(), Finding> {
        wait_for_script(self.start_script(host, script))
    }

    /// Prepares a command, and starts the part that a fault may hit.
    fn start_command(&mut self, command: Command, roles: Roles, rng: &mut Rng) -> Result<Child, Finding> {
        let Roles { home, desk, .. } = roles;
        self.has_extra_mount ^= command == Command::ChangeMounts;
        let compose = if self.has_extra_mount { COMPOSE } else { &COMPOSE.replace("- extra:/data/extra", "") };
        for host in &self.site.hosts {
            host.write("/root/shop/compose.yaml", compose);
            host.sh("sync shop/compose.yaml shop");
        }

        let script = match command {
            Command::ChangeMounts => self.choose_deploy_script(),
            Command::Move => {
                let target = (home + rng.range(1..HOSTS as u64) as usize) % HOSTS;
                &format!("dunlin volume move shop_db h{} --replace", target + 1)
            }
            Command::Drain => &format!("dunlin node drain h{} --wait --timeout 120", home + 1),
            Command::Restore => {
                self.run_script(desk, "dunlin volume history shop_db --save --json >/root/saved")?;
                "dunlin volume restore shop_db --point $(jq -r '.points | max_by(.at_ms).id' /root/saved)"
            }
            Command::Backup => {
                self.run_script(desk, "dunlin backup now")?;
                "dunlin backup restore --volume shop_db --with-group --yes"
            }
            Command::Down => "dunlin compose down",
            Command::Promote => {
                self.run_script(desk, "dunlin volume protect standby")?;
                self.run_script(desk, "until dunlin volume ls --json | jq -e 'all(.armed | not)'; do sleep 1; done")?;
                self.site.cut_power(home);
                "until dunlin nodes | grep -w down; do sleep 1; done; dunlin volume promote shop_db"
            }
            Command::Uninstall => return Ok(self.start_script(home, "dunlin uninstall --yes")),
        };
        Ok(self.start_script(desk, script))
    }

    /// Does what an operator does after the command, whether it has failed or not.
    fn finish_command(&mut self, command: Command, roles: Roles) -> Result<(), Finding> {
        let Roles { home, desk, .. } = roles;
        match command {
            Command::ChangeMounts | Command::Down => self.run_script(desk, self.choose_deploy_script()),
            Command::Drain => self.run_script(desk, &format!("dunlin node undrain h{}", home + 1)),
            Command::Promote => {
                self.boot(home);
                self.run_script(desk, "dunlin volume protect failover")
            }
            Command::Uninstall => {
                let seed = &self.site.hosts[desk];
                self.site.hosts[home].install(dunlin_tests::env::dunlin());
                self.site.hosts[home].join_cluster(seed, &seed.sh("dunlin token create --json | jq -r .token"));
                Ok(())
            }
            Command::Move | Command::Restore | Command::Backup => Ok(()),
        }
    }

    /// Injects a fault, and repairs it once the writer has had time to return.
    fn play_fault(&mut self, fault: Fault, command: Option<Command>, roles: Roles) -> Result<(), Finding> {
        // `whatif` speaks of one host, and of services that are meant to run.
        let may_survive = fault != Fault::Blackout && command != Some(Command::Down);
        let risks = self.check_risks(roles.desk);
        report(&format!("  fault {fault:?}; whatif: {risks:?}"));

        match fault {
            Fault::PowerCut => self.site.cut_power(roles.home),
            Fault::Shutdown => self.site.hosts[roles.home].shut_down(),
            Fault::Isolate => self.site.set_link(roles.home, false),
            Fault::KillAgent => self.site.hosts[roles.home].stop("agent", Signal::SIGKILL),
            Fault::StandbyPowerCut => self.site.cut_power(roles.standby),
            Fault::Blackout => (0..HOSTS).for_each(|host| self.site.cut_power(host)),
        }
        self.takeovers += usize::from(fault != Fault::Blackout);
        // A home that is cut off may acknowledge writes until its lease of 10 s has ended.
        sleep(Duration::from_secs(15));
        let has_failed = may_survive && risks.is_ok() && !self.clients.wait_for_rows(TIMEOUT);

        report("  repair");
        for host in 0..HOSTS {
            if self.site.hosts[host].is_on() {
                self.site.set_link(host, true);
                self.site.hosts[host].start_agent();
            } else {
                self.boot(host);
            }
        }
        self.site.wait_for_engines();

        if has_failed { Err(Check::Survival.fail("a client got no reply during the fault".to_owned())) } else { Ok(()) }
    }
}

fn wait_for_script(script: Child) -> Result<(), Finding> {
    let output = script.wait_with_output().expect("its output");
    if output.status.success() {
        return Ok(());
    }
    Err(Check::Command.fail(format!("{}: {}", output.status, text(&output.stderr).trim())))
}
