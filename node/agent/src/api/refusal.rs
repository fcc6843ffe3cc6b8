//! Builds error responses: an HTTP status and the document `{error, kind, reason, remedy}`.

use dunlin_api::{ErrorBody, status_of};
use dunlin_core::contract::{Message, Problem, ProblemKind, RequestProblem};
use hyper::{Method, StatusCode, header};

use super::routes::{Answer, document};
use super::table::Route;

/// Answers with the status and the error document of a problem.
pub(super) fn refuse(problem: &Problem) -> Answer {
    let Message { error, remedy } = problem.message();
    let kind = problem.kind();
    let body = ErrorBody { error, kind: kind.as_str().into(), reason: Some(problem.code().into()), remedy };
    let body = serde_json::to_vec(&body).unwrap_or_default();
    let status = StatusCode::from_u16(status_of(kind)).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut answer = document(status, body.into());
    if kind == ProblemKind::TooMany {
        answer.headers_mut().insert(header::RETRY_AFTER, header::HeaderValue::from_static("1"));
    }
    answer
}

/// Answers a request that matches no route: 405 if other methods work at its path, else 404.
pub(super) fn refuse_unknown(method: &Method, path: &str) -> Answer {
    let allowed = Route::methods_at(path);
    let method = method.to_string();
    let path = path.to_owned();
    if allowed.is_empty() {
        return refuse(&RequestProblem::NoSuchRoute { method, path }.into());
    }
    let names = allowed.iter().map(ToString::to_string).collect();
    let mut answer = refuse(&RequestProblem::WrongMethod { method, path, allowed: names }.into());
    if let Ok(allowed) = allowed.join(", ").parse() {
        answer.headers_mut().insert(header::ALLOW, allowed);
    }
    answer
}

#[cfg(test)]
mod tests {
    use dunlin_core::contract::{AgentProblem, ServiceProblem};
    use http_body_util::BodyExt as _;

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

    #[tokio::test]
    async fn error_document_has_error_kind_reason_and_remedy() {
        let refused = refuse(&ServiceProblem::NoSuchService { name: "a; b".into() }.into());
        assert_eq!(refused.status(), StatusCode::NOT_FOUND);
        assert!(refused.headers().get(header::RETRY_AFTER).is_none());
        let body = refused.into_body().collect().await.expect("a whole body").to_bytes();
        let expected = serde_json::json!({"error": "there is no service a; b", "kind": "not-found", "reason": "no-such-service", "remedy": "`dunlin services` lists them"});
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&body).expect("JSON"), expected);
    }

    #[test]
    fn too_many_is_429_with_retry_after() {
        let refused = refuse(&AgentProblem::TooManyStreams { limit: 1 }.into());
        assert_eq!(refused.status(), StatusCode::TOO_MANY_REQUESTS);
        assert!(refused.headers().get(header::RETRY_AFTER).is_some());
    }
}
