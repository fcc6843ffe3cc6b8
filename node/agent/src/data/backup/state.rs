//! Opens the sealed values and gathers the images for a backup, and gives them back to a cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;

use dunlin_core::contract::Rejection;
use dunlin_core::contract::settings::{Encoded, Setting};
use dunlin_core::data::backup::state::ClusterState;
use dunlin_core::images::stored::StoredImage;
use dunlin_core::images::uploads::PushTimes;
use dunlin_core::text::register_text;
use dunlin_data::Target;
use dunlin_gossip::model::{AccessSettings, Sealed};
use dunlin_images::Digest;

use super::{Backups, Failure, Opened};
use crate::access::KEY_CONTEXT;
use crate::http::sealing::{credential_context, key_context};
use crate::images::parse_digest;
use crate::run::Agent;
use crate::{notify, registries, secrets};

/// Replaces the sealed field of a setting, if it has one. `convert` gets the field's context.
fn convert_sealed(setting: &mut Setting, convert: impl Fn(&[u8], &Sealed) -> Option<Sealed>) -> Option<()> {
    let (context, field) = match setting {
        Setting::Secret(key, Encoded(secret)) => (secrets::context(key), &mut secret.value),
        Setting::Notify(name, Encoded(target)) => (notify::context(name), &mut target.url),
        Setting::Credential(_, Encoded(credential)) => {
            (credential_context(&credential.purpose), &mut credential.secret)
        }
        Setting::Certificate(key, Encoded(certificate)) => (key_context(key), &mut certificate.key),
        Setting::Access(settings) => (KEY_CONTEXT.to_vec(), &mut settings.key),
        Setting::Login(host, Encoded(login)) => {
            let converted = convert(&registries::context(host, &login.username), &registries::password_of(login))?;
            login.authority = converted.authority;
            login.sealed = converted.bytes;
            return Some(());
        }
        Setting::Routes(_)
        | Setting::Address(..)
        | Setting::Protection(..)
        | Setting::HostName(..)
        | Setting::PublicName(_)
        | Setting::User(_) => return Some(()),
    };
    *field = convert(&context, field)?;
    Some(())
}

pub(super) fn describe_setting(setting: &Setting) -> String {
    if let Setting::User(user) = setting {
        return format!("user {} ({})", user.name, user.grant.role.as_str());
    }
    if let Setting::PublicName(zone) = setting {
        return format!("public name {}", zone.name);
    }
    register_text(&setting.to_record().0)
}

impl Agent {
    /// Returns the cluster's records with their plain values, and a sentence for each that this node cannot open.
    pub(super) fn capture_state(&self) -> (ClusterState, Vec<String>) {
        let mut state = ClusterState::capture(&self.node);
        let open = |context: &[u8], sealed: &Sealed| {
            Some(Sealed { authority: 0, bytes: self.keyring.open_bytes(context, sealed)? })
        };
        let locked = state.settings.extract_if(.., |setting| convert_sealed(setting, open).is_none());
        let mut faults: Vec<String> =
            locked.map(|it| format!("{}: it is encrypted under another CA", describe_setting(&it))).collect();
        if let Some(Encoded(access)) = state.access.take() {
            match open(KEY_CONTEXT, &access.key) {
                Some(key) => state.access = Some(Encoded(AccessSettings { key, ..access })),
                None if access.is_on => faults.push("the key of access: it is encrypted under another CA".to_owned()),
                None => {}
            }
        }
        (state, faults)
    }

    /// Seals the plain value of a setting from a backup.
    pub(super) fn seal_setting(&self, mut setting: Setting) -> Result<Setting, Failure> {
        let seal = |context: &[u8], plain: &Sealed| self.keyring.seal_bytes(context, &plain.bytes);
        convert_sealed(&mut setting, seal).map(|()| setting).ok_or_else(|| Failure("its value is invalid".to_owned()))
    }
}

