//! The files of the page, compiled into the binary as they are in `node/cli/page`.

macro_rules! embed {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("../../../page/", $name)))),*] };
}

/// The name and the text of each file.
const FILES: &[(&str, &str)] = embed![
    "index.html",
    "icon.svg",
    "style.css",
    "api.js",
    "cluster.js",
    "dom.js",
    "format.js",
    "keys.js",
    "log_stream.js",
    "main.js",
    "route.js",
    "widgets.js",
    "views/events.js",
    "views/logs.js",
    "views/node_map.js",
    "views/nodes.js",
    "views/overview.js",
    "views/problems.js",
    "views/replicas.js",
    "views/rollout.js",
    "views/services.js",
    "views/volumes.js",
    "views/whatif.js",
];

/// The content type and the text of the file at a URL's path.
pub(super) fn find(path: &str) -> Option<(&'static str, &'static str)> {
    let wanted = if path == "/" { "index.html" } else { path.strip_prefix('/')? };
    let (name, text) = FILES.iter().find(|(name, _)| *name == wanted)?;
    let content_type = match name.rsplit_once('.')?.1 {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    Some((content_type, *text))
}
