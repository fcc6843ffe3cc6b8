//! The metrics of this node's HTTP proxy. Its process has the counts, so they are read outside the agent's loop.

use dunlin_http_proxy::{Counters, DURATION_BUCKETS, Statistics};

use super::Kind::{Counter, Gauge, Histogram};
use super::{Kind, Sample, labels, micros, one, render};

pub(super) const FAMILIES: &[(&str, Kind, &str)] = &[
    ("dunlin_http_connections", Gauge, "Open connections of clients to the HTTP proxy."),
    ("dunlin_http_refused_total", Counter, "Connections and requests that a limit of the HTTP proxy has refused."),
    ("dunlin_http_requests_total", Counter, "Requests that have ended, by route and class of status."),
    ("dunlin_http_open_requests", Gauge, "Requests that are open, by route."),
    ("dunlin_http_request_seconds", Histogram, "Time from a request's head to the end of its response, by route."),
    ("dunlin_http_response_bytes_total", Counter, "Bytes of response bodies, by route."),
    ("dunlin_http_failed_attempts_total", Counter, "Attempts at a replica that failed, by route."),
];

pub(crate) fn text(statistics: &Statistics) -> String {
    render(FAMILIES, |family| match family {
        "http_connections" => one(statistics.connections),
        "http_refused_total" => one(statistics.refused),
        _ => statistics
            .routes
            .iter()
            .flat_map(|(route, service, counts)| of_route(family, route, service, counts))
            .collect(),
    })
}

fn of_route(family: &str, route: &str, service: &str, counts: &Counters) -> Vec<Sample> {
    let sample = |suffix: &str, further: &[(&str, &str)], value: &dyn ToString| {
        let labels = labels(&[&[("route", route), ("service", service)], further].concat());
        (format!("{suffix}{labels}"), value.to_string())
    };
    match family {
        "http_requests_total" => {
            let classes = ["1xx", "2xx", "3xx", "4xx", "5xx"].into_iter().zip(counts.by_class);
            classes.map(|(class, count)| sample("", &[("status", class)], &count)).collect()
        }
        "http_open_requests" => vec![sample("", &[], &counts.open)],
        "http_response_bytes_total" => vec![sample("", &[], &counts.bytes)],
        "http_failed_attempts_total" => vec![sample("", &[], &counts.failed_attempts)],
        _ => {
            let total: u64 = counts.by_class.iter().sum();
            let bounds = DURATION_BUCKETS.map(|millis| micros(u64::from(millis) * 1_000));
            let buckets = bounds.iter().map(String::as_str).zip(counts.within).chain([("+Inf", total)]);
            let buckets = buckets.map(|(bound, count)| sample("_bucket", &[("le", bound)], &count));
            buckets
                .chain([sample("_sum", &[], &counts.duration.as_secs_f64()), sample("_count", &[], &total)])
                .collect()
        }
    }
}