fn parse_reference(reference: &str) -> Result<(String, Digest), Failure> {
    let parsed = StoredImage::parse(reference).and_then(|image| Some((image.name, Digest::parse(&image.digest)?)));
    parsed.ok_or_else(|| Failure("its reference is invalid".to_owned()))
}

pub(super) fn name_image(reference: &str) -> String {
    StoredImage::parse(reference).map_or_else(|| reference.to_owned(), |image| image.name)
}

impl Backups {
    /// Fetches the images of a backup into this node's store, and returns the files of their blobs. An image that no
    /// live node has becomes a fault.
    pub(super) async fn gather_images(
        &self,
        state: &mut ClusterState,
        faults: &mut Vec<String>,
    ) -> BTreeMap<String, PathBuf> {
        let mut all = BTreeMap::new();
        for reference in std::mem::take(&mut state.images).into_keys() {
            match self.fetch_image(&reference).await {
                Ok(files) => {
                    state.images.insert(reference, files.keys().cloned().collect());
                    all.extend(files);
                }
                Err(why) => faults.push(format!("image {}: {why}", name_image(&reference))),
            }
        }
        all
    }

    async fn fetch_image(&self, reference: &str) -> Result<BTreeMap<String, PathBuf>, Failure> {
        let (name, digest) = parse_reference(reference)?;
        self.images.fetch(&name, &digest, PushTimes::default()).await?;
        Ok(self.images.on_disk(move |store| store.list_files(&digest)).await.map_err(Rejection::from)?)
    }

    /// Makes the next run fetch an intact copy of each image that is damaged on this node.
    pub(super) async fn drop_damaged_images(&self, state: &ClusterState) {
        for (_, digest) in state.images.keys().flat_map(|reference| parse_reference(reference)) {
            self.images.drop_if_damaged(&digest).await;
        }
    }

    /// Puts an image of a backup into the stores, unless a node has it.
    pub(super) async fn restore_image(
        &self,
        target: &Opened,
        backup: &str,
        reference: &str,
        blobs: Option<&Vec<String>>,
    ) -> Result<(), Failure> {
        let (name, digest) = parse_reference(reference)?;
        let uploads = self.images.list_uploads().await?.remove(&name).unwrap_or_default();
        if uploads.contains_key(digest.as_str()) {
            return Ok(());
        }
        let blobs = blobs.cloned().ok_or_else(|| Failure("the backup lacks it".to_owned()))?;
        let store = self.images.disk.clone();
        let backup = backup.to_owned();
        let download = move |target: &Target| {
            let archive = target.open_backup(&backup)?;
            for hash in blobs {
                let digest = parse_digest(&format!("sha256:{hash}")).map_err(Rejection::from)?;
                if store.reuse(&digest).is_none() {
                    let mut writer = store.create_blob(0)?;
                    archive.read_blob(&hash, |piece| writer.append(piece).map_err(Failure::from))?;
                    writer.commit(Some(&digest))?;
                }
            }
            Ok::<_, Failure>(())
        };
        target.run(download).await?;
        // An image that was pushed under this name since stays the current one.
        if uploads.is_empty() {
            self.images.publish(&name, &digest, false).await?;
        } else {
            self.images.add(&name, &digest, PushTimes::default()).await.map_err(Rejection::from)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dunlin_core::data::backup::summary::Summary;
    use serde::Serialize;
    use serde::de::DeserializeOwned;
    use serde_json::Value;

    use super::*;

    fn assert_reads_whole<T: Serialize + DeserializeOwned>(json: &str) {
        let read: T = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_value(read).unwrap(), serde_json::from_str::<Value>(json).unwrap());
    }

    /// A real cluster has written these files. Later versions must read them.
    #[test]
    fn first_format_of_a_backup_is_read_whole() {
        assert_reads_whole::<Summary>(include_str!("fixtures/summary.json"));
        assert_reads_whole::<ClusterState>(include_str!("fixtures/cluster.json"));
    }
}
