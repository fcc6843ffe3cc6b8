//! The requests of other agents that this agent answers. Each subsystem declares its endpoints and has their handlers.

use std::future::ready;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use dunlin_core::contract::{Ack, Request};
use dunlin_gossip::model::Requester;
use dunlin_host::clock;
use dunlin_peer::Router;

use super::exec_events::ExecRequest;
use super::{Agent, samples};
use crate::data::copies::{host_paths, peers as copies, rollbacks};
use crate::data::originals::publish;
use crate::data::{backup, survey};
use crate::http::requests;
use crate::identity::separate;
use crate::{docker, engines, images, relay, upgrade};

/// A closure runs within a turn of the loop, and its future on a task of its own.
pub(super) static ROUTER: LazyLock<Router<Agent>> = LazyLock::new(|| {
    let mut router = Router::<Agent>::default();
    router.serve(&relay::LOGS, |agent, logs, incoming| {
        relay::serve_logs(Arc::clone(&agent.drivers), logs.into(), false, incoming)
    });
    router.serve(&relay::TIMED_LOGS, |agent, logs, incoming| {
        relay::serve_logs(Arc::clone(&agent.drivers), logs, true, incoming)
    });
    router.serve(&relay::EXEC, |agent, exec, incoming| {
        if let Some(request) = ExecRequest::new(&exec.command, Requester::new(&exec.by), incoming.peer) {
            let _is_gone = agent.log_exec(&request);
        }
        relay::serve_exec(Arc::clone(&agent.drivers), exec.command, incoming)
    });
    router.serve(&relay::REMOVE_VOLUME, |agent, removal, incoming| {
        relay::serve_volume_removal(Arc::clone(&agent.drivers), removal, incoming)
    });
    router.serve(&relay::LEAVE, |agent, (), incoming| {
        // Nobody waits for the reply, so the timeout has no effect.
        agent.request_unattended(Request::RemoveNode {
            node: incoming.peer,
            ack: Ack::Nodes(1),
            timeout: Duration::ZERO,
        });
        async { incoming.accept().await.map(drop) }
    });
    router.answer(&separate::JOIN_TOKEN, |agent, ()| agent.create_token_for_copy());
    router.serve(&crate::exposure::OUTSIDE_ADDRESS.endpoint, |agent, nonce, incoming| {
        agent.serve_outside_address(nonce, incoming)
    });
    router.serve(&crate::public_zone::visits::VISIT.endpoint, |agent, request, incoming| {
        let visit = agent.visit_peer(incoming.peer, request);
        async move { incoming.accept().await?.write_json(&visit.await).await }
    });
    router.answer(&relay::ROUND_TRIPS, |agent, ()| ready(relay::encode_own_trips(&agent.net)));
    router.answer(&samples::USAGE, |agent, ()| ready(agent.samples.rows(clock::wall())));
    router.answer(&crate::usage::HISTORY, |agent, question| ready(agent.usage.answer(agent.me, &question)));
    router.answer(&crate::access::LISTENER, |agent, ()| ready(agent.listener.clone()));
    router.serve(&survey::SURVEY, |agent, (), incoming| survey::serve(Arc::clone(&agent.drivers), incoming));
    router.answer(&engines::ENGINE, |agent, inquiry| {
        let drivers = Arc::clone(&agent.drivers);
        async move { drivers.report_on_engine(&inquiry).await }
    });
    router.answer(&images::peers::RESOLVE_IMAGE, |agent, lookup| {
        let drivers = Arc::clone(&agent.drivers);
        async move { Some(drivers.resolve_image(&lookup).await) }
    });
    router.serve(&images::peers::IMAGES, |agent, request, incoming| {
        Arc::clone(&agent.images).serve(Arc::clone(&agent.drivers), request, incoming)
    });
    router.serve(&upgrade::peers::UPGRADE, |agent, request, incoming| {
        Arc::clone(&agent.upgrader).serve(request, incoming)
    });
    router.answer(&docker::peers::DETAILS, |agent, allocs| docker::peers::inspect(Arc::clone(&agent.drivers), allocs));
    router.serve(&docker::peers::OUTPUT, |agent, request, incoming| {
        docker::peers::serve_output(Arc::clone(&agent.drivers), request, incoming)
    });
    router.serve(&copies::RECEIVE, |agent, (), incoming| agent.copier().serve_receive(incoming));
    router.serve(&copies::SEND_POINT, |agent, (), incoming| agent.copier().serve_point(incoming));
    router.serve(&copies::DESCRIBE_MOVED, |agent, name, incoming| agent.copier().serve_moved(name, incoming));
    router.answer(&copies::COPIES, |agent, volume| {
        let copier = agent.copier();
        async move { copier.describe_copies(volume).await }
    });
    router.answer(&copies::CHANGE_HISTORY, |agent, (group, change)| {
        let copier = agent.copier();
        async move { copier.change_history(group, change).await }
    });
    router.answer(&copies::SAVE_BEFORE, |agent, (group, update)| {
        let copier = agent.copier();
        async move { copier.begin_save(group, update).await }
    });
    router.answer(&copies::CHECK, |agent, group| {
        let copier = agent.copier();
        async move { copier.check(group).await }
    });
    router.answer(&rollbacks::CHECK_RESTORES, |agent, (stack, restores)| {
        let copier = agent.copier();
        async move { copier.check_restores(&stack, restores).await }
    });
    router.answer(&rollbacks::MEASURE_POINT, |agent, restore| {
        let copier = agent.copier();
        async move { copier.measure_point(restore).await }
    });
    router.answer(&copies::FETCH_IMAGES, |agent, images| {
        let drivers = Arc::clone(&agent.drivers);
        async move { drivers.fetch_images(&images).await }
    });
    router.answer(&copies::INSPECT_IMAGES, |agent, images| {
        let drivers = Arc::clone(&agent.drivers);
        async move { drivers.inspect_images(&images).await }
    });
    router.answer(&copies::HASTEN_CUT, |agent, group| {
        agent.hasten_cut(group);
        ready(())
    });
    router.answer(&survey::PATH_CONTENT, |_, path| survey::read_content(path));
    router.answer(&publish::PUBLISH, |agent, paths| agent.publisher().publish_now(paths));
    router.answer(&survey::DATABASES, |agent, paths| agent.copier().select_stranded(paths));
    router.answer(&copies::MISSING_PATHS, |_, paths| host_paths::list_missing(paths));
    router.answer(&copies::BARE_MOUNT_POINT, |_, mount_points| host_paths::find_bare_mount_point(mount_points));
    router.answer(&copies::PROGRESS, |agent, id| ready(agent.move_progress(id)));
    router.answer(&requests::ACCESS_LOG, |agent, lines| requests::read_own(agent.network.http_folder(), lines));
    router.serve(&backup::peers::BACKUP, |agent, (), incoming| agent.backups().serve(incoming));
    router.serve(&backup::folder::FOLDER, |_, (), incoming| backup::folder::serve(incoming));
    router
});

