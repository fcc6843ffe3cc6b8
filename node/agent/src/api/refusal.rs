//! The answers to requests that fail: a status and the error document `{error, kind, remedy}`.

use dunlin_core::contract::{Problem, ProblemKind};
use hyper::{Method, StatusCode, header};

use super::routes::{Answer, document, problem};
use super::table::Route;
use super::types::{ErrorBody, status_of};

/// The error document: what was wrong, and after the last semicolon what to do about it.
pub(super) fn refuse(problem: &Problem) -> Answer {
    let (error, remedy) = match problem.text.rsplit_once("; ") {
        Some((error, remedy)) => (error.to_owned(), remedy.to_owned()),
        None => (problem.text.clone(), String::new()),
    };
    let kind = match problem.kind {
        ProblemKind::BadRequest => "bad-request",
        ProblemKind::NotFound => "not-found",
        ProblemKind::Denied => "denied",
        ProblemKind::TooMany => "too-many",
        ProblemKind::Unavailable => "unavailable",
        ProblemKind::TimedOut => "timed-out",
    };
    let body = serde_json::to_vec(&ErrorBody { error, kind: kind.into(), remedy }).unwrap_or_default();
    let status = StatusCode::from_u16(status_of(problem.kind)).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut answer = document(status, body.into());
    if problem.kind == ProblemKind::TooMany {
        answer.headers_mut().insert(header::RETRY_AFTER, header::HeaderValue::from_static("1"));
    }
    answer
}

/// Answers a request that matches no route: 405 if other methods work at its path, else 404.
pub(super) fn refuse_unknown(method: &Method, path: &str) -> Answer {
    let allowed = Route::methods_at(path);
    if allowed.is_empty() {
        let text = format!("there is nothing to {method} at {path}; GET /v1/openapi.json lists what there is");
        return refuse(&problem(ProblemKind::NotFound, text));
    }
    let body = ErrorBody {
        error: format!("{path} does not take {method}"),
        kind: "method-not-allowed".into(),
        remedy: format!("use {}", allowed.join(" or ")),
    };
    let mut answer = document(StatusCode::METHOD_NOT_ALLOWED, serde_json::to_vec(&body).unwrap_or_default().into());
    if let Ok(allowed) = allowed.join(", ").parse() {
        answer.headers_mut().insert(header::ALLOW, allowed);
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_method_on_a_known_path_is_405_with_the_allowed_ones() {
        for (path, allowed) in [("/v1/nodes/", "GET"), ("/v1/tokens", "GET, POST"), ("/v1/tokens/7", "DELETE")] {
            let refused = refuse_unknown(&Method::PUT, path);
            assert_eq!(refused.status(), StatusCode::METHOD_NOT_ALLOWED);
            assert_eq!(refused.headers()[header::ALLOW], allowed);
        }
        assert_eq!(refuse_unknown(&Method::PUT, "/v1/nothing").status(), StatusCode::NOT_FOUND);
    }

    #[test]
    fn an_error_says_what_and_what_to_do() {
        let refused = refuse(&problem(ProblemKind::NotFound, "there is no service x; dunlin services".into()));
        assert_eq!(refused.status(), StatusCode::NOT_FOUND);
        assert!(refused.headers().get(header::RETRY_AFTER).is_none());
        let refused = refuse(&problem(ProblemKind::TooMany, "too many writes; try again in 1 s".into()));
        assert_eq!(refused.status(), StatusCode::TOO_MANY_REQUESTS);
        assert!(refused.headers().get(header::RETRY_AFTER).is_some());
    }
}
