//! Applies the answers to the inquiries of [`images::found`](crate::images::found) to a deploy.

use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::model::Workload;

use super::{Decided, Note};
use crate::images::found::Inquiry;
use crate::images::{Resolved, WRITTEN_LABEL, digest, pin};
use crate::revisions::renew_dependents;

/// Gives the services the images that their homes have reported, and adds a note for each that is not the registry's.
pub fn keep_images(decided: &mut Decided, answers: Vec<(Inquiry, Option<Resolved>)>) {
    for (Inquiry { service, image, home_name: node, .. }, answer) in answers {
        let Some(spec) = decided.services.get_mut(&service).map(|service| &mut service.spec) else { continue };
        // Without a digest, the home runs its own image anyway.
        let Some(of_registry) = digest(spec).map(ToString::to_string) else { continue };
        let note = match answer {
            Some(Resolved::Digest(local)) if local == of_registry => continue,
            Some(Resolved::Digest(local)) => {
                pin(spec, &image, &local);
                Note::ImageKept { image, node }
            }
            // No registry has the home's image, so only the tag leads to it.
            Some(Resolved::Built) => {
                spec.labels.remove(WRITTEN_LABEL);
                if let Workload::Docker(container) = &mut spec.workload {
                    container.image.clone_from(&image);
                }
                Note::ImageKept { image, node }
            }
            Some(Resolved::Failed { .. }) | None => Note::ImageNotKept { image, node },
        };
        if !decided.notes.contains(&note) {
            decided.notes.push(note);
        }
    }
    renew_dependents(&mut decided.services);
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::id::NodeId;

    use super::*;
    use crate::images::tests::{name, service};

    /// The image of `web`, the notes and the warnings, if the registry has `sha256:18` and the home gives this answer.
    fn keep(answer: Option<Resolved>) -> (String, Vec<String>, Vec<String>) {
        let mut web = service("app");
        pin(&mut web.spec, "app", "sha256:18");
        let services = [(name("web"), web)].into();
        let mut decided = Decided { services, homes: Vec::new(), detached: Vec::new(), notes: Vec::new() };
        let inquiry =
            Inquiry { service: name("web"), image: "app".into(), home: NodeId([1; 16]), home_name: "oslo".into() };
        keep_images(&mut decided, Vec::from([(inquiry, answer)]));
        let image = decided.services[&name("web")].spec.workload.image().expect("a container").image.clone();
        (image, decided.remarks().collect(), decided.warnings().collect())
    }

    #[test]
    fn older_image_of_the_home_is_kept_with_a_note() {
        let (image, notes, _) = keep(Some(Resolved::Digest("sha256:16".into())));
        assert_eq!(image, "app:latest@sha256:16");
        assert!(notes.concat().contains("`--pull always` updates it"), "{notes:?}");
    }

    #[test]
    fn current_image_of_the_home_needs_no_note() {
        let kept = keep(Some(Resolved::Digest("sha256:18".into())));
        assert_eq!(kept, ("app:latest@sha256:18".into(), Vec::new(), Vec::new()));
    }

    #[test]
    fn image_that_no_registry_has_runs_by_its_tag() {
        assert_eq!(keep(Some(Resolved::Built)).0, "app");
    }

    #[test]
    fn silent_home_causes_a_warning() {
        let (_, _, warnings) = keep(None);
        assert!(warnings.concat().contains("may migrate the data"), "{warnings:?}");
    }
}