/// Golden bytes. Nodes of other releases send and expect them, so a released line never changes.
#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dunlin_images::Digest;
    use dunlin_peer::{Endpoint, Query};
    use serde::Serialize;
    use serde::de::DeserializeOwned;

    use super::*;

    /// Parses a header, and writes it again.
    fn rewrite<Q: Serialize + DeserializeOwned>(endpoint: &Endpoint<Q>, header: &str) -> String {
        endpoint.header(&endpoint.parse(header.as_bytes()).expect(header)).unwrap()
    }

    /// The names of the endpoints that have a golden header.
    #[derive(Default)]
    struct Golden(BTreeSet<String>);

    impl Golden {
        fn check<Q: Serialize + DeserializeOwned>(&mut self, endpoint: &Endpoint<Q>, header: &str) {
            let header = header.replace("DIGEST", Digest::of(b"").as_str());
            assert_eq!(rewrite(endpoint, &header), header);
            self.0.extend(header.split('"').nth(1).map(str::to_owned));
        }

        fn check_query<Q, A>(&mut self, query: &Query<Q, A>, header: &str, answer: &str)
        where
            Q: Serialize + DeserializeOwned,
            A: Serialize + DeserializeOwned,
        {
            self.check(&query.endpoint, header);
            assert_eq!(serde_json::to_string(&serde_json::from_str::<A>(answer).unwrap()).unwrap(), answer);
        }
    }

    #[test]
    fn every_endpoint_has_its_golden_bytes() {
        let mut golden = Golden::default();
        golden.check(&relay::LOGS, r#"{"logs":{"alloc":7,"follow":true,"tail":3}}"#);
        golden.check(&relay::LOGS, r#"{"logs":{"alloc":18446744073709551615,"follow":false,"tail":null}}"#);
        golden.check(&relay::REMOVE_VOLUME, r#"{"remove-volume":{"volume":"a"}}"#);
        let exec = concat!(
            r#"{"exec":{"by":"ann","command":{"allocation":"0f","command":["ls"],"environment":{},"#,
            r#""user":null,"working_dir":null,"terminal":{"columns":80,"rows":24}}}}"#,
        );
        golden.check(&relay::EXEC, exec);
        golden.check_query(
            &requests::ACCESS_LOG,
            r#"{"access-log":{"name":null,"after_us":1,"tail":2}}"#,
            concat!(
                r#"[{"at_us":1,"status":200,"duration_us":2,"bytes":3,"client":"a","method":"b","scheme":"c","#,
                r#""host":"d","path":"e","service":"f","replica":"g","fault":"h"}]"#
            ),
        );
        golden.check_query(&relay::ROUND_TRIPS, r#""round-trips""#, r#"{"1f1f1f1f1f1f1f1f1f1f1f1f1f1f1f1f":250}"#);

        golden.check(&relay::LEAVE, r#""leave""#);
        golden.check(&survey::SURVEY, r#""survey""#);
        let rows = r#"[{"allocation":"0f","cpu_milli":1,"memory_bytes":2,"at_ms":3}]"#;
        golden.check_query(&samples::USAGE, r#""usage""#, rows);
        let last = r#""last":{"at_ms":1,"cpu_milli":2,"memory_bytes":3,"disk_bytes":4}"#;
        let series =
            format!(r#"[{{"node_id":"0f","replica":"a/b.1",{last},"total":null,"load_milli":null,"day":[]}}]"#);
        golden.check_query(&crate::usage::HISTORY, r#"{"usage-history":{"service":"a/b","day":true}}"#, &series);
        golden.check_query(&crate::access::LISTENER, r#""api-listener""#, r#"[7,"in use"]"#);
        let lookup = r#"{"resolve-image":{"image":"redis:7","local":"if_built"}}"#;
        golden.check_query(&images::peers::RESOLVE_IMAGE, lookup, r#"{"digest":"sha256:0f"}"#);
        golden.check_query(&images::peers::RESOLVE_IMAGE, lookup, "null");
        for header in [
            r#"{"images":"inventory"}"#,
            r#"{"images":{"presence":{"image":"a"}}}"#,
            r#"{"images":{"blob":{"digest":"DIGEST","is_overdue":true}}}"#,
            r#"{"images":{"pull":{"image":"a"}}}"#,
            r#"{"images":{"verify":{"digest":"DIGEST"}}}"#,
            r#"{"images":{"remove":{"images":[["a","DIGEST"]]}}}"#,
        ] {
            golden.check(&images::peers::IMAGES, header);
        }
        for header in [
            r#"{"upgrade":"status"}"#,
            r#"{"upgrade":"fetch"}"#,
            r#"{"upgrade":{"step":{"step":"switch","digest":"DIGEST","timeout_ms":9,"by":"ann"}}}"#,
        ] {
            golden.check(&upgrade::peers::UPGRADE, header);
        }

        golden.check_query(&engines::ENGINE, r#"{"engine":{"networks":["a"]}}"#, r#"{"unenforced":[],"networks":[]}"#);
        let details = concat!(
            r#"[null,{"id":"0f","image_id":"sha256:0f","image_labels":{"a":"b"},"exposed":["80/tcp"],"#,
            r#""environment":["HSTS=off"],"program":"sh","hostname":"h","has_tty":true,"started_ms":9,"#,
            r#""address":"10.0.0.2"}]"#,
        );
        golden.check_query(&docker::peers::DETAILS, r#"{"docker-details":[7,8]}"#, details);
        golden.check(&docker::peers::OUTPUT, r#"{"docker-output":{"alloc":7,"output":"logs","query":"tail=1"}}"#);
        let timed = r#"{"timed-logs":{"alloc":7,"follow":true,"tail":3,"since_ns":1,"until_ns":null}}"#;
        golden.check(&relay::TIMED_LOGS, timed);
        golden.check(&copies::RECEIVE, r#""receive-data""#);
        golden.check_query(&copies::FETCH_IMAGES, r#"{"fetch-images":{"a":true}}"#, r#"{"Err":{"Lasting":"why"}}"#);
        golden.check_query(
            &survey::PATH_CONTENT,
            r#"{"path-content":"/a"}"#,
            r#"[{"path":"","kind":{"File":"61"},"uid":0,"gid":0,"mode":420}]"#,
        );
        let paths = r#"{"publish-originals":{"/a":"public","/b":"stored","/c":"small-file"}}"#;
        golden.check_query(&publish::PUBLISH, paths, "null");
        golden.check_query(&survey::DATABASES, r#"{"databases":["/a","/b"]}"#, r#"["/b"]"#);
        golden.check_query(&copies::INSPECT_IMAGES, r#"{"inspect-images":["a","b"]}"#, r#"{"a":"arm64"}"#);
        golden.check_query(&copies::MISSING_PATHS, r#"{"missing-paths":["/a","/b"]}"#, r#"["/b"]"#);
        golden.check_query(&copies::BARE_MOUNT_POINT, r#"{"bare-mount-point":{"/a/b":"/a"}}"#, r#""/a""#);
        let progress = r#"{"state":"copying","detail":"","copied_bytes":1,"total_bytes":2}"#;
        golden.check_query(&copies::PROGRESS, r#"{"move-progress":7}"#, progress);
        golden.check(&copies::SEND_POINT, r#""send-point""#);
        golden.check(&copies::DESCRIBE_MOVED, r#"{"describe-moved":"a"}"#);
        let point = r#"{"id":"0f","at":1,"saved_at":2,"kind":"last","is_suspect":false,"volumes":["a"],"bytes":3}"#;
        let times = r#""number":9,"at":1,"checked_at":2,"now":3"#;
        let held = format!(r#"[{{"group":7,"roots":{{"a":8}},{times},"bytes":4,"points":[{point}],"history":"/h"}}]"#);
        golden.check_query(&copies::COPIES, r#"{"copies":"a"}"#, &held);
        let deleted = format!(r#"{{"Ok":[{point}]}}"#);
        golden.check_query(&copies::CHANGE_HISTORY, r#"{"change-history":[7,{"Delete":"0f"}]}"#, &deleted);
        golden.check_query(&copies::SAVE_BEFORE, r#"{"save-before-update":[7,9]}"#, r#"{"Ok":null}"#);
        golden.check_query(&copies::CHECK, r#"{"check-copy":7}"#, r#"{"Ok":"why"}"#);
        golden.check_query(&copies::HASTEN_CUT, r#"{"hasten-cut":7}"#, "null");
        golden.check(&backup::peers::BACKUP, r#""backup""#);
        golden.check(&backup::folder::FOLDER, r#""backup-folder""#);

        golden.check_query(&separate::JOIN_TOKEN, r#""token-for-copy""#, r#""dunlin1.a""#);
        let nonce = r#"{"outside-address":[1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1]}"#;
        golden.check_query(&crate::exposure::OUTSIDE_ADDRESS, nonce, r#""192.0.2.2""#);
        let visit = r#"{"visit":{"address":"192.0.2.2","ports":[80]}}"#;
        golden.check_query(&crate::public_zone::visits::VISIT, visit, r#"{"Failed":[80,"Closed"]}"#);
        let point = r#"{"node":[1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1],"group":7,"id":"0f","target":null}"#;
        let restore = format!(r#"{{"point":{point},"roots":["a"]}}"#);
        let check = format!(r#"{{"check-restores":["shop",[{restore}]]}}"#);
        golden.check_query(&rollbacks::CHECK_RESTORES, &check, r#"{"Ok":null}"#);
        golden.check_query(
            &rollbacks::MEASURE_POINT,
            &format!(r#"{{"measure-point":{restore}}}"#),
            r#"{"Ok":{"a":3}}"#,
        );

        assert_eq!(golden.0, ROUTER.names().map(str::to_owned).collect());
    }
}
