//! Why a container failed, and what is no failure of it.

use dunlin_core::face::Exit;

use crate::host::{Host, image};

#[tokio::test]
async fn container_over_its_memory_limit_ends_out_of_memory() {
    let Some(image) = image("container_over_its_memory_limit_ends_out_of_memory", &[]) else { return };
    let mut host = Host::new().await;
    // The shell ends a little after its child: an engine may miss the kernel's event if both come at once.
    let mut spec = host.spec(1, &image.name, "(x=0123456789abcdef; while :; do x=$x$x; done); c=$?; sleep 1; exit $c");
    spec.limits.memory_bytes = 16 << 20;
    host.run(spec).await;
    assert_eq!(host.exit(1).await, Exit::OutOfMemory);
}
