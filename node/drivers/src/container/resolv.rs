//! Mounts this node's `resolv.conf` into containers in place of the engine's. The file is rewritten when another name
//! server is found, also for containers that an earlier agent started.
//!
//! This never prevents a start. If the engine cannot mount the file, it gets the servers as container settings.

use std::ffi::CStr;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{ContainerCreateBody, ContainerCreateResponse, Mount, MountType};
use dunlin_core::contract::StartSpec;
use dunlin_gossip::model::{AllocId, ContainerOption, StackName};
use nix::errno::Errno;

use super::calls::status;
use super::dns::DnsSettings;
use super::engine::Engine;
use super::saved;
use crate::blocking::blocking;
use crate::keeper::mounts;
use crate::resolv_conf::{self, RESOLV_CONF, ResolvConf};

/// The SELinux label of mounts with `z`. Engines offer `z` only in the mount syntax that creates missing sources.
const SELINUX_LABEL: &CStr = c"system_u:object_r:container_file_t:s0";
/// A copy of the file as this node last wrote it. A container that has changed its file since keeps its own version.
const LAST_WRITTEN: &str = "resolv.conf.written";

impl Engine {
    /// Creates a container with the right name servers.
    pub(crate) async fn create_with_dns(
        &self,
        docker: &Docker,
        name: &str,
        spec: &StartSpec,
        mut body: ContainerCreateBody,
    ) -> Result<ContainerCreateResponse, Error> {
        let create = |body: ContainerCreateBody| {
            self.long_call(docker, async move |docker: Docker| self.create_named(&docker, name, body).await)
        };
        let own = spec.workload.options();
        let settings = DnsSettings::of(own);
        // A container in a peer's network namespace gets the peer's file from the engine.
        if own.iter().any(|option| matches!(option, ContainerOption::NetworkOf(_))) {
            return create(body).await;
        }
        // On the host's network, the DNS server cannot identify a container by its address.
        let asks_this_node = !own.contains(&ContainerOption::NoNetwork)
            && (settings.servers.is_empty() || !spec.workload.is_on_host_network());
        settings.pass_to_engine(body.host_config.get_or_insert_default());
        let is_attached = self.resolvers.is_attached(spec.alloc);
        let keeps_name = spec.names.host.is_some() && !spec.workload.is_on_host_network();
        if (is_attached || keeps_name) && !own.contains(&ContainerOption::HostUts) {
            // Kafka and Hadoop advertise their host name, and other hosts cannot resolve the default (the container
            // id).
            body.hostname.get_or_insert_with(|| spec.names.host.unwrap_or(spec.alloc).to_string());
        }
        let names = self.resolvers.conf_for_container(spec.alloc, &spec.replica.service.stack, own);
        if let Some(names) = names.filter(|_| asks_this_node) {
            if is_attached {
                // The engine's own server at 127.0.0.11, which many nginx configurations name, then forwards to ours.
                body.host_config.get_or_insert_default().dns = Some(names.servers.clone());
            }
            match self.write(spec, names.to_string()).await {
                Ok(file) => {
                    let mut mounting = body.clone();
                    let host = mounting.host_config.get_or_insert_default();
                    // Writable, as the engine's own file is: VPN clients put their resolver there.
                    let read_only = Some(own.contains(&ContainerOption::ReadOnly));
                    host.mounts.get_or_insert_default().push(Mount { read_only, ..bind_file(&file, RESOLV_CONF) });
                    let made = create(mounting).await;
                    // These errors mean that the engine cannot see the agent's files, or the Compose file has such a
                    // mount.
                    if !made.as_ref().is_err_and(|error| matches!(status(error), Some(400 | 500))) {
                        return made;
                    }
                }
                Err(error) => {
                    tracing::warn!(alloc = %spec.alloc, %error, "cannot write resolv.conf; no name server updates");
                }
            }
            let host = body.host_config.get_or_insert_default();
            let ResolvConf { servers, search, options } = names;
            host.dns = Some(servers);
            host.dns_search = Some(search);
            host.dns_options = Some(options);
        }
        create(body).await
    }

    /// Gives a stopped container the name servers for its next start. It keeps the old ones if that fails.
    pub(crate) async fn renew_resolv_conf(&self, spec: &StartSpec) {
        let names = self.resolvers.conf_for_container(spec.alloc, &spec.replica.service.stack, spec.workload.options());
        if let Some(names) = names
            && let Err(error) = self.write(spec, names.to_string()).await
        {
            tracing::warn!(alloc = %spec.alloc, %error, "cannot update the name servers in resolv.conf");
        }
    }

