//! Has a standby fetch the images of its services, and asks hosts which images they have.

use std::collections::BTreeMap;

use dunlin_core::contract::{CopyReport, Input, Preparation, Readiness};
use dunlin_gossip::id::NodeId;
use dunlin_peer::PeerError;

use super::peers::{FETCH_IMAGES, INSPECT_IMAGES};
use super::{Copier, Peer};

impl Copier {
    /// Carries out [`CopyCommand::Prepare`](dunlin_core::contract::CopyCommand::Prepare).
    pub(super) async fn prepare(self, peer: Peer, request: Preparation) {
        let lack = self.find_lack(&peer, request.paths.clone()).await;
        let readiness = match &lack {
            Ok(None) => self.fetch_images(peer.id, &request.images).await.map_err(|error| peer.judge(error)),
            Ok(Some(why)) => Ok(Readiness::Lacks(why.clone())),
            Err(failure) => Err(failure.clone()),
        };
        match readiness {
            Ok(readiness) => self.report(Input::Copy(Box::new(CopyReport::Prepared(request.clone(), readiness)))).await,
            Err(why) => return tracing::debug!(group = %request.group, %why, "a node has not said whether it is ready"),
        }

        // The answer has not waited for these, but an operator may start a service or add the missing path.
        let mut others = request.optional_images;
        if request.is_standby && lack != Ok(None) {
            others.extend(request.images);
        }
        if !others.is_empty() {
            let _is_optional = FETCH_IMAGES.ask(&self.net, peer.id, &others).await;
        }
    }

    async fn fetch_images(&self, node: NodeId, images: &BTreeMap<String, bool>) -> Result<Readiness, PeerError> {
        Ok(match FETCH_IMAGES.ask(&self.net, node, images).await? {
            Ok(true) => {
                let present = INSPECT_IMAGES.ask(&self.net, node, &images.keys().cloned().collect()).await?;
                present.map_or(Readiness::Fetching, Readiness::Ready)
            }
            Ok(false) => Readiness::Fetching,
            Err(why) => Readiness::Lacks(why.to_string()),
        })
    }
}
