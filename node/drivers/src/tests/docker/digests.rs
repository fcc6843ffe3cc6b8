//! Tests the digests of tags, and retention tags.

use std::assert_matches;
use std::collections::BTreeSet;

use dunlin_core::contract::{Exit, StartFailure};
use dunlin_core::images::release::{Worth, Worths};
use dunlin_core::images::{LocalImage, Lookup, Resolved};
use dunlin_gossip::id::ClusterId;
use dunlin_gossip::model::{ContainerOption, Workload};
use dunlin_test_host::engine::docker;

use super::host::{Host, image};
use super::registry::Registry;

async fn resolve(host: &Host, image: &str, local: LocalImage) -> Resolved {
    host.drivers.resolve_image(&Lookup { image: image.to_owned(), local }).await
}

fn tags(repository: &str) -> Vec<String> {
    let listed = docker(&["images", "--format", "{{.Tag}}", repository]).unwrap();
    listed.lines().map(str::to_owned).collect::<BTreeSet<_>>().into_iter().collect()
}

#[tokio::test]
async fn imported_image_and_closed_registry_have_no_digest() {
    let Some(image) = image("imported_image_and_closed_registry_have_no_digest", &[]) else { return };
    let host = Host::new().await;
    assert_eq!(resolve(&host, &image.name, LocalImage::IfBuilt).await, Resolved::Built);
    let closed = resolve(&host, "127.0.0.1:9/dunlin-test/none:1", LocalImage::Ignored).await;
    assert_matches!(&closed, Resolved::Failed { reason, is_absent: false, .. } if reason.contains("refused"));
}

#[tokio::test]
async fn image_pulled_by_digest_has_a_tag_until_no_revision_names_it() {
    let Some(_engine) = image("image_pulled_by_digest_has_a_tag_until_no_revision_names_it", &[]) else { return };
    let registry = Registry::serve();
    let first = Host::new().await;
    // Use a separate cluster, so that the release touches no tag of a concurrent test.
    let mut host = first.neighbour(ClusterId([0xd1; 16]), first.node()).await;
    host.adopted().await;
    let repository = format!("{}/dunlin-test/pinned", registry.address);
    let Resolved::Digest(digest) = resolve(&host, &format!("{repository}:1"), LocalImage::Ignored).await else {
        panic!("the registry has that tag");
    };
    let pinned = format!("{repository}:1@{digest}");
    host.run(host.spec(1, &pinned, "exit 0")).await;
    assert_eq!(host.exit(1).await, Exit::Code(0));
    host.forget();
    host.no_containers().await;
    let keeping = format!("1-{}-dunlind1d1", &digest[7..19]);
    assert_eq!(tags(&repository), ["1", &keeping]);
    let local = resolve(&host, &format!("{repository}:1"), LocalImage::Preferred).await;
    assert_eq!(local, Resolved::Digest(digest));

    host.drivers.release_images(async { Some([(pinned, Worth::Needed)].into()) }, 0).await;
    assert_eq!(tags(&repository), ["1", &keeping]);
    docker(&["tag", &format!("{repository}:1"), &format!("{repository}:mine")]).unwrap();
    host.drivers.release_images(async { Some(Worths::new()) }, 0).await;
    assert_eq!(tags(&repository), ["1", "mine"]);
    docker(&["rmi", &format!("{repository}:1"), &format!("{repository}:mine")]).unwrap();
}

#[tokio::test]
async fn policy_never_refuses_an_image_that_the_registry_has() {
    let Some(_engine) = image("policy_never_refuses_an_image_that_the_registry_has", &[]) else { return };
    let registry = Registry::serve();
    let mut host = Host::new().await;
    let mut spec = host.spec(1, &format!("{}/dunlin-test/never:1", registry.address), "exit 0");
    if let Workload::Docker(image) = &mut spec.workload {
        image.options.push(ContainerOption::NeverPull);
    }
    host.start(spec);
    let failure = host.failure().await;
    assert_matches!(&failure, StartFailure::Other(output) if output.contains("pull_policy forbids"));
}