    /// Writes the `resolv.conf` into the attempt's directory, as for a process, and returns its path.
    async fn write(&self, spec: &StartSpec, text: String) -> io::Result<PathBuf> {
        let dirs = self.dirs.clone();
        let alloc = spec.alloc;
        let attempt = spec.attempt;
        let write = move || {
            let dir = dirs.make(alloc, attempt)?;
            write_and_remember(&dir, &text)?;
            let file = dir.join(mounts::RESOLV_FILE);
            set_selinux_label(&file)?;
            Ok(file)
        };
        blocking(write).await
    }

    /// Updates a running container's `resolv.conf` with name servers that were found since its start. If no other
    /// node's server is known now, the file keeps the last one, as there is no better choice.
    pub(crate) async fn update_resolv_conf(
        &self,
        alloc: AllocId,
        attempt: u32,
        stack: &StackName,
        options: &[ContainerOption],
    ) {
        let names = self.resolvers.conf_for_running_container(alloc, stack, options);
        let (Some(names), dir) = (names, self.dirs.container_attempt(alloc, attempt)) else { return };
        let write = move || match dir.join(mounts::RESOLV_FILE).exists()
            && !is_changed_by_container(&dir)?
            && is_better(&dir, &names)
        {
            true => write_and_remember(&dir, &names.to_string()),
            false => Ok(()),
        };
        if let Err(error) = blocking(write).await {
            tracing::warn!(%alloc, %error, "cannot update the name servers in resolv.conf");
        }
    }

    /// Removes the files of an allocation whose containers have exited.
    pub(crate) async fn forget(&self, alloc: AllocId) {
        let dirs = self.dirs.clone();
        if let Err(error) = blocking(move || saved::forget(&dirs, alloc).and_then(|()| dirs.forget(alloc))).await {
            tracing::warn!(%alloc, %error, "its files could not be removed");
        }
    }
}

fn write_and_remember(dir: &Path, text: &str) -> io::Result<()> {
    mounts::write(dir, text)?;
    fs::write(dir.join(LAST_WRITTEN), text)
}

/// True unless `names` would take the second server from a file whose first one stays.
fn is_better(dir: &Path, names: &ResolvConf) -> bool {
    let servers = resolv_conf::servers(&names.to_string());
    let written = resolv_conf::servers(&fs::read_to_string(dir.join(mounts::RESOLV_FILE)).unwrap_or_default());
    servers.len() >= written.len() || servers.first() != written.first()
}

fn is_changed_by_container(dir: &Path) -> io::Result<bool> {
    // An older agent kept no copy, and mounted the file read-only.
    let Ok(written) = fs::read(dir.join(LAST_WRITTEN)) else { return Ok(false) };
    // Limit the read: the file is padded with blanks, and the container can make it any length.
    let mut current = Vec::new();
    File::open(dir.join(mounts::RESOLV_FILE))?.take(written.len() as u64 + 4_096).read_to_end(&mut current)?;
    Ok(current.trim_ascii_end() != written.trim_ascii_end())
}

/// A read-only bind mount of one of the agent's files. Unlike the older `Binds` syntax, it fails if the engine cannot
/// see the file.
pub(crate) fn bind_file(file: &Path, target: &str) -> Mount {
    Mount {
        typ: Some(MountType::BIND),
        source: Some(file.display().to_string()),
        target: Some(target.to_owned()),
        read_only: Some(true),
        ..Mount::default()
    }
}

/// Sets the SELinux label that lets containers read the file, if the host has SELinux.
pub(crate) fn set_selinux_label(file: &Path) -> io::Result<()> {
    if !Path::new("/sys/fs/selinux/enforce").exists() {
        return Ok(());
    }
    let file = File::open(file)?;
    let label = SELINUX_LABEL.to_bytes_with_nul();
    let name = c"security.selinux".as_ptr();
    let value = label.as_ptr().cast();
    // SAFETY: the file is open, the name ends in a zero byte, and the value has the given length.
    Errno::result(unsafe { libc::fsetxattr(file.as_raw_fd(), name, value, label.len(), 0) })?;
    Ok(())
}
