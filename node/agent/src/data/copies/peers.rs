//! The requests between nodes about copies of data.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_core::contract::MoveFailure;
use dunlin_core::data::updates::CUT_PATIENCE;
use dunlin_core::query::MoveProgress;
use dunlin_data::Point;
use dunlin_gossip::model::{GroupId, MoveId, UpdateId, VolumeName};
use dunlin_peer::{Endpoint, Query};

use super::history::{HeldCopy, HistoryChange};

/// The most bytes of an offer or an answer.
pub(super) const MAX_MESSAGE: u64 = 4 << 20;
/// The time for a request that reads all data of a group.
const READ_ALL: Duration = Duration::from_secs(24 * 3_600);

/// Once the peer accepts, the [`Offer`](dunlin_drivers::Offer) follows as one line of JSON. The peer answers with one
/// line, a `Result`. The messages of [`dunlin_data`] follow.
pub(crate) const RECEIVE: Endpoint<()> = Endpoint::new("receive-data").transfer_if(|()| true);
/// Once the peer accepts, a [`PointId`](dunlin_gossip::model::PointId) and the wanted volumes follow as one line of
/// JSON. The peer sends them in the messages of [`dunlin_data`].
pub(crate) const SEND_POINT: Endpoint<()> = Endpoint::new("send-point").transfer_if(|()| true);
/// Asks the home of a volume about the files that a move has brought. The messages of [`dunlin_data`] follow.
pub(crate) const DESCRIBE_MOVED: Endpoint<VolumeName> = Endpoint::new("describe-moved");
/// Has the peer fetch images. The answer is true once it has them all.
pub(crate) const FETCH_IMAGES: Query<BTreeMap<String, bool>, Result<bool, MoveFailure>> =
    Query::new("fetch-images", MAX_MESSAGE, Duration::from_secs(60));
/// Asks which of these images the peer's engine has, and for their architectures. None if the engine does not answer.
pub(crate) const INSPECT_IMAGES: Query<BTreeSet<String>, Option<BTreeMap<String, String>>> =
    Query::new("inspect-images", MAX_MESSAGE, Duration::from_secs(30));
/// Asks which of these paths the peer's host lacks.
pub(crate) const MISSING_PATHS: Query<BTreeSet<String>, BTreeSet<String>> =
    Query::new("missing-paths", MAX_MESSAGE, Duration::from_secs(10));
/// Names paths with their mount points, and asks for a mount point that is bare on the peer's host.
pub(crate) const BARE_MOUNT_POINT: Query<BTreeMap<String, String>, Option<String>> =
    Query::new("bare-mount-point", MAX_MESSAGE, Duration::from_secs(10));
/// Asks for the peer's progress with a move.
pub(crate) const PROGRESS: Query<MoveId, Option<MoveProgress>> =
    Query::new("move-progress", MAX_MESSAGE, Duration::from_secs(2));
/// Asks which copies and points the peer has of a volume, or of all.
pub(crate) const COPIES: Query<Option<VolumeName>, Vec<HeldCopy>> =
    Query::new("copies", MAX_MESSAGE, Duration::from_secs(5));
/// Has the peer change the history of a group. The answer has the points that it has saved or deleted.
pub(crate) const CHANGE_HISTORY: Query<(GroupId, HistoryChange), Result<Vec<Point>, MoveFailure>> =
    Query::new("change-history", MAX_MESSAGE, READ_ALL);
/// Has a standby save its last cut as the point from before an update. It answers once that cut is reserved.
pub(crate) const SAVE_BEFORE: Query<(GroupId, UpdateId), Result<(), MoveFailure>> =
    Query::new("save-before-update", MAX_MESSAGE, CUT_PATIENCE);
/// Has a home make a cut of a group soon.
pub(crate) const HASTEN_CUT: Query<GroupId, ()> = Query::new("hasten-cut", MAX_MESSAGE, Duration::from_secs(2));
/// Has a home compare a group with its copy. The answer has the first difference, if there is one.
pub(crate) const CHECK: Query<GroupId, Result<Option<String>, MoveFailure>> =
    Query::new("check-copy", MAX_MESSAGE, READ_ALL);
