//! Compares an image of the local engine with the revisions of a stack, so that a deploy ships only what is new.

use dunlin_api::ListRollouts;
use dunlin_core::images::Reference;
use dunlin_core::images::stored::store_name;
use dunlin_core::images::uploads::is_upload_of;
use dunlin_core::query::RolloutRow;

use super::engine::{self, RunningReplica};
use crate::client::Client;
use crate::failure::Failure;

/// The services of a stack that run an image of one name.
#[derive(Debug, Default)]
pub(in crate::command) struct Usage(Vec<User>);

#[derive(Debug)]
struct User {
    /// `STACK/SERVICE`.
    service: String,
    /// The digest that it runs. None if each node runs the image that it has under the tag.
    digest: Option<String>,
    /// The digests of all its known revisions.
    known: Vec<String>,
    /// True if the local engine has got its image since the service was last deployed or rolled back.
    is_outdated: bool,
}

impl Usage {
    pub(in crate::command) fn fetch(client: &Client, stack: &str, image: &str) -> Result<Self, Failure> {
        let rows = client.get(ListRollouts)?;
        let Ok(local) = engine::inspect(image) else { return Ok(Self::new(&rows, stack, image, None)) };
        let usage = Self::new(&rows, stack, image, local.changed_ms);

        // The engine has one time for all tags of an image. A second tag, or a build from the cache, renews it.
        if usage.has_older_image()
            && engine::list_running_replicas().is_ok_and(|replicas| usage.runs_only(&local.body.id, &replicas))
        {
            return Ok(Self::new(&rows, stack, image, local.created_ms));
        }
        Ok(usage)
    }

    /// True if some of the replicas belong to these services, and all of those run the image with this id.
    fn runs_only(&self, image_id: &str, replicas: &[RunningReplica]) -> bool {
        let mut own =
            replicas.iter().filter(|replica| self.0.iter().any(|user| user.service == replica.service)).peekable();
        own.peek().is_some() && own.all(|replica| replica.image_id == image_id)
    }

    fn new(rows: &[RolloutRow], stack: &str, image: &str, changed_ms: Option<u64>) -> Self {
        let Ok(wanted) = store_name(image) else { return Self::default() };
        let mut users = Vec::new();
        for row in rows.iter().filter(|row| row.service.split('/').next() == Some(stack)) {
            let Some(current) = row.revisions.iter().find(|it| it.revision == row.revision) else { continue };
            if store_name(&current.workload).is_ok_and(|name| is_upload_of(&name, &wanted)) {
                // An automatic rollback writes no record, so only the failures have its time.
                let failures = row.failures.iter().filter(|_| row.asked != row.revision);
                let since_ms = failures.map(|failure| failure.at_ms).fold(current.at_ms, u64::max);
                users.push(User {
                    service: row.service.clone(),
                    digest: current.digest.clone(),
                    known: row.revisions.iter().filter_map(|it| it.digest.clone()).collect(),
                    is_outdated: changed_ms.is_none_or(|changed_ms| changed_ms > since_ms),
                });
            }
        }
        Self(users)
    }

    /// True if a service runs an image of this name, from anywhere.
    pub(in crate::command) fn is_deployed(&self) -> bool {
        !self.0.is_empty()
    }

    /// True if a service runs the local image by its tag, and none an older one. A push would replace its containers,
    /// and change nothing in them.
    pub(super) fn runs_by_tag(&self) -> bool {
        self.0.iter().any(|user| user.digest.is_none()) && !self.has_older_image()
    }

    /// True if a service runs one of these digests.
    pub(super) fn runs_any(&self, digests: &[String]) -> bool {
        self.0.iter().any(|user| user.digest.as_ref().is_some_and(|digest| digests.contains(digest)))
    }

    /// True if a service runs an image from before the local one was made.
    pub(super) fn has_older_image(&self) -> bool {
        self.0.iter().any(|user| user.is_outdated)
    }

    /// True if a service has run this upload of the local image and has left it, as in a rollback.
    pub(in crate::command) fn has_left(&self, upload: &str) -> bool {
        let Some(digest) = Reference::parse(upload).digest else { return false };
        let has_run = |user: &User| user.known.iter().any(|known| known == digest);
        self.0.iter().any(|user| !user.is_outdated && user.digest.as_deref() != Some(digest) && has_run(user))
    }
}

#[cfg(test)]
mod tests {
    use dunlin_core::query::{FailureRow, RevisionRow};

    use super::*;

    /// The use of a local image `app` from `changed_ms`, by a service that has run the first of these digests since 10.
    fn find_usage(digests: &[Option<&str>], changed_ms: u64) -> Usage {
        Usage::new(&[make_row(digests)], "shop", "app", Some(changed_ms))
    }

    fn make_row(digests: &[Option<&str>]) -> RolloutRow {
        let describe = |(index, digest): (usize, &Option<&str>)| RevisionRow {
            revision: index.to_string(),
            at_ms: 10,
            workload: "app:latest".to_owned(),
            digest: digest.map(str::to_owned),
            ..RevisionRow::default()
        };
        let revisions = digests.iter().enumerate().map(describe).collect();
        RolloutRow { service: "shop/web".into(), revision: "0".into(), revisions, ..RolloutRow::default() }
    }

    #[test]
    fn upload_that_was_tagged_before_its_automatic_rollback_counts_as_left() {
        let failures = vec![FailureRow { at_ms: 20, ..FailureRow::default() }];
        let rows = [RolloutRow { asked: "1".into(), failures, ..make_row(&[Some("sha256:01"), Some("sha256:02")]) }];
        let has_left = |at| Usage::new(&rows, "shop", "app", Some(at)).has_left("dunlin.invalid/app:latest@sha256:02");
        assert!(has_left(15));
        assert!(!has_left(25));
    }

    #[test]
    fn image_counts_as_running_only_if_each_local_replica_of_its_services_has_it() {
        let runs_only = |replicas: &[(&str, &str)]| {
            let replicas: Vec<RunningReplica> = replicas
                .iter()
                .map(|&(service, id)| RunningReplica { service: service.to_owned(), image_id: id.to_owned() })
                .collect();
            find_usage(&[None], 15).runs_only("local", &replicas)
        };
        assert!(runs_only(&[("shop/web", "local"), ("shop/db", "other")]));
        assert!(!runs_only(&[("shop/web", "local"), ("shop/web", "other")]));
        assert!(!runs_only(&[("shop/db", "local")]));
    }

    #[test]
    fn image_runs_by_its_tag_until_it_is_built_again() {
        assert!(find_usage(&[None], 5).runs_by_tag());
        assert!(!find_usage(&[None], 15).runs_by_tag());
        assert!(find_usage(&[None], 15).has_older_image());
        assert!(!find_usage(&[Some("sha256:01")], 5).runs_by_tag());
    }

    #[test]
    fn upload_that_was_rolled_back_counts_as_left_until_it_is_tagged_again() {
        let digests = [Some("sha256:01"), Some("sha256:02")];
        assert!(find_usage(&digests, 5).has_left("dunlin.invalid/app:latest@sha256:02"));
        assert!(!find_usage(&digests, 15).has_left("dunlin.invalid/app:latest@sha256:02"));
        assert!(!find_usage(&digests, 5).has_left("dunlin.invalid/app:latest@sha256:01"));
        assert!(!find_usage(&digests, 5).has_left("dunlin.invalid/app:latest@sha256:03"));
    }
}
